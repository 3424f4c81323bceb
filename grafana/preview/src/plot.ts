// What the panels with a time axis share: gaps in their data, and an empty plot to draw on.
import {
    applyNullInsertThreshold,
    DataFrame,
    GrafanaTheme2,
    nullToValue,
    TimeRange,
} from '@grafana/data';
import { AxisPlacement, ScaleDirection, ScaleOrientation, VisibilityMode } from '@grafana/schema';
import { UPlotConfigBuilder } from '@grafana/ui';
import uPlot from 'uplot';

/** The frames that have rows, with null for each missing step, or `noValue` if that is a number. */
export function withGaps(series: DataFrame[], range: TimeRange): DataFrame[] {
    const bounds = {
        refFieldPseudoMin: range.from.valueOf(),
        refFieldPseudoMax: range.to.valueOf(),
    };
    return series
        .filter((frame) => frame.length > 0)
        .map((frame) => nullToValue(applyNullInsertThreshold({ frame, ...bounds })));
}

export interface Rows {
    /** The vertical scale runs from 0 to this. */
    count: number;
    /** The positions and texts of the labels on that scale. */
    splits: (plot: uPlot) => number[];
    label: (split: number) => string;
}

export function emptyPlot(
    theme: GrafanaTheme2,
    range: TimeRange,
    rows: Rows,
    draw: (plot: uPlot) => void,
): UPlotConfigBuilder {
    const builder = new UPlotConfigBuilder('utc');
    const span = (): [number, number] => [range.from.valueOf(), range.to.valueOf()];
    builder.addScale({
        scaleKey: 'x',
        isTime: true,
        orientation: ScaleOrientation.Horizontal,
        direction: ScaleDirection.Right,
        range: span,
    });
    builder.addScale({
        scaleKey: 'y',
        isTime: false,
        orientation: ScaleOrientation.Vertical,
        direction: ScaleDirection.Up,
        range: () => [0, rows.count],
    });
    builder.addAxis({
        scaleKey: 'x',
        isTime: true,
        placement: AxisPlacement.Bottom,
        timeZone: 'utc',
        theme,
    });
    builder.addAxis({
        scaleKey: 'y',
        placement: AxisPlacement.Left,
        theme,
        grid: { show: false },
        ticks: { show: false },
        splits: rows.splits,
        values: (_, splits) => splits.map(rows.label),
    });
    builder.addSeries({
        scaleKey: 'y',
        theme,
        pathBuilder: () => null,
        pointsBuilder: () => undefined,
        showPoints: VisibilityMode.Never,
        show: true,
    });
    builder.addHook('draw', (plot) => {
        const { ctx, bbox } = plot;
        ctx.save();
        ctx.beginPath();
        ctx.rect(bbox.left, bbox.top, bbox.width, bbox.height);
        ctx.clip();
        draw(plot);
        ctx.restore();
    });
    return builder;
}

/** Placeholder data: the plot requires values, but does not draw them. */
export const noValues = (range: TimeRange): uPlot.AlignedData => [
    [range.from.valueOf(), range.to.valueOf()],
    [0, 0],
];
