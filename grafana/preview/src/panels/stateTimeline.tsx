// State timeline. The library does not include Grafana's own, so this code draws it on Grafana's
// plot. The library provides the gaps, and the text and colour of each value.
import {
    colorManipulator,
    DataFrame,
    DisplayValue,
    Field,
    formattedValueToString,
    GrafanaTheme2,
    getFieldDisplayName,
} from '@grafana/data';
import { LegendDisplayMode } from '@grafana/schema';
import { UPlotChart, VizLayout, VizLegend, VizLegendItem } from '@grafana/ui';
import { useMemo } from 'react';
import uPlot from 'uplot';
import { Marks } from '../marks';
import { emptyPlot, noValues, withGaps } from '../plot';
import { PanelProps } from './common';
import { Message } from './message';

interface Stretch {
    from: number;
    to: number;
    shown: DisplayValue;
}

interface Row {
    name: string;
    field: Field;
    stretches: Stretch[];
}

/** As Grafana documents it: a state lasts until the next value or null. */
function rowsOf(frames: DataFrame[], end: number): Row[] {
    return frames.map((frame) => {
        const [{ values: times }, field] = frame.fields;
        const stretches: Stretch[] = [];
        field.values.forEach((value, i) => {
            if (value === null) return;
            const to = times[i + 1] ?? end;
            if (value === field.values[i - 1]) stretches.at(-1)!.to = to;
            else stretches.push({ from: times[i], to, shown: field.display!(value) });
        });
        return { name: getFieldDisplayName(field, frame, frames), field, stretches };
    });
}

/** The states in the data, in the order in which they appear. */
function legendOf(rows: Row[]): VizLegendItem[] {
    const states = rows.flatMap((row) => row.stretches.map((stretch) => stretch.shown));
    const colors = new Map(states.map((state) => [state.text, state.color]));
    return [...colors].map(([label, color]) => ({ label, color, yAxis: 1 }));
}

export function StateTimelinePanel({ data, page, annotations, width, height }: PanelProps) {
    const { options } = data;
    const { theme, range } = page;
    const { config, legend } = useMemo(() => {
        const rows = rowsOf(withGaps(data.series, range), range.to.valueOf());
        const centre = (row: number) => rows.length - row - 0.5;
        const axis = {
            count: rows.length,
            splits: () => rows.map((_, i) => centre(i)),
            label: (split: number) => rows[Math.round(rows.length - split - 0.5)]?.name ?? '',
        };
        const draw = (plot: uPlot) => {
            const lane = plot.bbox.height / Math.max(rows.length, 1);
            const tall = lane * options.rowHeight;
            rows.forEach((row, i) => {
                const top = plot.valToPos(centre(i), 'y', true) - tall / 2;
                const looks = { theme, fillOpacity: row.field.config.custom.fillOpacity };
                for (const stretch of row.stretches)
                    drawStretch(plot, stretch, { top, tall }, looks);
            });
        };
        return { config: emptyPlot(theme, range, axis, draw), legend: legendOf(rows) };
    }, [data]);
    if (legend.length === 0) return <Message text="No data" />;
    return (
        <VizLayout
            width={width}
            height={height}
            legend={
                options.legend.showLegend ? (
                    <VizLayout.Legend placement={options.legend.placement}>
                        <VizLegend
                            placement={options.legend.placement}
                            displayMode={LegendDisplayMode.List}
                            items={legend}
                            readonly
                        />
                    </VizLayout.Legend>
                ) : null
            }
        >
            {(w: number, h: number) => (
                <UPlotChart config={config} data={noValues(range)} width={w} height={h}>
                    <Marks config={config} annotations={annotations} />
                </UPlotChart>
            )}
        </VizLayout>
    );
}

interface Looks {
    theme: GrafanaTheme2;
    fillOpacity: number;
}

function drawStretch(
    plot: uPlot,
    stretch: Stretch,
    lane: { top: number; tall: number },
    looks: Looks,
) {
    const { ctx } = plot;
    const { from, to, shown } = stretch;
    const { top, tall } = lane;
    const { theme, fillOpacity } = looks;
    const left = Math.max(plot.bbox.left, Math.round(plot.valToPos(from, 'x', true)));
    const wide = Math.max(1, Math.round(plot.valToPos(to, 'x', true)) - left);
    const fill = colorManipulator.alpha(
        shown.color ?? theme.colors.text.disabled,
        fillOpacity / 100,
    );
    ctx.fillStyle = fill;
    ctx.fillRect(left, top, wide, tall);
    const text = formattedValueToString(shown);
    ctx.font = `500 ${Math.round(12 * uPlot.pxRatio)}px ${theme.typography.fontFamily}`;
    const pad = 4 * uPlot.pxRatio;
    if (ctx.measureText(text).width + 2 * pad > wide) return;
    ctx.textAlign = 'left';
    ctx.textBaseline = 'middle';
    ctx.fillStyle = theme.colors.getContrastText(fill, 3);
    ctx.fillText(text, left + pad, top + tall / 2);
}
