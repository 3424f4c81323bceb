// The panels and settings that the preview implements. It refuses all others, because a setting that
// it ignored could look right here and wrong in Grafana.
import { defaultOptions as statOptions } from '@grafana/schema/dist/esm/raw/composable/stat/panelcfg/x/StatPanelCfg_types.gen';
import {
    defaultFieldConfig as timelineCustom,
    defaultOptions as timelineOptions,
} from '@grafana/schema/dist/esm/raw/composable/statetimeline/panelcfg/x/StateTimelinePanelCfg_types.gen';
import { defaultOptions as tableOptions } from '@grafana/schema/dist/esm/raw/composable/table/panelcfg/x/TablePanelCfg_types.gen';
import { Panel } from './dashboard';

interface Kind {
    /** The names of the options, and of the custom properties of fields. */
    options: string[];
    custom: string[];
    /** Settings of which only one value is implemented, by their path in the panel. */
    only: Record<string, unknown>;
    defaultOptions?: object;
    defaultCustom?: object;
}

const words = (text: string) => text.trim().split(/\s+/);

const PANEL = words(`id type title description datasource gridPos fieldConfig options targets links
    transformations`);
const ROW = words('id type title gridPos collapsed panels');
const TARGET = words('refId datasource editorMode expr legendFormat format instant range exemplar');

/** The properties of fields that all kinds of panels have. */
export const STANDARD = words('unit decimals min max noValue color thresholds mappings links');

export const KINDS: Record<string, Kind> = {
    timeseries: {
        options: words('legend tooltip'),
        custom: words(`drawStyle lineWidth lineStyle lineInterpolation fillOpacity gradientMode
            showPoints pointSize spanNulls stacking thresholdsStyle axisPlacement axisLabel
            axisSoftMin axisSoftMax`),
        only: { 'fieldConfig.defaults.color.mode': 'palette-classic' },
    },
    stat: {
        options: words(`colorMode graphMode justifyMode orientation textMode wideLayout
            showPercentChange percentChangeColorMode reduceOptions text`),
        custom: [],
        only: { 'options.graphMode': 'none', 'options.showPercentChange': false },
        defaultOptions: statOptions,
    },
    table: {
        options: words('cellHeight showHeader sortBy'),
        custom: words('align minWidth cellOptions inspect'),
        // An empty table may lack this text (grafana/grafana#118900).
        only: { 'fieldConfig.defaults.noValue': undefined },
        defaultOptions: tableOptions,
    },
    'state-timeline': {
        options: words('mergeValues showValue alignValue rowHeight legend tooltip'),
        custom: words('fillOpacity lineWidth'),
        only: {
            // With thresholds, Grafana shows their ranges instead of the values (grafana/grafana#71804).
            'fieldConfig.defaults.color.mode': 'fixed',
            'fieldConfig.defaults.custom.lineWidth': 0,
            'fieldConfig.defaults.noValue': undefined,
            'fieldConfig.defaults.mappings.0.type': 'value',
            'fieldConfig.defaults.mappings.length': 1,
            'fieldConfig.overrides.length': 0,
            'options.mergeValues': true,
            'options.showValue': 'auto',
            'options.alignValue': 'left',
            'options.legend.displayMode': 'list',
            'targets.0.format': 'time_series',
            'targets.length': 1,
        },
        defaultOptions: timelineOptions,
        defaultCustom: timelineCustom,
    },
};

function refuse(what: string): never {
    throw new Error(`the preview does not implement ${what}`);
}

function refuseOthers(names: string[], known: string[]) {
    const other = names.find((name) => !known.includes(name));
    if (other) refuse(`the setting ${other}`);
}

/** Throws an error if the preview cannot draw this panel as Grafana would. */
export function refuseUnsupported(panel: Panel) {
    if (panel.type === 'row') {
        if (panel.collapsed) refuse('collapsed rows');
        return refuseOthers(Object.keys(panel), ROW);
    }
    const kind = KINDS[panel.type] ?? refuse(`the panel type ${panel.type}`);
    for (const [path, expected] of Object.entries(kind.only)) {
        const value = path.split('.').reduce((part: any, name) => part?.[name], panel);
        if (value !== expected) refuse(`${path} = ${JSON.stringify(value)} in a ${panel.type}`);
    }
    refuseOthers(Object.keys(panel), PANEL);
    refuseOthers(Object.keys(panel.options ?? {}), kind.options);
    for (const target of panel.targets ?? []) {
        refuseOthers(Object.keys(target), TARGET);
        if (target.instant === target.range) refuse('a query that is not either instant or range');
    }
    const { defaults, overrides } = panel.fieldConfig ?? refuse('a panel without fieldConfig');
    const { custom = {}, ...standard } = defaults;
    const inCustom = (name: string) => `custom.${name}`;
    const properties = [
        ...Object.keys(standard),
        ...Object.keys(custom).map(inCustom),
        ...overrides.flatMap((override) => override.properties.map(({ id }) => id)),
    ];
    refuseOthers(properties, [...STANDARD, ...kind.custom.map(inCustom)]);
}
