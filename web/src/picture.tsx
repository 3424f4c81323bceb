// Draws the nodes, and plays a write or an election on them in slow motion.

import { useLayoutEffect, useState } from 'preact/hooks';
import { faultName, faultsOf, type Frame, type Node } from './frames';
import { MOMENT_MS, moments, type Story } from './story';
import { stateOf } from './verdict';
import { ms, t } from './words';

const [WIDTH, HEIGHT] = [140, 68];
const NAME_MAX_CHARS = 14;

type Point = { x: number; y: number };

/** Places on an ellipse. A node keeps its place when another one leads. */
function places(nodes: number): Point[] {
    const radius = nodes === 1 ? 0 : Math.max(140, nodes * 30);
    return Array.from({ length: nodes }, (_, at) => {
        const angle = (2 * Math.PI * at) / nodes;
        return { x: -radius * Math.sin(angle), y: -0.75 * radius * Math.cos(angle) };
    });
}

/** The point at a part of the way between the borders of two nodes. */
function along(from: Point, to: Point, part: number): Point {
    const [dx, dy] = [to.x - from.x, to.y - from.y];
    const border = Math.min(WIDTH / 2 / Math.abs(dx), HEIGHT / 2 / Math.abs(dy));
    const way = border + part * (1 - 2 * border);
    return { x: from.x + dx * way, y: from.y + dy * way };
}

/** How many moments of the story have been played. */
function usePlayhead(story: Story | undefined, replays: number) {
    const [played, setPlayed] = useState(0);
    const length = story ? moments(story).length : 0;
    useLayoutEffect(() => {
        if (matchMedia('(prefers-reduced-motion)').matches) return setPlayed(Infinity);
        setPlayed(0);
        const began = performance.now();
        let request = requestAnimationFrame(function draw() {
            const now = (performance.now() - began) / MOMENT_MS;
            setPlayed(now < length ? now : Infinity);
            if (now < length) request = requestAnimationFrame(draw);
        });
        return () => cancelAnimationFrame(request);
    }, [story?.id, replays]);
    return played;
}

export function Picture({ frame }: { frame: Frame }) {
    const { nodes, leader, story } = frame;
    const [replays, setReplays] = useState(0);
    const played = usePlayhead(story, replays);
    const times = story ? moments(story) : [];
    const isPast = (at?: number) => played >= (at === undefined ? times.length : times.indexOf(at));
    const points = places(nodes.length);
    const placeOf = (name: string) => points[nodes.findIndex((it) => it.name === name)];
    const [xs, ys] = [points.map((it) => it.x), points.map((it) => it.y)];
    const halfWidth = Math.max(...xs, 122) + WIDTH / 2 + 4;
    const top = Math.min(...ys) - HEIGHT / 2 - 18;
    const height = Math.max(...ys) + HEIGHT / 2 + 4 - top;
    const flight = ({ from, to, start, end, isAnswer }: Story['flights'][number]) => {
        const [a, b, first] = [placeOf(from), placeOf(to), times.indexOf(start)];
        const part = (played - first) / (times.indexOf(end) - first);
        if (!a || !b || a === b || !(part >= 0 && part < 1)) return null;
        const { x, y } = along(a, b, part);
        return <circle class={isAnswer ? 'flight answer' : 'flight'} cx={x} cy={y} r={8} />;
    };
    const label = nodes.map((it) => `${it.name}: ${stateOf(frame, it)[1]}`).join('; ');
    return (
        <div class="stage">
            <figure>
                <svg
                    viewBox={`${-halfWidth} ${top} ${2 * halfWidth} ${height}`}
                    role="img"
                    aria-label={label}
                >
                    {nodes.map(
                        (node, at) =>
                            leader &&
                            node !== leader && (
                                <Link
                                    from={points[nodes.indexOf(leader)]!}
                                    to={points[at]!}
                                    node={node}
                                    time={frame.time}
                                />
                            ),
                    )}
                    {nodes.map((node, at) => {
                        const badge = story?.badges.findLast(
                            (it) => it.node === node.name && isPast(it.at),
                        );
                        return <Box frame={frame} node={node} at={points[at]!} badge={badge} />;
                    })}
                    {story?.flights.map(flight)}
                </svg>
                <figcaption>
                    <span class="dot beat" /> {t('heartbeats', 'latidos')} <span class="dot" />{' '}
                    {story?.kind === 'election'
                        ? t('request', 'petición')
                        : t('write', 'escritura')}{' '}
                    <span class="dot answer" /> {t('answer', 'respuesta')}
                </figcaption>
            </figure>
            {story ? (
                <section class="story" aria-labelledby="story">
                    <div class="heading">
                        <h3 id="story">{story.title()}</h3>
                        <button onClick={() => setReplays(replays + 1)}>
                            {t('Replay', 'Repetir')}
                        </button>
                    </div>
                    <p class="hint">
                        {t(
                            'In slow motion, with its real times.',
                            'A cámara lenta, con sus tiempos reales.',
                        )}
                    </p>
                    <ol>
                        {story.steps.map(({ at, text, isGoal }) => (
                            <li class={isPast(at) ? (isGoal ? 'goal' : '') : 'later'}>
                                <span>{at === undefined ? '–' : ms(at)}</span> <span>{text()}</span>
                            </li>
                        ))}
                    </ol>
                </section>
            ) : (
                <p class="hint" hidden={!leader}>
                    {t(
                        'Write a key, and see it travel here.',
                        'Escribe una clave y mira aquí cómo viaja.',
                    )}
                </p>
            )}
        </div>
    );
}

/** One dot stands for the heartbeats that the follower has got since the frame before. */
function Link({ from, to, node, time }: { from: Point; to: Point; node: Node; time: number }) {
    const [a, b] = [along(from, to, 0), along(from, to, 1)];
    const path = `path("M ${a.x} ${a.y} L ${b.x} ${b.y}")`;
    const isWhole = node.isFollowing && node.activity;
    return (
        <>
            <line class={isWhole ? 'link' : 'link broken'} x1={a.x} y1={a.y} x2={b.x} y2={b.y} />
            {node.heartbeats > 0 && (
                <circle key={time} class="beat" r={4} style={{ offsetPath: path }} />
            )}
        </>
    );
}

interface BoxProps {
    frame: Frame;
    node: Node;
    at: Point;
    badge?: Story['badges'][number];
}

function Box({ frame, node, at, badge }: BoxProps) {
    const [kind, state] = stateOf(frame, node);
    const { name } = node;
    const [fault] = faultsOf(node);
    return (
        <g class={`node ${kind}`} transform={`translate(${at.x} ${at.y})`}>
            <rect x={-WIDTH / 2} y={-HEIGHT / 2} width={WIDTH} height={HEIGHT} rx={10} />
            <text class="name" y={-13}>
                {name.length > NAME_MAX_CHARS ? `…${name.slice(1 - NAME_MAX_CHARS)}` : name}
            </text>
            <text y={5}>{state}</text>
            <text class={badge?.isDone ? 'badge done' : 'badge'} y={24}>
                {node.activity && badge?.text()}
            </text>
            {fault && (
                <g class="fault" transform={`translate(0 ${-HEIGHT / 2 - 7})`}>
                    <rect x={-56} y={-9} width={112} height={18} rx={9} />
                    <text y={4}>{faultName(fault)}</text>
                </g>
            )}
        </g>
    );
}
