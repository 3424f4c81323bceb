// Annotation queries: points in time and time ranges, drawn over every panel with a time axis.
import { rangeUtil, renderLegendFormat } from '@grafana/data';
import { AnnotationQuery } from './dashboard';
import { Page } from './data';
import { queryRange } from './prometheus';

export interface Annotation {
    title: string;
    color: string;
    from: number;
    /** Equal to `from` for a point in time. */
    to: number;
}

export async function loadAnnotations(page: Page): Promise<Annotation[]> {
    const queries = (page.dashboard.annotations?.list ?? []).filter((a) => a.enable && !a.builtIn);
    const found = await Promise.all(queries.map((q) => ask(q, page)));
    return found.flat();
}

async function ask(query: AnnotationQuery, page: Page): Promise<Annotation[]> {
    const { expr, step: minStep = '60s' } = query;
    if (!expr) throw new Error(`the annotation ${query.name} has no expr`);
    const step = rangeUtil.calculateInterval(page.range, window.innerWidth, minStep).intervalMs;
    // Grafana joins points that are one `minStep` apart, even if the query has longer steps. So in a
    // long time range, a region falls into points (grafana/grafana#63687).
    const joinedWithin = rangeUtil.intervalToMs(minStep);
    const [from, to] = [page.range.from.valueOf(), page.range.to.valueOf()];
    const color = page.theme.visualization.getColorByName(query.iconColor);
    const out: Annotation[] = [];
    for (const { metric, values } of await queryRange(
        page.variables.inQuery(expr),
        from,
        to,
        step,
    )) {
        const title = renderLegendFormat(query.titleFormat ?? '', metric);
        const times = values
            .filter(([, value]) => Number(value) > 0)
            .map(([time, value]) =>
                query.useValueForTime ? Math.floor(Number(value)) : time * 1000,
            );
        let last: Annotation | undefined;
        for (const time of times) {
            if (last && time - last.to <= joinedWithin) last.to = time;
            else out.push((last = { title, color, from: time, to: time }));
        }
    }
    return out.filter((a) => a.to >= from && a.from <= to);
}
