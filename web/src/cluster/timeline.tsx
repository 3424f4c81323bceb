// The last minutes: a chart, a slider that moves the diagram back, and what has happened.

import { useEffect, useRef } from 'preact/hooks';
import uPlot from 'uplot';
import type { Frame } from './frames';
import { formatTime, count, t } from '../lib/i18n';

const HEIGHT = 96;
const EVENTS_SHOWN = 8;
/** These colours can be read on a light and on a dark page. */
const [BLUE, RED, GREY, FAINT] = ['#3b82f6', '#ef444455', '#808894', '#80889433'];

function Chart({ frames, shown }: { frames: Frame[]; shown: Frame }) {
    const box = useRef<HTMLDivElement>(null);
    const plot = useRef<uPlot>(null);
    useEffect(() => {
        const element = box.current!;
        const axis = { stroke: GREY, grid: { stroke: FAINT, width: 1 }, ticks: { show: false } };
        const points = { show: false };
        const options: uPlot.Options = {
            width: element.clientWidth,
            height: HEIGHT,
            padding: [8, 26, 0, 0],
            legend: { show: false },
            cursor: { show: false },
            scales: {
                y: { range: (_, __, max) => [0, Math.max(max, 2)] },
                flag: { range: [0, 1] },
            },
            axes: [
                {
                    ...axis,
                    size: 24,
                    space: 90,
                    values: (_, at) => at.map((it) => formatTime(it * 1000)),
                    incrs: [1, 5, 15, 30, 60, 120],
                },
                { ...axis, size: 52, space: 28, values: (_, at) => at.map((it) => count(it)) },
            ],
            series: [
                {},
                {
                    scale: 'flag',
                    fill: RED,
                    width: 0,
                    points,
                    paths: uPlot.paths.stepped!({ align: 1 }),
                },
                { stroke: BLUE, width: 2, points, spanGaps: true },
                {
                    scale: 'flag',
                    fill: GREY,
                    width: 0,
                    points,
                    paths: uPlot.paths.bars!({ size: [1, 2, 2] }),
                },
            ],
        };
        const chart = (plot.current = new uPlot(options, [[]], element));
        const sizes = new ResizeObserver(() =>
            chart.setSize({ width: element.clientWidth, height: HEIGHT }),
        );
        sizes.observe(element);
        return () => {
            sizes.disconnect();
            chart.destroy();
        };
    }, []);
    useEffect(() => {
        plot.current?.setData([
            frames.map((it) => it.time / 1000),
            frames.map((it) => Number(it.faultTolerance === undefined || it.isPartitioned)),
            frames.map((it) => it.entriesPerSecond ?? null),
            frames.map((it) => (it === shown ? 1 : null)),
        ]);
    }, [frames, shown]);
    return <div class="chart" ref={box} aria-hidden="true" />;
}

export interface TimelineProps {
    frames: Frame[];
    /** The frame that the diagram shows, unless it is live. */
    past?: Frame;
    setPast: (frame?: Frame) => void;
}

export function Timeline({ frames, past, setPast }: TimelineProps) {
    const shown = past ?? frames.at(-1)!;
    const events = frames.flatMap((frame) => frame.events.map((text, at) => ({ frame, text, at })));
    const move = (at: number) => setPast(at < frames.length - 1 ? frames[at] : undefined);
    return (
        <section class="card timeline" aria-labelledby="timeline">
            <div class="heading">
                <h2 id="timeline">{t('Timeline', 'Línea de tiempo')}</h2>
                <span class="hint">
                    <span class="dot" /> {t('entries per second', 'entradas por segundo')}:{' '}
                    {shown.entriesPerSecond === undefined ? '–' : count(shown.entriesPerSecond)}{' '}
                    <span class="dot stopped" />{' '}
                    {t('writes unavailable at this node', 'sin poder escribir en este nodo')}
                </span>
                <button onClick={() => setPast(past ? undefined : shown)}>
                    {past ? t('Back to now', 'Volver al presente') : t('Pause', 'Pausar')}
                </button>
            </div>
            <Chart frames={frames} shown={shown} />
            <input
                type="range"
                aria-label={t('Time of the diagram', 'Momento de la imagen')}
                aria-valuetext={past ? formatTime(past.time) : t('now', 'ahora')}
                min={0}
                max={frames.length - 1}
                value={Math.max(frames.indexOf(shown), 0)}
                onInput={(event) => move(event.currentTarget.valueAsNumber)}
            />
            <div class="events" role="log" aria-label={t('Events', 'Sucesos')}>
                {events.slice(-EVENTS_SHOWN).map(({ frame, text, at }) => (
                    <button
                        key={`${frame.time} ${at}`}
                        class="plain"
                        onClick={() => setPast(frame)}
                    >
                        <time>{formatTime(frame.time)}</time> {text()}
                    </button>
                ))}
            </div>
            {!events.length && (
                <p class="hint">
                    {t(
                        'No election or failure since this page was opened. It keeps the last five minutes.',
                        'Ninguna elección ni fallo desde que se abrió esta página. Guarda los últimos cinco minutos.',
                    )}
                </p>
            )}
        </section>
    );
}
