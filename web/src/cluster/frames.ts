// Polls the activity of all members once a second, and keeps the last minutes.

import { useRef, useState } from 'preact/hooks';
import type { Activities, Member, Write } from '../lib/types';
import {
    failOver,
    fetchJson,
    isAuthError,
    type Problem,
    toProblem,
    sleep,
    untilAborted,
    usePolling,
    withTimeout,
} from '../lib/api';
import { KEYFRAME_MS, keyframes, animateElection, animateWrite, type Animation } from './animation';
import { formatTime, t, type LazyText } from '../lib/i18n';

const ACTIVITY_PATH = '/v1/cluster/activity';
const POLL_INTERVAL_MS = 1000;
const RETENTION_MS = 5 * 60_000;
/** A node needs a second to give up on a member that hangs. */
const TIMEOUT_MS = 4000;
/** How long a finished animation stays before another client's write replaces it. */
const LINGER_MS = { write: 3000, election: 8000 };
/** A node caches its response for this long. */
const CACHE_TTL_MS = 250;

export interface Node extends Member {
    /** Whether it acknowledges to the leader. Undefined if there is no leader. */
    isFollowing?: boolean;
    /** Whether the leader can count on it for a majority. */
    healthy?: boolean;
    lagEntries?: number;
    /** Heartbeats received since the previous frame. */
    heartbeats: number;
}

/** The cluster at one time. */
export interface Frame {
    time: number;
    cluster?: string;
    /** The node that the UI sends its requests to. */
    servedBy: string;
    /** Whether the UI may use other members if that node fails. */
    canFailOver: boolean;
    /** No node has responded, so nothing is known. */
    isOffline: boolean;
    problem?: Problem;
    nodes: Node[];
    /** The node that leads and has a majority. */
    leader?: Node;
    voters: number;
    quorum: number;
    /** How many voter failures are tolerated. Undefined if the cluster accepts no writes. */
    faultTolerance?: number;
    /** There is a leader, but the serving node has no contact with it. */
    isPartitioned: boolean;
    entriesPerSecond?: number;
    /** The newest write and election that the UI has seen. */
    write?: Write;
    electedTerm: number;
    animation?: Animation;
    animationStart: number;
    events: LazyText[];
}

const findClusterId = ({ nodes }: Activities) =>
    nodes.find((it) => it.activity)?.activity?.view.cluster_id;

/** The frame after `before`. `own` is the receipt of a write that this page has just made. */
function next(before: Frame | undefined, response: Activities, own?: Write): Frame {
    const leaders = response.nodes.filter((it) => it.activity?.view.view === 'leader');
    const byTerm = (a: Member, b: Member) => a.activity!.report.term - b.activity!.report.term;
    const leaderMember = leaders.toSorted(byTerm).at(-1);
    const nodes = response.nodes.map((member): Node => {
        const seen = leaderMember?.activity?.view.members.find(
            (it) => it.raft_id === member.raft_id,
        );
        const had = before?.nodes.find((it) => it.raft_id === member.raft_id)?.activity?.heartbeats;
        return {
            ...member,
            isFollowing: seen?.reachable ?? undefined,
            healthy: seen?.healthy ?? undefined,
            lagEntries: seen?.lag_entries ?? undefined,
            heartbeats: Math.max((member.activity?.heartbeats ?? 0) - (had ?? Infinity), 0),
        };
    });
    const leader = nodes.find((it) => it.raft_id === leaderMember?.raft_id);
    const voters = nodes.filter((it) => it.role === 'voter');
    const quorum = Math.floor(voters.length / 2) + 1;
    const frame: Frame = {
        time: Date.now(),
        cluster: findClusterId(response),
        servedBy: response.served_by,
        canFailOver: response.origins.length > 1,
        isOffline: false,
        nodes,
        leader,
        voters: voters.length,
        quorum,
        faultTolerance: faultTolerance(leader, voters, quorum),
        isPartitioned:
            Boolean(leader) &&
            !nodes.some((it) => it.name === response.served_by && it.isFollowing),
        entriesPerSecond: entriesPerSecond(before?.leader, leader),
        ...pickAnimation(before, nodes, own),
        events: [],
    };
    return {
        ...frame,
        events: events(before ?? { ...frame, isOffline: true, servedBy: '' }, frame),
    };
}

function faultTolerance(leader: Node | undefined, voters: Node[], quorum: number) {
    if (!leader?.activity?.view.writable) return undefined;
    // A leader needs a moment to notice that a voter has died.
    const spare = voters.filter((it) => it.activity).length - quorum;
    return spare < 0 ? undefined : Math.min(leader.activity.view.fault_tolerance ?? 0, spare);
}

function entriesPerSecond(before?: Node, now?: Node) {
    const [old, current] = [before?.activity, now?.activity];
    if (!old || !current || old.report.term !== current.report.term) return undefined;
    const entries = (current.report.applied_index ?? 0) - (old.report.applied_index ?? 0);
    return current.now_ms > old.now_ms
        ? (entries * 1000) / (current.now_ms - old.now_ms)
        : undefined;
}

/** The UI's own write comes first, then an election, then the writes of other clients. */
function pickAnimation(before: Frame | undefined, nodes: Node[], own?: Write) {
    const writes = nodes.flatMap((it) => it.activity?.writes ?? []);
    const known = [before?.write, own, ...writes].flatMap((it) => it ?? []);
    const write = known.toSorted((a, b) => a.index - b.index).at(-1);
    const election = animateElection(nodes);
    const electedTerm = Math.max(election?.term ?? 0, before?.electedTerm ?? 0);
    const playing = before?.animation;
    const start = (animation?: Animation) => ({
        write,
        electedTerm,
        animation,
        animationStart: Date.now(),
    });
    if (own) return start(animateWrite(writes.find((it) => it.index === own.index) ?? own, nodes));
    if (before && electedTerm > before.electedTerm) return start(election?.animation);
    if (!playing) return start(write ? animateWrite(write, nodes) : election?.animation);
    // Late responses are added to the current animation.
    const animations = [...writes.map((it) => animateWrite(it, nodes)), election?.animation];
    const durationMs = keyframes(playing).length * KEYFRAME_MS + LINGER_MS[playing.kind];
    const newest = write && write.term >= electedTerm ? animateWrite(write, nodes) : undefined;
    if (newest && newest.id !== playing.id && Date.now() - before.animationStart > durationMs) {
        return start(newest);
    }
    const hasMoreMessages = (it?: Animation) =>
        it?.id === playing.id && it.messages.length > playing.messages.length;
    const isWinner = playing.kind === 'election' && election?.term === electedTerm;
    const animation = isWinner ? election.animation : (animations.find(hasMoreMessages) ?? playing);
    return { write, electedTerm, animation, animationStart: before.animationStart };
}

/** The kind of each active fault. A node knows only its own faults. */
export const activeFaults = (node: Member) =>
    node.activity?.view.members.flatMap((it) => it.faults ?? []).map((it) => it.kind) ?? [];

export function faultName(kind: string) {
    const names: Record<string, string> = {
        disconnect: t('disconnected', 'aislado'),
        'slow-disk': t('slow disk', 'disco lento'),
        'slow-peer': t('slow network', 'red lenta'),
        drop: t('drops messages', 'pierde mensajes'),
        pause: t('paused', 'congelado'),
        crash: t('killed', 'matado'),
    };
    return names[kind] ?? kind;
}

function events(before: Frame, now: Frame) {
    const found: LazyText[] = [];
    for (const node of now.nodes) {
        const { name } = node;
        const old = before.nodes.find((it) => it.raft_id === node.raft_id);
        if (!old) {
            found.push(() => t(`${name} has joined`, `${name} se ha unido`));
            continue;
        }
        if (!node.activity && (old.activity || before.isOffline)) {
            found.push(() => t(`${name} does not respond`, `${name} no responde`));
        } else if (
            node.activity &&
            !old.activity &&
            (!before.isOffline || name === before.servedBy)
        ) {
            found.push(() => t(`${name} is back`, `${name} ha vuelto`));
        }
        const [had, has] = [activeFaults(old), activeFaults(node)];
        for (const kind of has.filter((it) => !had.includes(it))) {
            found.push(() => `${name}: ${faultName(kind)}`);
        }
        if (node.activity && had.length && !has.length) {
            found.push(() => t(`the fault of ${name} is over`, `el fallo de ${name} ha terminado`));
        }
    }
    for (const { name, raft_id } of before.nodes) {
        if (now.nodes.some((it) => it.raft_id === raft_id)) continue;
        found.push(() => t(`${name} was removed`, `${name} ha sido eliminado`));
    }
    const [old, term] = [before, now].map((it) => it.leader?.activity?.report.term);
    const name = now.leader?.name;
    if (term !== old && name) {
        // The UI may learn of an election late.
        const { votes, now_ms } = now.leader!.activity!;
        const servedBy = votes.findLast((it) => it.term === term)?.at_ms;
        const since = () =>
            servedBy === undefined
                ? ''
                : `, ${t('since', 'desde las')} ${formatTime(now.time - now_ms + servedBy)}`;
        found.push(
            () =>
                t(`${name} leads in term ${term}`, `${name} lidera en el término ${term}`) +
                since(),
        );
    } else if (term !== old) {
        found.push(() => t('no leader', 'ningún nodo lidera'));
    }
    return found;
}

/** The frame when the serving node returned no cluster data. */
function offlineFrame(before: Frame, problem: Problem): Frame {
    const unknown = {
        activity: null,
        isFollowing: undefined,
        lagEntries: undefined,
        heartbeats: 0,
    };
    const { servedBy } = before;
    return {
        ...before,
        time: Date.now(),
        isOffline: true,
        problem,
        nodes: before.nodes.map((node) => ({ ...node, ...unknown })),
        leader: undefined,
        faultTolerance: undefined,
        isPartitioned: false,
        entriesPerSecond: undefined,
        events: before.isOffline
            ? []
            : [() => t(`${servedBy} does not respond`, `${servedBy} no responde`)],
    };
}

export const allowsFaults = ({ nodes }: Frame) => nodes.some((it) => it.activity?.report.faults);

/** There are none unless the token may see the cluster. */
export function useFrames(maySee: boolean) {
    const [frames, setFrames] = useState<Frame[]>([]);
    const add = (build: (before?: Frame) => Frame | undefined) =>
        setFrames((frames) => {
            const frame = build(frames.at(-1));
            return frame
                ? [...frames.filter((it) => frame.time - it.time < RETENTION_MS), frame]
                : frames;
        });
    const last = useRef<Activities>(undefined);
    const fetchActivities = async (signal: AbortSignal) => {
        try {
            const request = { path: ACTIVITY_PATH };
            return await fetchJson<Activities>(request, withTimeout(signal, TIMEOUT_MS));
        } catch (error) {
            const known = last.current;
            if (!known || isAuthError(toProblem(error))) throw error;
            const fits = (it: Activities) => findClusterId(it) === findClusterId(known);
            const deadline = withTimeout(signal, TIMEOUT_MS);
            return failOver(known.origins, ACTIVITY_PATH, fits, deadline).catch(() => {
                throw error;
            });
        }
    };
    const refresh = async (signal: AbortSignal, own?: Write) => {
        const response = (last.current = await fetchActivities(signal));
        // Another cluster may have been started at the same address.
        setFrames((all) => all.filter((it) => it.cluster === findClusterId(response)));
        add((before) => next(before, response, own));
    };
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        if (!maySee) return void (await untilAborted(signal));
        try {
            await refresh(signal);
            onSuccess();
        } catch (error) {
            if (isAuthError(toProblem(error))) setFrames([]);
            else if (!signal.aborted)
                add((before) => before && offlineFrame(before, toProblem(error)));
            throw error;
        }
    };
    const problem = usePolling(poll, POLL_INTERVAL_MS, [maySee]);
    /** Animates the write of a receipt. */
    const show = async (receipt: Write) => {
        await sleep(CACHE_TTL_MS);
        // The next poll reports an error.
        await refresh(AbortSignal.timeout(TIMEOUT_MS), receipt).catch(() => {});
    };
    return { frames, problem, show };
}
