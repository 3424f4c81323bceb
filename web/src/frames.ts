// Asks the node once a second what all members do, and keeps the last minutes.

import { useState } from 'preact/hooks';
import type { Activities, Member, Write } from './answers';
import { ask, isRefusal, type Problem, problemOf, sleep, useRounds, within } from './api';
import { MOMENT_MS, moments, ofElection, ofWrite, type Story } from './story';
import { clock, t, type Words } from './words';

const EVERY_MS = 1000;
const KEPT_MS = 5 * 60_000;
/** A node needs a second to give up on a member that hangs. */
const TIMEOUT_MS = 4000;
/** How long a story stays after its end, before the write of another client replaces it. */
const STAYS_MS = { write: 3000, election: 8000 };
/** A node gives all pages the same answer for this long. */
const SHARED_MS = 250;

export interface Node extends Member {
    /** Whether it acknowledges to the leader. Nothing if there is no leader. */
    isFollowing?: boolean;
    /** Whether the leader can count on it for a majority. */
    counts?: boolean;
    lagEntries?: number;
    /** Heartbeats that it has got since the frame before. */
    heartbeats: number;
}

/** The cluster at one time. */
export interface Frame {
    time: number;
    cluster?: string;
    /** The node of this page. */
    asked: string;
    /** That node has not answered, so nothing is known about any node. */
    isBlind: boolean;
    problem?: Problem;
    nodes: Node[];
    /** The node that leads and has a majority. */
    leader?: Node;
    voters: number;
    quorum: number;
    /** How many voters may fail. Nothing if the cluster takes no writes. */
    mayFail?: number;
    /** There is a leader, but the node of this page is not in touch with it. */
    isApart: boolean;
    entriesPerSecond?: number;
    /** The newest write and election that the page has seen. */
    write?: Write;
    electedTerm: number;
    story?: Story;
    storyBegan: number;
    events: Words[];
}

const clusterOf = ({ nodes }: Activities) =>
    nodes.find((it) => it.activity)?.activity?.view.cluster_id;

/** The frame after `before`. `own` is the receipt of a write that this page has just made. */
function next(before: Frame | undefined, answer: Activities, own?: Write): Frame {
    const leaders = answer.nodes.filter((it) => it.activity?.view.view === 'leader');
    const byTerm = (a: Member, b: Member) => a.activity!.report.term - b.activity!.report.term;
    const led = leaders.toSorted(byTerm).at(-1);
    const nodes = answer.nodes.map((member): Node => {
        const seen = led?.activity?.view.members.find((it) => it.raft_id === member.raft_id);
        const had = before?.nodes.find((it) => it.raft_id === member.raft_id)?.activity?.heartbeats;
        return {
            ...member,
            isFollowing: seen?.reachable ?? undefined,
            counts: seen?.counts ?? undefined,
            lagEntries: seen?.lag_entries ?? undefined,
            heartbeats: Math.max((member.activity?.heartbeats ?? 0) - (had ?? Infinity), 0),
        };
    });
    const leader = nodes.find((it) => it.raft_id === led?.raft_id);
    const voters = nodes.filter((it) => it.role === 'voter');
    const quorum = Math.floor(voters.length / 2) + 1;
    const frame: Frame = {
        time: Date.now(),
        cluster: clusterOf(answer),
        asked: answer.asked,
        isBlind: false,
        nodes,
        leader,
        voters: voters.length,
        quorum,
        mayFail: mayFail(leader, voters, quorum),
        isApart: Boolean(leader) && !nodes.some((it) => it.name === answer.asked && it.isFollowing),
        entriesPerSecond: entriesPerSecond(before?.leader, leader),
        ...pickStory(before, nodes, own),
        events: [],
    };
    return { ...frame, events: events(before ?? { ...frame, isBlind: true, asked: '' }, frame) };
}

function mayFail(leader: Node | undefined, voters: Node[], quorum: number) {
    if (!leader?.activity?.view.takes_writes) return undefined;
    // A leader needs a moment to notice that a voter has died.
    const spare = voters.filter((it) => it.activity).length - quorum;
    return Math.max(Math.min(leader.activity.view.may_fail ?? 0, spare), 0);
}

function entriesPerSecond(before?: Node, now?: Node) {
    const [old, current] = [before?.activity, now?.activity];
    if (!old || !current || old.report.term !== current.report.term) return undefined;
    const entries = (current.report.applied_index ?? 0) - (old.report.applied_index ?? 0);
    return current.now_ms > old.now_ms
        ? (entries * 1000) / (current.now_ms - old.now_ms)
        : undefined;
}

/** The page's own write comes first, then an election, then the writes of other clients. */
function pickStory(before: Frame | undefined, nodes: Node[], own?: Write) {
    const writes = nodes.flatMap((it) => it.activity?.writes ?? []);
    const known = [before?.write, own, ...writes].flatMap((it) => it ?? []);
    const write = known.toSorted((a, b) => a.index - b.index).at(-1);
    const election = ofElection(nodes);
    const electedTerm = Math.max(election?.term ?? 0, before?.electedTerm ?? 0);
    const playing = before?.story;
    const begin = (story?: Story) => ({ write, electedTerm, story, storyBegan: Date.now() });
    if (own) return begin(ofWrite(writes.find((it) => it.index === own.index) ?? own, nodes));
    if (!playing) return begin(write ? ofWrite(write, nodes) : election?.story);
    if (electedTerm > before.electedTerm) return begin(election?.story);
    // Late answers are added to the story that plays.
    const stories = [...writes.map((it) => ofWrite(it, nodes)), election?.story];
    const lasts = moments(playing).length * MOMENT_MS + STAYS_MS[playing.kind];
    const newest = write && write.term >= electedTerm ? ofWrite(write, nodes) : undefined;
    if (newest && newest.id !== playing.id && Date.now() - before.storyBegan > lasts) {
        return begin(newest);
    }
    const isFuller = (it?: Story) =>
        it?.id === playing.id && it.flights.length > playing.flights.length;
    const isWinner = playing.kind === 'election' && election?.term === electedTerm;
    const story = isWinner ? election.story : (stories.find(isFuller) ?? playing);
    return { write, electedTerm, story, storyBegan: before.storyBegan };
}

/** The kind of each active fault. A node knows only its own faults. */
export const faultsOf = (node: Member) =>
    node.activity?.view.members.flatMap((it) => it.faults ?? []).map((it) => it.kind) ?? [];

export function faultName(kind: string) {
    const names: Record<string, string> = {
        disconnect: t('cut off', 'aislado'),
        'slow-disk': t('slow disk', 'disco lento'),
        'slow-peer': t('slow network', 'red lenta'),
        drop: t('loses messages', 'pierde mensajes'),
        pause: t('frozen', 'congelado'),
        crash: t('killed', 'matado'),
    };
    return names[kind] ?? kind;
}

function events(before: Frame, now: Frame) {
    const found: Words[] = [];
    for (const node of now.nodes) {
        const { name } = node;
        const old = before.nodes.find((it) => it.raft_id === node.raft_id);
        if (!old) {
            found.push(() => t(`${name} has joined`, `${name} se ha unido`));
            continue;
        }
        if (!node.activity && (old.activity || before.isBlind)) {
            found.push(() => t(`${name} does not answer`, `${name} no responde`));
        } else if (node.activity && !old.activity && (!before.isBlind || name === before.asked)) {
            found.push(() => t(`${name} is back`, `${name} ha vuelto`));
        }
        const [had, has] = [faultsOf(old), faultsOf(node)];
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
        // The page may learn of an election late.
        const { votes, now_ms } = now.leader!.activity!;
        const asked = votes.findLast((it) => it.term === term)?.at_ms;
        const since = () =>
            asked === undefined
                ? ''
                : `, ${t('since', 'desde las')} ${clock(now.time - now_ms + asked)}`;
        found.push(
            () =>
                t(`${name} leads in term ${term}`, `${name} lidera en el mandato ${term}`) +
                since(),
        );
    } else if (term !== old) {
        found.push(() => t('no node leads', 'ningún nodo lidera'));
    }
    return found;
}

/** The frame when the node of this page has said nothing about the cluster. */
function blind(before: Frame, problem: Problem): Frame {
    const unknown = {
        activity: null,
        isFollowing: undefined,
        lagEntries: undefined,
        heartbeats: 0,
    };
    const { asked } = before;
    return {
        ...before,
        time: Date.now(),
        isBlind: true,
        problem,
        nodes: before.nodes.map((node) => ({ ...node, ...unknown })),
        leader: undefined,
        mayFail: undefined,
        isApart: false,
        entriesPerSecond: undefined,
        events: before.isBlind ? [] : [() => t(`${asked} does not answer`, `${asked} no responde`)],
    };
}

export function useFrames() {
    const [frames, setFrames] = useState<Frame[]>([]);
    const add = (make: (before?: Frame) => Frame | undefined) =>
        setFrames((frames) => {
            const frame = make(frames.at(-1));
            return frame
                ? [...frames.filter((it) => frame.time - it.time < KEPT_MS), frame]
                : frames;
        });
    const look = async (signal: AbortSignal, own?: Write) => {
        const answer = await ask<Activities>({ path: '/v1/cluster/activity' }, signal);
        // Another cluster may have been started at the same address.
        setFrames((all) => all.filter((it) => it.cluster === clusterOf(answer)));
        add((before) => next(before, answer, own));
    };
    const round = async (signal: AbortSignal, isWell: () => void) => {
        try {
            await look(within(signal, TIMEOUT_MS));
            isWell();
        } catch (error) {
            if (isRefusal(problemOf(error))) setFrames([]);
            else if (!signal.aborted) add((before) => before && blind(before, problemOf(error)));
            throw error;
        }
    };
    const problem = useRounds(round, EVERY_MS, []);
    /** Plays the write of a receipt. */
    const show = async (receipt: Write) => {
        if (isRefusal(problem)) return;
        await sleep(SHARED_MS);
        // The next round reports an error.
        await look(AbortSignal.timeout(TIMEOUT_MS), receipt).catch(() => {});
    };
    return { frames, problem, show };
}
