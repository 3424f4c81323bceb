// Converts Prometheus's answers to Grafana's data frames, in the formats of the Prometheus
// data source.
import {
    createDataFrame,
    DataFrame,
    DataFrameType,
    FieldType,
    renderLegendFormat,
} from '@grafana/data';
import { Target } from './dashboard';
import { Labels, Series } from './prometheus';

const number = (text: string): number =>
    text === '+Inf' ? Infinity : text === '-Inf' ? -Infinity : Number(text);

export interface Answer {
    target: Target;
    found: Series[];
    step: number;
}

/** The frames of all queries of a panel. An empty result is a frame without fields. */
export function framesOf(answers: Answer[]): DataFrame[] {
    // Only queries with rows count for the names of the columns (grafana/grafana#57855).
    const ofSeveral = answers.filter(({ found }) => found.length > 0).length > 1;
    return answers.flatMap(({ target, found, step }) => {
        if (found.length === 0) return createDataFrame({ refId: target.refId, fields: [] });
        return target.format === 'table'
            ? tableFrame(target, found, ofSeveral)
            : seriesFrames(target, found, step);
    });
}

/** One frame for each series. The legend names the value field, not the frame. */
function seriesFrames(target: Target, found: Series[], step: number): DataFrame[] {
    return found.map(({ metric, values }) =>
        createDataFrame({
            refId: target.refId,
            meta: { type: DataFrameType.TimeSeriesMulti, typeVersion: [0, 1] },
            fields: [
                {
                    name: 'Time',
                    type: FieldType.time,
                    values: values.map(([time]) => time * 1000),
                    config: { interval: step },
                },
                {
                    name: metric.__name__ ?? 'Value',
                    type: FieldType.number,
                    labels: metric,
                    values: values.map(([, value]) => number(value)),
                    config: { displayNameFromDS: legendOf(target, metric) },
                },
            ],
        }),
    );
}

function legendOf({ legendFormat }: Target, labels: Labels): string | undefined {
    if (!legendFormat || legendFormat === '__auto') return undefined;
    return renderLegendFormat(legendFormat, labels);
}

/** One frame for each query: a row for each sample, a column for each label. */
function tableFrame(target: Target, found: Series[], ofSeveral: boolean): DataFrame {
    const names = [...new Set(found.flatMap((s) => Object.keys(s.metric)))].sort();
    const rows = found.flatMap((s) => s.values.map((sample) => ({ labels: s.metric, sample })));
    return createDataFrame({
        refId: target.refId,
        fields: [
            { name: 'Time', type: FieldType.time, values: rows.map((r) => r.sample[0] * 1000) },
            ...names.map((name) => ({
                name,
                type: FieldType.string,
                values: rows.map((r) => r.labels[name] ?? ''),
                config: { filterable: true },
            })),
            {
                name: ofSeveral ? `Value #${target.refId}` : 'Value',
                type: FieldType.number,
                values: rows.map((r) => number(r.sample[1])),
            },
        ],
    });
}
