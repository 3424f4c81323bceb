// Draws the nodes, and animates a write or an election on them in slow motion.

import { useLayoutEffect, useState } from 'preact/hooks';
import { faultName, activeFaults, type Frame, type Node } from './frames';
import { KEYFRAME_MS, keyframes, type Animation, type Message } from './animation';
import { fetchJson, untilAborted, usePolling, withTimeout } from '../lib/api';
import { decodeKey, preview } from '../lib/bytes';
import { useSession } from '../lib/session';
import type { LogRecord } from '../lib/types';
import { nodeState } from './summary';
import { ms, t } from '../lib/i18n';

const [WIDTH, HEIGHT] = [140, 68];
const NAME_MAX_CHARS = 14;
const KEY_MAX_CHARS = 40;
const RETRY_MS = 1000;

type Point = { x: number; y: number };

/** Positions on an ellipse. They do not depend on which node is the leader. */
function layout(nodes: number): Point[] {
    const radius = nodes === 1 ? 0 : Math.max(170, nodes * 36);
    return Array.from({ length: nodes }, (_, at) => {
        const angle = (2 * Math.PI * at) / nodes;
        return { x: -radius * Math.sin(angle), y: -0.68 * radius * Math.cos(angle) };
    });
}

/** The point at a fraction of the distance between the borders of two nodes. */
function interpolate(from: Point, to: Point, fraction: number): Point {
    const [dx, dy] = [to.x - from.x, to.y - from.y];
    const border = Math.min(WIDTH / 2 / Math.abs(dx), HEIGHT / 2 / Math.abs(dy));
    const offset = border + fraction * (1 - 2 * border);
    return { x: from.x + dx * offset, y: from.y + dy * offset };
}

/** How many keyframes of the animation have been played. */
function usePlayhead(animation: Animation | undefined, replays: number) {
    const [played, setPlayed] = useState(0);
    const length = animation ? keyframes(animation).length : 0;
    useLayoutEffect(() => {
        if (matchMedia('(prefers-reduced-motion)').matches) return setPlayed(Infinity);
        setPlayed(0);
        const startedAt = performance.now();
        let request = requestAnimationFrame(function draw() {
            const now = (performance.now() - startedAt) / KEYFRAME_MS;
            setPlayed(now < length ? now : Infinity);
            if (now < length) request = requestAnimationFrame(draw);
        });
        return () => cancelAnimationFrame(request);
    }, [animation?.id, replays]);
    return played;
}

/** The keys of a log entry, in a few words. Undefined if the token may not read the log. */
function useKeys(index?: number) {
    const [found, setFound] = useState<{ index: number; text?: string }>();
    const poll = async (signal: AbortSignal) => {
        if (index !== undefined) {
            // Fails until this node has applied the entry.
            const path = `/v1/log?summary=true&since=${index}&until=${index}`;
            const record = await fetchJson<LogRecord>({ path }, withTimeout(signal));
            const keys = record.changes ?? record.keys ?? [];
            const text = keys[0] && preview(decodeKey(keys[0]), KEY_MAX_CHARS);
            setFound({ index, text: keys.length > 1 ? `${text}, …` : text });
        }
        await untilAborted(signal);
    };
    usePolling(poll, RETRY_MS, [index]);
    return found?.index === index ? found?.text : undefined;
}

export function Diagram({ frame }: { frame: Frame }) {
    const { nodes, leader, animation } = frame;
    const [replays, setReplays] = useState(0);
    const played = usePlayhead(animation, replays);
    const keys = useKeys(useSession().readable.length ? animation?.index : undefined);
    const times = animation ? keyframes(animation) : [];
    const isPast = (at?: number) => played >= (at === undefined ? times.length : times.indexOf(at));
    const points = layout(nodes.length);
    const findPosition = (name: string) => points[nodes.findIndex((it) => it.name === name)];
    const [xs, ys] = [points.map((it) => it.x), points.map((it) => it.y)];
    const halfWidth = Math.max(...xs, 148) + WIDTH / 2 + 4;
    const top = Math.min(...ys) - HEIGHT / 2 - 18;
    const height = Math.max(...ys) + HEIGHT / 2 + 4 - top;
    const message = ({ from, to, start, end, isResponse, label }: Message) => {
        const [a, b, first] = [findPosition(from), findPosition(to), times.indexOf(start)];
        const fraction = (played - first) / (times.indexOf(end) - first);
        if (!a || !b || a === b || !(fraction >= 0 && fraction < 1)) return null;
        const { x, y } = interpolate(a, b, fraction);
        const width = 14 + 6.5 * label().length;
        return (
            <g
                class={isResponse ? 'message response' : 'message'}
                transform={`translate(${x} ${y})`}
            >
                <rect x={-width / 2} y={-9} width={width} height={18} rx={9} />
                <text y={4}>{label()}</text>
            </g>
        );
    };
    const label = nodes.map((it) => `${it.name}: ${nodeState(frame, it)[1]}`).join('; ');
    return (
        <div class="stage">
            <figure>
                <svg
                    class="diagram"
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
                        const badge = animation?.badges.findLast(
                            (it) => it.node === node.name && isPast(it.at),
                        );
                        return <Box frame={frame} node={node} at={points[at]!} badge={badge} />;
                    })}
                    {animation?.messages.map(message)}
                </svg>
            </figure>
            {animation ? (
                <section class="animation" aria-labelledby="animation">
                    <div class="heading">
                        <h3 id="animation">
                            {animation.title()}
                            {keys && (
                                <>
                                    , <bdi class="key">{keys}</bdi>
                                </>
                            )}
                        </h3>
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
                        {animation.steps.map(({ at, text, isGoal }) => (
                            <li class={isPast(at) ? (isGoal ? 'goal' : '') : 'pending'}>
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

/** One dot stands for the heartbeats that the follower received since the previous frame. */
function Link({ from, to, node, time }: { from: Point; to: Point; node: Node; time: number }) {
    const [a, b] = [interpolate(from, to, 0), interpolate(from, to, 1)];
    const path = `path("M ${a.x} ${a.y} L ${b.x} ${b.y}")`;
    const isConnected = node.isFollowing && node.activity;
    return (
        <>
            <line
                class={isConnected ? 'link' : 'link broken'}
                x1={a.x}
                y1={a.y}
                x2={b.x}
                y2={b.y}
            />
            <text class="link-label" x={(a.x + b.x) / 2} y={(a.y + b.y) / 2 + 3}>
                {isConnected ? 'heartbeats' : t('no contact', 'sin contacto')}
            </text>
            {node.heartbeats > 0 && (
                <circle key={time} class="heartbeat" r={4} style={{ offsetPath: path }} />
            )}
        </>
    );
}

interface BoxProps {
    frame: Frame;
    node: Node;
    at: Point;
    badge?: Animation['badges'][number];
}

function Box({ frame, node, at, badge }: BoxProps) {
    const [kind, state] = nodeState(frame, node);
    const { name } = node;
    const [fault] = activeFaults(node);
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
