// Reads the log, the newest record first.

import { useState } from 'preact/hooks';
import { mayBeStale, send, sleep, useLoad, usePolling, withTimeout } from '../lib/api';
import type { Bytes } from '../lib/bytes';
import { type Query, toQuery } from '../lib/location';
import type { LogRecord } from '../lib/types';

const ROWS_SHOWN = 30;
/** With a filter, a page may be empty. The UI reads this many before it shows what it has. */
const PAGES_MAX = 20;
const POLL_INTERVAL_MS = 1000;
/** Requests wait until the user has stopped typing for this long. */
export const DEBOUNCE_MS = 250;

/** Reads summaries backwards from `filter.from`, or from the end. `older` is where to continue. */
export async function readRecords(
    filter: Query,
    limit: number,
    signal: AbortSignal,
    isWanted = (_: LogRecord) => true,
) {
    const records: LogRecord[] = [];
    let older: number | undefined;
    let applied: number | undefined;
    let historyId: string | null = null;
    let isStale = false;
    for (let page = 0; page < PAGES_MAX && records.length < limit; page++) {
        const bounds = {
            limit: Math.min(limit - records.length, 1000),
            from: older ?? filter.from,
        };
        const path = `/v1/log?${toQuery({ ...filter, ...bounds, summary: true, reverse: true, partial: true })}`;
        const response = await send({ path }, withTimeout(signal));
        const lines = (await response.text()).split('\n').filter(Boolean);
        records.push(...lines.map((line) => JSON.parse(line)).filter(isWanted));
        applied ??= Number(response.headers.get('Bitacora-Index'));
        historyId ??= response.headers.get('Bitacora-History-Id');
        isStale ||= mayBeStale(response);
        const next = response.headers.get('Bitacora-Next-Index');
        older = next === null ? undefined : Number(next);
        if (older === undefined) break;
    }
    return { records, older, applied: applied ?? 0, historyId, isStale };
}

/** The newest records that have changed keys. Without a scope, the log has other kinds too. */
export const readChanges = (filter: Query, limit: number, signal: AbortSignal) =>
    readRecords({ ...filter, outcome: 'applied' }, limit, signal, (it) => Boolean(it.changes));

/** Undefined if the node lacks it, or the token may not see it. */
export async function readRecord(index: number, filter: Query, signal: AbortSignal) {
    const read = (partial: boolean) => {
        const path = `/v1/log?${toQuery({ ...filter, since: index, until: index, partial })}`;
        return send({ path }, withTimeout(signal));
    };
    const response = await read(true);
    const line = await response.text();
    // This fails, and says where the history begins.
    if (!line && index < Number(response.headers.get('Bitacora-Complete-From'))) await read(false);
    return line ? (JSON.parse(line) as LogRecord) : undefined;
}

/** The summary of one record, as far as it concerns `key`. Undefined while it is not known. */
export function useSummary(index: number, key?: Bytes) {
    const load = (signal: AbortSignal) => readRecord(index, { key, summary: true }, signal);
    const { value, isCurrent, problem } = useLoad(load, [index]);
    return { record: isCurrent ? value : undefined, problem };
}

/** One page. The newest one is polled for the records that were added since. */
export function useFollowedRecords(filter: Query) {
    const [found, setFound] = useState<{
        records: LogRecord[];
        older?: number;
        isStale: boolean;
    }>();
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        await sleep(toQuery(filter) ? DEBOUNCE_MS : 0);
        let shown = await readRecords(filter, ROWS_SHOWN, signal);
        for (;;) {
            setFound(shown);
            onSuccess();
            await sleep(POLL_INTERVAL_MS);
            if (signal.aborted) return;
            if (filter.from !== undefined || document.hidden) continue;
            const since = shown.applied + 1;
            const added = await readRecords({ ...filter, since }, ROWS_SHOWN, signal);
            // Another cluster may have been started at the same address.
            if (added.historyId !== shown.historyId || added.applied < shown.applied) return;
            const all = [...added.records, ...shown.records];
            const records = all.slice(0, ROWS_SHOWN);
            const older = all[ROWS_SHOWN]?.index ?? shown.older;
            shown = added.older === undefined ? { ...added, records, older } : added;
        }
    };
    return { ...found, problem: usePolling(poll, POLL_INTERVAL_MS, []) };
}
