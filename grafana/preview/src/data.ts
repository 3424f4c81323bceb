// Loads and prepares the data of a panel: queries, frames, transformations and field overrides.
import { GrafanaTheme2, TimeRange } from '@grafana/data';
import { Dashboard, Exemplar, Panel, PanelData, Target } from './dashboard';
import { settingsOf, transformed, withFieldConfig } from './fields';
import { framesOf } from './frames';
import { ExemplarSeries, queryExemplars, queryInstant, queryRange } from './prometheus';
import { stepsFor } from './time';
import { Variables } from './variables';

export interface Page {
    dashboard: Dashboard;
    variables: Variables;
    range: TimeRange;
    scrape: number;
    theme: GrafanaTheme2;
}

export async function load(panel: Panel, width: number, page: Page): Promise<PanelData> {
    const answers = await Promise.all((panel.targets ?? []).map((t) => ask(t, width, page)));
    const { options, fieldConfig } = settingsOf(panel);
    const series = withFieldConfig(
        panel,
        await transformed(framesOf(answers), panel.transformations ?? []),
        fieldConfig,
        page.theme,
    );
    return { series, exemplars: answers.flatMap((a) => a.exemplars), options, fieldConfig };
}

async function ask(target: Target, width: number, { range, scrape, variables }: Page) {
    const [from, to] = [range.from.valueOf(), range.to.valueOf()];
    const { interval: step, rateInterval } = stepsFor(range, width, scrape);
    const expr = variables.inQuery(target.expr, { __rate_interval: duration(rateInterval) });
    if (target.instant) return { target, step, found: await queryInstant(expr, to), exemplars: [] };
    const found = await queryRange(expr, from, to, step);
    const exemplars = target.exemplar
        ? sparse(await queryExemplars(expr, from, to), target.refId, step)
        : [];
    return { target, step, found, exemplars };
}

const duration = (ms: number): string => (ms % 1000 === 0 ? `${ms / 1000}s` : `${ms}ms`);

/** Keeps only exemplars with clearly different values in each step, as Grafana does. */
function sparse(found: ExemplarSeries[], refId: string, step: number): Exemplar[] {
    const all = found
        .flatMap((s) => s.exemplars.map((e) => ({ ...e, labels: s.seriesLabels })))
        .map((e) => ({
            time: e.timestamp * 1000,
            value: Number(e.value),
            refId,
            labels: e.labels,
        }))
        .filter((e) => Number.isFinite(e.value));
    const mean = all.reduce((sum, e) => sum + e.value, 0) / all.length;
    const deviation = Math.sqrt(
        all.reduce((sum, e) => sum + (e.value - mean) ** 2, 0) / all.length,
    );
    const kept = new Map<number, Exemplar[]>();
    for (const e of all.sort((a, b) => b.value - a.value)) {
        const bucket = Math.floor(e.time / step);
        const others = kept.get(bucket) ?? [];
        if (others.every((o) => o.value - e.value > 2 * deviation))
            kept.set(bucket, [...others, e]);
    }
    return [...kept.values()].flat();
}
