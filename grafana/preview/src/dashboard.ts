// The parts of Grafana's dashboard JSON that the preview reads, and the layout of the panels.
import { DataFrame, DataTransformerConfig, FieldConfigSource } from '@grafana/data';

export interface Target {
    refId: string;
    expr: string;
    legendFormat?: string;
    format?: 'time_series' | 'table';
    instant?: boolean;
    range?: boolean;
    exemplar?: boolean;
}

export interface Panel {
    id: number;
    type: string;
    title: string;
    description?: string;
    gridPos: { x: number; y: number; w: number; h: number };
    targets?: Target[];
    fieldConfig?: FieldConfigSource;
    options?: any;
    transformations?: DataTransformerConfig[];
    collapsed?: boolean;
}

export interface Variable {
    name: string;
    label?: string;
    type: string;
    query: string;
    regex?: string;
    sort?: number;
    multi?: boolean;
    includeAll?: boolean;
    allValue?: string | null;
    current?: { text: string | string[]; value: string | string[] };
    hide?: number;
}

export interface AnnotationQuery {
    name: string;
    enable: boolean;
    builtIn?: number;
    iconColor: string;
    expr?: string;
    step?: string;
    titleFormat?: string;
    useValueForTime?: boolean | string;
}

export interface Dashboard {
    uid: string;
    title: string;
    description?: string;
    tags?: string[];
    timezone?: string;
    time: { from: string; to: string };
    refresh?: string;
    links?: Array<{ title: string; type: string; asDropdown?: boolean }>;
    panels: Panel[];
    templating: { list: Variable[] };
    annotations: { list: AnnotationQuery[] };
}

/** The query results of a panel, after transformations and field overrides. */
export interface PanelData {
    series: DataFrame[];
    exemplars: Exemplar[];
    /** The panel's settings, with Grafana's defaults. */
    options: any;
    fieldConfig: FieldConfigSource;
}

export interface Exemplar {
    time: number;
    value: number;
    refId: string;
    labels: Record<string, string>;
}

export interface Box {
    left: number;
    top: number;
    width: number;
    height: number;
}

const CELL = 30;
const GAP = 8;

/** Grafana's grid: 24 columns, rows of 30 px, 8 px between panels. */
export function boxOf(panel: Panel, pageWidth: number): Box {
    const { x, y, w, h } = panel.gridPos;
    const column = (pageWidth - GAP * 23) / 24;
    return {
        left: Math.round(x * (column + GAP)),
        top: y * (CELL + GAP),
        width: Math.round(w * column + (w - 1) * GAP),
        height: h * CELL + (h - 1) * GAP,
    };
}

export function gridHeight(panels: Panel[]): number {
    return Math.max(0, ...panels.map((p) => p.gridPos.y + p.gridPos.h)) * (CELL + GAP);
}
