// The page. `?dashboard=NAME&minutes=30&var-cluster=...` draws one dashboard. `window.preview` tells
// when the page is complete, and which panels were empty or failed.
import { createTheme, rangeUtil, ThemeContext } from '@grafana/data';
import { GlobalStyles, PortalContainer } from '@grafana/ui';
import { createRoot } from 'react-dom/client';
import { Annotation, loadAnnotations } from './annotations';
import { boxOf, Dashboard, gridHeight, Panel } from './dashboard';
import { load, Page } from './data';
import { Header } from './header';
import { Finding, findingOf, Outcome, PanelView } from './panel';
import { refuseUnsupported } from './supported';
import { lastMinutes, minutesOf } from './time';
import { Variables } from './variables';

declare global {
    interface Window {
        __grafana_public_path__?: string;
        preview?: { height: number; findings: Finding[] } | { failure: string };
    }
}

const MARGIN = 16;

const address = new URLSearchParams(location.search);
const pageWidth = document.documentElement.clientWidth - 2 * MARGIN;

async function fonts() {
    const file = (weight: string) => `url(/public/fonts/inter/Inter-${weight}.woff2)`;
    const faces = [
        new FontFace('Inter', file('Regular'), { weight: '400' }),
        new FontFace('Inter', file('Medium'), { weight: '500' }),
    ];
    for (const face of faces) document.fonts.add(await face.load());
}

/** The scrape interval that the provisioning tells Grafana, in milliseconds. */
async function scrapeInterval(): Promise<number> {
    const provisioning = await (await fetch('/datasources.yml')).text();
    const found = /^\s*timeInterval: (\w+)$/m.exec(provisioning);
    if (!found) throw new Error('the data source has no timeInterval');
    return rangeUtil.intervalToMs(found[1]);
}

async function openPage(): Promise<{ page: Page; minutes: number; panels: Panel[] }> {
    const dashboard: Dashboard = await (await fetch(`/dashboards/${address.get('dashboard')}.json`)).json();
    const minutes = Number(address.get('minutes')) || minutesOf(dashboard.time.from);
    const scrape = await scrapeInterval();
    const range = lastMinutes(minutes, Math.floor(Date.now() / 1000) * 1000);
    const variables = await Variables.of(dashboard, range, address);
    const theme = createTheme({ colors: { mode: 'dark' } });
    const { panels } = dashboard;
    return { page: { dashboard, variables, range, scrape, theme }, minutes, panels };
}

async function outcomeOf(panel: Panel, page: Page): Promise<Outcome> {
    try {
        refuseUnsupported(panel);
        if (panel.type === 'row') return {};
        return { data: await load(panel, boxOf(panel, pageWidth).width, page) };
    } catch (error) {
        return { error: String((error as Error).message ?? error) };
    }
}

function View(props: {
    page: Page;
    minutes: number;
    panels: Panel[];
    outcomes: Outcome[];
    annotations: Annotation[];
}) {
    const { page, minutes, panels, outcomes, annotations } = props;
    return (
        <ThemeContext.Provider value={page.theme}>
            <GlobalStyles />
            <PortalContainer />
            <div style={{ margin: `0 ${MARGIN}px` }}>
                <Header page={page} minutes={minutes} />
                <main style={{ position: 'relative', height: gridHeight(panels) }}>
                    {panels.map((panel, i) => (
                        <PanelView
                            key={panel.id}
                            panel={panel}
                            box={boxOf(panel, pageWidth)}
                            outcome={outcomes[i]}
                            page={page}
                            annotations={annotations}
                        />
                    ))}
                </main>
            </div>
        </ThemeContext.Provider>
    );
}

const settled = () => new Promise((resolve) => setTimeout(resolve, 1500));

async function main() {
    window.__grafana_public_path__ = '/public/';
    const [{ page, minutes, panels }] = await Promise.all([openPage(), fonts()]);
    const [outcomes, annotations] = await Promise.all([
        Promise.all(panels.map((p) => outcomeOf(p, page))),
        loadAnnotations(page),
    ]);
    const root = document.getElementById('root')!;
    let crash: unknown;
    createRoot(root, { onUncaughtError: (error) => (crash = error) }).render(
        <View
            page={page}
            minutes={minutes}
            panels={panels}
            outcomes={outcomes}
            annotations={annotations}
        />,
    );
    await settled();
    if (crash) throw crash;
    const findings = panels
        .map((p, i) => findingOf(p, outcomes[i]))
        .filter(({ state }, i) => panels[i].type !== 'row' || state === 'error');
    window.preview = { height: root.scrollHeight, findings };
}

main().catch((error) => {
    window.preview = { failure: String(error?.message ?? error) };
    document.body.append(String(error?.stack ?? error));
});
