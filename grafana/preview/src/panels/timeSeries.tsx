// Time series: Grafana's TimeSeries, with our annotations and exemplars on top.
import { TimeSeries } from '@grafana/ui';
import { useMemo } from 'react';
import { Exemplar } from '../dashboard';
import { Dot, Marks } from '../marks';
import { withGaps } from '../plot';
import { PanelProps } from './common';
import { Message } from './message';

interface Line {
    refId?: string;
    labels: Record<string, string>;
    color: string;
}

/** The colour of the line that has the same labels as the exemplar. */
function colorOf(exemplar: Exemplar, lines: Line[]): string | undefined {
    return lines.find(
        (line) =>
            line.refId === exemplar.refId &&
            Object.entries(line.labels).every(([name, value]) => exemplar.labels[name] === value),
    )?.color;
}

export function TimeSeriesPanel({ data, page, annotations, width, height }: PanelProps) {
    const { range } = page;
    const frames = useMemo(() => withGaps(data.series, range), [data]);
    if (frames.length === 0) return <Message text={data.fieldConfig.defaults.noValue ?? 'No data'} />;
    const dots = (yScale: string, lines: Line[]): Dot[] =>
        data.exemplars.map((e) => ({
            time: e.time,
            color: colorOf(e, lines) ?? page.theme.visualization.getColorByName('blue'),
            y: (plot) => {
                const { min, max } = plot.scales[yScale];
                if (min == null || max == null) return undefined;
                return plot.valToPos(Math.min(Math.max(e.value, min), max), yScale, true);
            },
        }));
    return (
        <TimeSeries
            frames={frames}
            timeRange={range}
            timeZone="utc"
            width={width}
            height={height}
            structureRev={1}
            legend={data.options.legend}
        >
            {(config) => {
                const lines = config.getSeries().flatMap(({ props }): Line[] => {
                    const frame = frames[props.dataFrameFieldIndex?.frameIndex ?? 0];
                    if (!frame || !props.lineColor) return [];
                    const labels = frame.fields.find((f) => f.labels)?.labels ?? {};
                    return [{ refId: frame.refId, labels, color: props.lineColor }];
                });
                return (
                    <Marks
                        config={config}
                        annotations={annotations}
                        dots={dots(config.scaleKeys[1], lines)}
                    />
                );
            }}
        </TimeSeries>
    );
}
