// Reads keys: one page that stays current, or all keys of two states side by side.

import { useState } from 'preact/hooks';
import { fetchJson, isTransient, lines, send, sleep, toProblem } from '../lib/api';
import { mayBeStale, STALE_MS, untilAborted, usePolling, withTimeout } from '../lib/api';
import { type Bytes, compareBytes, decodeKey } from '../lib/bytes';
import { type Query, toQuery } from '../lib/location';
import type { Scope } from '../lib/session';
import type { Item, Page } from '../lib/types';

/** The minimum interval between reloads, regardless of the write rate. */
const POLL_INTERVAL_MS = 1000;
const PAGE_MAX = 1000;

const listPath = (query: Query) => `/v1/kv?${toQuery(query)}`;

export const readPage = (query: Query, signal: AbortSignal) =>
    fetchJson<Page>({ path: listPath(query) }, withTimeout(signal));

/** A linearizable read, or else one of this node's own state, which needs no leader. */
async function readBest(query: Query, signal: AbortSignal) {
    try {
        const timeout = query.at === undefined ? `${STALE_MS}ms` : undefined;
        return { page: await readPage({ ...query, timeout }, signal), isStale: false };
    } catch (error) {
        if (query.at !== undefined || !isTransient(toProblem(error))) throw error;
    }
    const path = listPath({ ...query, consistency: 'stale' });
    const response = await send({ path }, withTimeout(signal));
    return { page: (await response.json()) as Page, isStale: mayBeStale(response) };
}

/** Also returns if the watch fails. The next read then reports the reason, if it persists. */
async function waitForChange(scope: Scope, after: number, signal: AbortSignal) {
    const query = toQuery({ ...scope, from: after + 1, max_staleness: `${STALE_MS}ms` });
    try {
        for await (const line of lines<{ changes?: unknown }>(`/v1/watch?${query}`, signal)) {
            if (line.changes) return;
        }
    } catch {
        return;
    }
}

/**
 * Reads a page, and without `at` again whenever a key of the scope changes. After a change of the
 * query, it returns the earlier page for a moment, and `isCurrent` is false.
 */
export function useWatched(scope: Scope | undefined, more: Query = {}, delayMs = 0, attempt = 0) {
    const query = { ...scope, ...more };
    const id = scope && toQuery(query);
    const [found, setFound] = useState<{ id?: string; page: Page; isStale: boolean }>();
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        if (!scope) return void (await untilAborted(signal));
        await sleep(delayMs);
        const { page, isStale } = await readBest(query, signal);
        signal.throwIfAborted();
        setFound({ id, page, isStale });
        onSuccess();
        if (more.at !== undefined) await untilAborted(signal);
        else if (!isStale) await waitForChange(scope, page.index ?? 0, signal);
    };
    const problem = usePolling(poll, POLL_INTERVAL_MS, [id, attempt]);
    return { page: found?.page, isStale: found?.isStale, isCurrent: found?.id === id, problem };
}

export type Expiry =
    | { kind: 'never' }
    /** It was set with `ttl=`. */
    | { kind: 'ttl'; ttlMs?: number }
    /** It has a client's lease. */
    | { kind: 'lease'; ttlMs?: number; id: string };

export interface Version extends Item {
    expiry: Expiry;
}

export function toVersion(item: Item, page: Page): Version {
    const id = item.lease;
    if (id === undefined) return { ...item, expiry: { kind: 'never' } };
    const ttlMs = page.lease_ttls_ms?.[id];
    const isImplicit = page.implicit_leases?.includes(id);
    return { ...item, expiry: isImplicit ? { kind: 'ttl', ttlMs } : { kind: 'lease', ttlMs, id } };
}

export const hasSameValue = (one?: Item, other?: Item) =>
    one?.value === other?.value &&
    one?.value_base64 === other?.value_base64 &&
    one?.content_type === other?.content_type;

export const hasSameExpiry = (one?: Version, other?: Version) =>
    JSON.stringify(one?.expiry) === JSON.stringify(other?.expiry);

/** The index of the last write that any client has seen. */
export async function readIndex(scope: Scope, signal: AbortSignal) {
    const page = await readPage({ ...scope, limit: 1, keys_only: true }, signal);
    return page.index ?? 0;
}

/** All keys of a scope, at the index of the first page. */
async function* readAll(scope: Query, from: number | undefined, signal: AbortSignal) {
    let at = from;
    let cursor: string | undefined;
    do {
        const page = await readPage({ ...scope, at, cursor, limit: PAGE_MAX }, signal);
        yield* page.items.map((it) => ({ name: decodeKey(it), version: toVersion(it, page) }));
        at = page.index ?? 0;
        cursor = page.next_cursor ?? undefined;
    } while (cursor);
}

/** A key in two states. It exists in at least one of them. */
export interface Pair {
    name: Bytes;
    from?: Version;
    to?: Version;
}

export const isUnchanged = ({ from, to }: Pair) =>
    hasSameValue(from, to) && hasSameExpiry(from, to);

/**
 * Each key of a scope after two records, in order. Undefined is the present. The keys `to`
 * follow the erasures up to the index `min`.
 */
export async function* readPairs(
    scope: Scope,
    indexes: { from?: number; to?: number; min?: number },
    signal: AbortSignal,
    onProgress: (keys: number) => void,
): AsyncGenerator<Pair> {
    const fromKeys = readAll(scope, indexes.from, signal);
    const toKeys = readAll({ ...scope, min_index: indexes.min }, indexes.to, signal);
    let from = (await fromKeys.next()).value;
    let to = (await toKeys.next()).value;
    for (let keys = 1; from || to; keys++) {
        const order = from && to ? compareBytes(from.name, to.name) : from ? -1 : 1;
        yield {
            name: (order <= 0 ? from : to)!.name,
            from: order <= 0 ? from!.version : undefined,
            to: order >= 0 ? to!.version : undefined,
        };
        if (order <= 0) from = (await fromKeys.next()).value;
        if (order >= 0) to = (await toKeys.next()).value;
        if (keys % PAGE_MAX === 0) onProgress(keys);
    }
}
