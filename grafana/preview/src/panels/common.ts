// The properties that all panel types receive.
import { FieldType } from '@grafana/data';
import { Annotation } from '../annotations';
import { PanelData } from '../dashboard';
import { Page } from '../data';

export interface PanelProps {
    data: PanelData;
    page: Page;
    annotations: Annotation[];
    width: number;
    height: number;
}

/** Whether the panel has any value. A panel with only gaps counts as empty. */
export function hasValues({ series }: PanelData): boolean {
    return series.some((frame) =>
        frame.fields.some(
            (f) =>
                f.type !== FieldType.time && f.values.some((v) => v !== null && !Number.isNaN(v)),
        ),
    );
}
