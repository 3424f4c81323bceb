// Turns the times that the nodes have measured into what the picture plays.

import type { Ack, Member, Vote, Write } from './answers';
import { ms, t, type Words } from './words';

/** A pre-vote that is older than this belongs to an earlier try. */
const PRE_VOTE_MAX_MS = 2000;

/** Times are milliseconds since the story began. */
export interface Story {
    id: string;
    kind: 'write' | 'election';
    title: Words;
    /** A step without a time has not happened. */
    steps: { at?: number; text: Words; isGoal?: boolean }[];
    /** Messages between nodes. */
    flights: { from: string; to: string; start: number; end: number; isAnswer: boolean }[];
    /** What a node shows from a time on. */
    badges: { node: string; at: number; text: Words; isDone?: boolean }[];
}

const inOrder = (story: Story): Story => ({
    ...story,
    steps: story.steps.toSorted((a, b) => (a.at ?? 1e15) - (b.at ?? 1e15)),
});

/** A request and its answer. Only their sum is measured, so each gets half of it. */
function roundTrip(from: string, to: string, [start, end]: [number, number], stay = 0) {
    const way = Math.max(end - start - stay, 0) / 2;
    return [
        { from, to, start, end: start + way, isAnswer: false },
        { from: to, to: from, start: end - way, end, isAnswer: true },
    ] as const;
}

/** When a majority had the write on disk. */
export function committedMs({ acks, quorum, committed_ms }: Write) {
    const times = acks.flatMap((ack) => ack.ms ?? []).toSorted((a, b) => a - b);
    return committed_ms ?? times[quorum - 1] ?? 0;
}

export function ofWrite(write: Write, members: Member[]): Story {
    const { index, acks, quorum } = write;
    const leader = acks.find((ack) => ack.role === 'leader')?.node ?? '';
    const story: Story = {
        id: `write ${write.term} ${index}`,
        kind: 'write',
        title: () => t(`A write: entry ${index}`, `Una escritura: entrada ${index}`),
        steps: [{ at: 0, text: () => t(`${leader} proposes it`, `${leader} la propone`) }],
        flights: [],
        badges: [],
    };
    for (const ack of acks) {
        const syncs = members.find((it) => it.name === ack.node && it.activity)?.activity?.syncs;
        const sync = syncs?.find((it) => it.first_index <= index && index <= it.last_index);
        addVoter(story, leader, ack, sync?.ms);
    }
    const text = () =>
        t(
            `committed: ${quorum} of ${acks.length} disks have it`,
            `confirmada: está en ${quorum} de ${acks.length} discos`,
        );
    story.steps.push({ at: committedMs(write), text, isGoal: true });
    return inOrder(story);
}

function addVoter({ steps, flights, badges }: Story, leader: string, ack: Ack, syncMs?: number) {
    const { node, ms: at, sent_ms: sent } = ack;
    if (at === undefined) {
        const text = () => t(`${node} had not acknowledged yet`, `${node} aún no había respondido`);
        steps.push({ text });
        return;
    }
    const onDisk = () => `✓ ${t('on disk', 'en disco')} ${ms(at)}`;
    const syncing = () => t('saving…', 'guardando…');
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
        syncMs === undefined ? '' : ` (${t('saving', 'guardar')}:\u00a0${ms(syncMs)})`;
    const text = () => t(`${node} has it on disk`, `${node} la tiene en disco`) + disk();
    steps.push({ at, text });
    const [there, back] = roundTrip(leader, node, [sent ?? 0, at], syncMs);
    flights.push(there, back);
    badges.push({ node, at: there.end, text: syncing });
    badges.push({ node, at: back.start, text: onDisk, isDone: true });
}

/** The newest election that a member remembers. Of several candidates, the one that won. */
export function ofElection(members: Member[]) {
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
    const asked = votes.find((vote) => !vote.pre_vote)!.at_ms;
    const shown = votes.filter((vote) => asked - vote.at_ms < PRE_VOTE_MAX_MS);
    const began = Math.min(...shown.map((vote) => vote.at_ms));
    const story: Story = {
        id: `election ${term} ${name}`,
        kind: 'election',
        title: () => t(`Election of term ${term}`, `Elección del mandato ${term}`),
        steps: [],
        flights: [],
        badges: [{ node: name, at: asked - began, text: () => t('✓ own vote', '✓ su voto') }],
    };
    if (shown.some((vote) => vote.pre_vote)) {
        const text = () => t(`${name} asks whether it would win`, `${name} pregunta si ganaría`);
        story.steps.push({ at: 0, text });
    }
    const asks = () =>
        t(`${name} votes for itself and asks the others`, `${name} se vota y pide votos`);
    story.steps.push({ at: asked - began, text: asks });
    for (const vote of shown) addVote(story, name, vote, vote.at_ms - began);
    const voters = shown.filter((vote) => !vote.pre_vote).length + 1;
    const needed = Math.floor(voters / 2) + 1;
    const answers = granted.map((vote) => vote.at_ms - began + vote.ms!).toSorted((a, b) => a - b);
    const at = answers[needed - 2];
    const won = () =>
        t(
            `${name} wins: ${needed} of ${voters} votes`,
            `${name} gana: ${needed} de ${voters} votos`,
        );
    const short = () => t(`${name} has no majority`, `${name} no tiene mayoría`);
    story.steps.push({ at, text: at === undefined ? short : won, isGoal: at !== undefined });
    return { term, story: inOrder(story) };
}

function addVote({ steps, flights, badges }: Story, candidate: string, vote: Vote, start: number) {
    const { voter, granted, pre_vote } = vote;
    if (vote.ms === null) {
        const text = () => t(`${voter} does not answer`, `${voter} no responde`);
        if (!pre_vote) steps.push({ text });
        return;
    }
    const at = start + vote.ms;
    const [there, back] = roundTrip(candidate, voter, [start, at]);
    flights.push(there, back);
    const text = () => {
        if (!granted) return t(`${voter} says no`, `${voter} dice que no`);
        if (pre_vote) return t(`${voter} would vote for it`, `${voter} le votaría`);
        return t(`${voter} votes for ${candidate}`, `${voter} vota a ${candidate}`);
    };
    steps.push({ at, text });
    if (granted && !pre_vote) {
        badges.push({
            node: voter,
            at: back.start,
            text: () => t('✓ voted', '✓ votó'),
            isDone: true,
        });
    }
}

/** All times at which something happens. The picture needs equally long from each to the next. */
export function moments({ steps, flights, badges }: Story) {
    const times = [...steps, ...badges].flatMap(({ at }) => at ?? []);
    const all = new Set([...times, ...flights.flatMap(({ start, end }) => [start, end])]);
    return [...all].toSorted((a, b) => a - b);
}

/** The time on the screen from one moment to the next. */
export const MOMENT_MS = 350;
