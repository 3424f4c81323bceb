// Turns the timings that the nodes measured into animations for the diagram.

import type { Ack, Member, Vote, Write } from '../lib/types';
import { ms, t, type LazyText } from '../lib/i18n';

/** A pre-vote that is older than this belongs to an earlier attempt. */
const PRE_VOTE_MAX_MS = 2000;

export interface Message {
    from: string;
    to: string;
    start: number;
    end: number;
    isResponse: boolean;
    label: LazyText;
}

/** Times are milliseconds since the start of the animation. */
export interface Animation {
    id: string;
    kind: 'write' | 'election';
    title: LazyText;
    /** The log entry of a write. */
    index?: number;
    /** A step without a time has not happened. */
    steps: { at?: number; text: LazyText; isGoal?: boolean }[];
    /** Messages between nodes. */
    messages: Message[];
    /** What a node shows from a time on. */
    badges: { node: string; at: number; text: LazyText; isDone?: boolean }[];
}

const sortSteps = (animation: Animation): Animation => ({
    ...animation,
    steps: animation.steps.toSorted((a, b) => (a.at ?? 1e15) - (b.at ?? 1e15)),
});

/** A request and its response. Only their sum is measured, so each gets half of it. */
function roundTrip(
    [from, to]: [string, string],
    [start, end]: [number, number],
    labels: [LazyText, LazyText],
    processingMs = 0,
) {
    const oneWayMs = Math.max(end - start - processingMs, 0) / 2;
    return [
        { from, to, start, end: start + oneWayMs, isResponse: false, label: labels[0] },
        { from: to, to: from, start: end - oneWayMs, end, isResponse: true, label: labels[1] },
    ] as const;
}

/** When a majority had the write on disk. */
export function committedMs({ acks, quorum, committed_ms }: Write) {
    const times = acks.flatMap((ack) => ack.ms ?? []).toSorted((a, b) => a - b);
    return committed_ms ?? times[quorum - 1] ?? 0;
}

export function animateWrite(write: Write, members: Member[]): Animation {
    const { index, acks, quorum } = write;
    const leader = acks.find((ack) => ack.role === 'leader')?.node ?? '';
    const animation: Animation = {
        id: `write ${write.term} ${index}`,
        kind: 'write',
        index,
        title: () => t(`A write: entry ${index}`, `Una escritura: entrada ${index}`),
        steps: [{ at: 0, text: () => t(`${leader} proposes it`, `${leader} la propone`) }],
        messages: [],
        badges: [],
    };
    for (const ack of acks) {
        const syncs = members.find((it) => it.name === ack.node && it.activity)?.activity?.syncs;
        const sync = syncs?.find((it) => it.first_index <= index && index <= it.last_index);
        addVoter(animation, leader, ack, sync?.ms);
    }
    const text = () =>
        t(
            `committed: ${quorum} of ${acks.length} disks have it`,
            `confirmada: está en ${quorum} de ${acks.length} discos`,
        );
    animation.steps.push({ at: committedMs(write), text, isGoal: true });
    return sortSteps(animation);
}

function addVoter(
    { steps, messages, badges, index }: Animation,
    leader: string,
    ack: Ack,
    syncMs?: number,
) {
    const { node, ms: at, sent_ms: sent } = ack;
    if (at === undefined) {
        const text = () => t(`${node} had not acknowledged yet`, `${node} aún no había respondido`);
        steps.push({ text });
        return;
    }
    const onDisk = () => `✓ ${t('on disk', 'en disco')} ${ms(at)}`;
    const syncing = () => t('syncing…', 'guardando…');
    if (node === leader) {
        steps.push({ at, text: () => t(`${node} has it on disk`, `${node} la tiene en disco`) });
        badges.push(
            { node, at: sent ?? 0, text: syncing },
            { node, at, text: onDisk, isDone: true },
        );
        return;
    }
    if (sent !== undefined) {
        steps.push({ at: sent, text: () => t(`sent to ${node}`, `enviada a ${node}`) });
    }
    const disk = () =>
        syncMs === undefined ? '' : ` (${t('fsync', 'guardar')}:\u00a0${ms(syncMs)})`;
    const text = () => t(`${node} has it on disk`, `${node} la tiene en disco`) + disk();
    steps.push({ at, text });
    const [request, response] = roundTrip(
        [leader, node],
        [sent ?? 0, at],
        [() => t(`append ${index}`, `añade ${index}`), () => t('on disk', 'en disco')],
        syncMs,
    );
    messages.push(request, response);
    badges.push({ node, at: request.end, text: syncing });
    badges.push({ node, at: response.start, text: onDisk, isDone: true });
}

/** The newest election that a member remembers. Of several candidates, the one that won. */
export function animateElection(members: Member[]) {
    const candidates = members.flatMap(({ name, activity }) => {
        const term = activity?.votes.findLast((vote) => !vote.pre_vote)?.term;
        if (!activity || term === undefined) return [];
        const votes = activity.votes.filter((vote) => vote.term === term);
        return { name, term, votes, granted: votes.filter((it) => it.granted && !it.pre_vote) };
    });
    const order = candidates.toSorted(
        (a, b) => a.term - b.term || a.granted.length - b.granted.length,
    );
    const newest = order.at(-1);
    if (!newest) return undefined;
    const { name, term, votes, granted } = newest;
    const requestedAt = votes.find((vote) => !vote.pre_vote)!.at_ms;
    const shown = votes.filter((vote) => requestedAt - vote.at_ms < PRE_VOTE_MAX_MS);
    const startedAt = Math.min(...shown.map((vote) => vote.at_ms));
    const animation: Animation = {
        id: `election ${term} ${name}`,
        kind: 'election',
        title: () => t(`Election of term ${term}`, `Elección del término ${term}`),
        steps: [],
        messages: [],
        badges: [
            { node: name, at: requestedAt - startedAt, text: () => t('✓ own vote', '✓ su voto') },
        ],
    };
    if (shown.some((vote) => vote.pre_vote)) {
        const text = () => t(`${name} starts a pre-vote`, `${name} pregunta si ganaría`);
        animation.steps.push({ at: 0, text });
    }
    const requestsVotes = () =>
        t(`${name} votes for itself and requests votes`, `${name} se vota y pide votos`);
    animation.steps.push({ at: requestedAt - startedAt, text: requestsVotes });
    for (const vote of shown) addVote(animation, name, vote, vote.at_ms - startedAt);
    const voters = shown.filter((vote) => !vote.pre_vote).length + 1;
    const needed = Math.floor(voters / 2) + 1;
    const grantTimes = granted
        .map((vote) => vote.at_ms - startedAt + vote.ms!)
        .toSorted((a, b) => a - b);
    const at = grantTimes[needed - 2];
    const won = () =>
        t(
            `${name} wins: ${needed} of ${voters} votes`,
            `${name} gana: ${needed} de ${voters} votos`,
        );
    const lost = () => t(`${name} has no majority`, `${name} no tiene mayoría`);
    animation.steps.push({ at, text: at === undefined ? lost : won, isGoal: at !== undefined });
    return { term, animation: sortSteps(animation) };
}

function addVote(
    { steps, messages, badges }: Animation,
    candidate: string,
    vote: Vote,
    start: number,
) {
    const { voter, granted, pre_vote } = vote;
    if (vote.ms === null) {
        const text = () => t(`${voter} does not respond`, `${voter} no responde`);
        if (!pre_vote) steps.push({ text });
        return;
    }
    const at = start + vote.ms;
    const [request, response] = roundTrip(
        [candidate, voter],
        [start, at],
        [
            () => (pre_vote ? t('pre-vote?', '¿votarías?') : t('vote?', '¿me votas?')),
            () => (granted ? t('yes', 'sí') : 'no'),
        ],
    );
    messages.push(request, response);
    const text = () => {
        if (!granted) return t(`${voter} denies its vote`, `${voter} dice que no`);
        if (pre_vote) return t(`${voter} would vote for it`, `${voter} le votaría`);
        return t(`${voter} votes for ${candidate}`, `${voter} vota a ${candidate}`);
    };
    steps.push({ at, text });
    if (granted && !pre_vote) {
        badges.push({
            node: voter,
            at: response.start,
            text: () => t('✓ voted', '✓ votó'),
            isDone: true,
        });
    }
}

/** All times at which something happens. They are played at equal intervals. */
export function keyframes({ steps, messages, badges }: Animation) {
    const times = [...steps, ...badges].flatMap(({ at }) => at ?? []);
    const all = new Set([...times, ...messages.flatMap(({ start, end }) => [start, end])]);
    return [...all].toSorted((a, b) => a - b);
}

/** The time on the screen from one keyframe to the next. */
export const KEYFRAME_MS = 350;
