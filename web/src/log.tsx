// The log as it grows: all of it, the entries of a prefix, the changes of one key, or an old part.

import { useState } from 'preact/hooks';
import type { Entry, Page, Op } from './types';
import { fetchJson, lines, toProblem, send, sleep, usePolling, withTimeout } from './api';
import {
    preview,
    type Bytes,
    percentEncode,
    fromText,
    decodeKey,
    decodeValue,
    sanitize,
} from './bytes';
import { Field, ErrorNotice } from './components';
import { formatTime, formatList, t } from './i18n';

const ROWS_SHOWN = 30;
const OPS_SHOWN = 3;
/** With a filter, the UI searches this many entries back. */
const LOOKBACK_ENTRIES = 1000;
/** With more than this in a second, the UI pauses and skips entries, to spare the node. */
const [ENTRIES_MAX, BYTES_MAX, PAUSE_MS] = [40, 4 << 20, 3000];
/** Requests wait until the user has stopped typing for this long. */
const DEBOUNCE_MS = 300;

/** What is kept of an entry. Its values may be large. */
interface Row {
    index: number;
    time?: number;
    term?: number;
    kind?: string;
    voters?: string[];
    /** The entry is a request. If its condition was false, it had another effect, or none. */
    condition?: 'unchanged' | 'other';
    ops: { op: string; key?: Bytes; range?: string; value?: string }[];
    more: number;
    /** Entries before this one were skipped. */
    isAfterGap: boolean;
}

function toRowOp([branch, op]: [string, Op]) {
    const hasValue = (op.value ?? op.value_base64) !== undefined;
    const { prefix, start, end } = op;
    const range =
        prefix === undefined ? (start ?? end) && `${start ?? ''} … ${end ?? ''}` : `${prefix}…`;
    return {
        op: branch + (op.op ?? (hasValue ? 'put' : 'delete')),
        key: (op.key ?? op.key_base64) ? decodeKey(op) : undefined,
        range: range && sanitize(range, 60),
        value: hasValue ? preview(decodeValue(op), 60) : undefined,
    };
}

function toRow(entry: Entry, isAfterGap: boolean): Row {
    const { index, time_ms: time, term, voters } = entry;
    const kind = [entry.kind, entry.action, entry.name].filter(Boolean).join(' ');
    const single = kind === 'put' || kind === 'delete' ? [entry] : undefined;
    const plain: Op[] = single ?? entry.pairs ?? entry.changes ?? [];
    const hasIf = Boolean(entry.if?.length);
    const inBranch = (branch: string, ops: Op[] = []) =>
        ops.map((op): [string, Op] => [branch, op]);
    const all = [
        ...inBranch('', plain),
        ...inBranch(hasIf ? 'then ' : '', entry.then),
        ...inBranch('else ', entry.else),
    ];
    const conditions = entry.if ?? plain.filter((it) => 'if_match' in it || 'if_none_match' in it);
    const comparesIndex = (it: Op) =>
        typeof it.if_match === 'number' ||
        (it.modify_index !== undefined && (it.op ?? '=') === '=');
    const condition = conditions.every(comparesIndex) ? 'unchanged' : 'other';
    const ops = all.slice(0, OPS_SHOWN).map(toRowOp);
    return {
        index,
        time,
        kind,
        voters,
        term,
        condition: conditions.length ? condition : undefined,
        ops,
        more: all.length - ops.length,
        isAfterGap,
    };
}

/** The oldest index that the node still has, if the error says that a request began before it. */
function oldest(error: unknown) {
    const { first_index, status } = toProblem(error);
    if (status !== 410) throw error;
    return first_index;
}

/** The lines from an index on, or from the oldest one. */
async function* from(path: string, index: number, signal: AbortSignal) {
    try {
        yield* lines<Entry>(`${path}&from=${index}`, signal);
    } catch (error) {
        yield* lines<Entry>(`${path}&from=${oldest(error)}`, signal);
    }
}

interface Filter {
    prefix: string;
    index: string;
    key?: Bytes;
}

export function Log() {
    const [filter, setFilter] = useState<Filter>({ prefix: '', index: '' });
    const { prefix, index, key } = filter;
    const follow = (key?: Bytes) => setFilter({ prefix, index: '', key });
    return (
        <>
            <p class="hint">
                {t(
                    'Every write is an entry of the log, in the same order on all nodes. Choose a key to follow it.',
                    'Cada escritura es una entrada del registro, en el mismo orden en todos los nodos. Elige una clave para seguirla.',
                )}
            </p>
            {key ? (
                <div class="heading">
                    <span>
                        {t('Changes of', 'Cambios de')} <bdi class="data">{preview(key, 120)}</bdi>
                    </span>
                    <button onClick={() => follow(undefined)}>
                        {t('Whole log', 'Todo el registro')}
                    </button>
                </div>
            ) : (
                <div class="row">
                    <Field
                        label={t('Key prefix', 'Claves que empiezan por')}
                        value={prefix}
                        set={(prefix) => setFilter({ prefix, index })}
                    />
                    <Field
                        label={t('Jump to index', 'Ir al índice')}
                        placeholder={t('the newest', 'el más reciente')}
                        value={index}
                        set={(text) =>
                            setFilter({ prefix, index: text.replace(/\D/g, '').slice(0, 15) })
                        }
                    />
                </div>
            )}
            <Entries
                key={`${percentEncode(fromText(prefix))} ${index} ${key && percentEncode(key)}`}
                filter={filter}
                follow={follow}
                jump={(index) => setFilter({ prefix, index })}
            />
        </>
    );
}

function useRows({ prefix, index, key }: Filter) {
    const [rows, setRows] = useState<Row[]>();
    // The next index to show, and whether the UI has skipped entries. Both outlive a poll.
    const [cursor] = useState<{ next?: number; hasSkipped?: boolean }>({});
    const keys = key
        ? `key=${percentEncode(key)}`
        : prefix && `prefix=${percentEncode(fromText(prefix))}`;
    const readPage = async (signal: AbortSignal, onSuccess: () => void) => {
        const path = `/v1/log?limit=${ROWS_SHOWN}${keys && `&${keys}`}`;
        const read = (first: unknown) =>
            send({ path: `${path}&from=${first}` }, withTimeout(signal));
        const response = await read(Number(index)).catch((error) => read(oldest(error)));
        const texts = (await response.text()).split('\n').filter(Boolean);
        cursor.next = Number(response.headers.get('Bitacora-Next-Index'));
        setRows(texts.map((text) => toRow(JSON.parse(text), false)));
        onSuccess();
        await new Promise((resolve) => signal.addEventListener('abort', resolve));
    };
    const followTail = async (signal: AbortSignal, onSuccess: () => void) => {
        const head = `/v1/kv?limit=1&keys_only=true&consistency=stale`;
        const last = (await fetchJson<Page>({ path: head }, withTimeout(signal))).index ?? 0;
        // Another cluster may have been started at the same address.
        if (last + 1 < (cursor.next ?? 0)) ((cursor.next = undefined), setRows([]));
        const back = keys && cursor.next === undefined ? LOOKBACK_ENTRIES : ROWS_SHOWN;
        const first = Math.max(last + 1 - back, cursor.next ?? 0);
        cursor.hasSkipped ||= cursor.next !== undefined && first > cursor.next;
        cursor.next = first;
        setRows((rows) => rows ?? []);
        onSuccess();
        const path = key ? `/v1/watch?${keys}` : `/v1/log?follow=true${keys && `&${keys}`}`;
        let second = { startedAt: 0, entries: 0, bytes: 0 };
        for await (const { line, bytes } of from(path, first, signal)) {
            cursor.next = line.index + 1;
            if (!line.kind && !line.changes) continue;
            const row = toRow(line, Boolean(cursor.hasSkipped));
            cursor.hasSkipped = false;
            setRows((rows = []) => [row, ...rows].slice(0, ROWS_SHOWN));
            if (Date.now() - second.startedAt > 1000)
                second = { startedAt: Date.now(), entries: 0, bytes: 0 };
            second.entries += Number(line.index > last);
            second.bytes += bytes;
            if (second.entries > ENTRIES_MAX || second.bytes > BYTES_MAX) break;
        }
        const isBusy = second.entries > ENTRIES_MAX || second.bytes > BYTES_MAX;
        setBusy(isBusy);
        if (isBusy) await sleep(PAUSE_MS);
    };
    const [hasBeenBusy, setBusy] = useState(false);
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        if (prefix || index) await sleep(DEBOUNCE_MS);
        await (index ? readPage : followTail)(signal, onSuccess);
    };
    const problem = usePolling(poll, 1000, []);
    return { rows, next: cursor.next ?? 0, problem, hasBeenBusy };
}

interface EntriesProps {
    filter: Filter;
    follow: (key: Bytes) => void;
    jump: (index: string) => void;
}

function Entries({ filter, follow, jump }: EntriesProps) {
    const { rows, next, problem, hasBeenBusy } = useRows(filter);
    const hasMore = next > Number(filter.index);
    return (
        <>
            <ErrorNotice problem={problem} />
            {hasBeenBusy && (
                <p class="hint">
                    {t(
                        'While more entries come than a person can read, the page skips some. Jump to an index to see all.',
                        'Mientras llegan más entradas de las que se pueden leer, la página omite algunas. Ve a un índice para verlas todas.',
                    )}
                </p>
            )}
            {rows?.length === 0 && (
                <p class="empty">
                    {!filter.index &&
                        t(
                            'No recent entry. New ones appear here.',
                            'No hay entradas recientes. Las nuevas aparecen aquí.',
                        )}
                    {filter.index &&
                        (hasMore
                            ? t(
                                  `No such entry before index ${next}.`,
                                  `No hay entradas así antes del índice ${next}.`,
                              )
                            : t(
                                  'The log ends before this index.',
                                  'El registro termina antes de este índice.',
                              ))}
                </p>
            )}
            <ol class="rows log" aria-label={t('Entries', 'Entradas')}>
                {rows?.map((row) => (
                    <li key={row.index} class={row.isAfterGap ? 'gap' : ''}>
                        <strong>{row.index}</strong>
                        <div>
                            <EntrySummary row={row} follow={follow} />
                            {row.isAfterGap && (
                                <div class="hint">
                                    {t('… entries skipped', '… entradas omitidas')}
                                </div>
                            )}
                        </div>
                        <span class="hint">{row.time !== undefined && formatTime(row.time)}</span>
                    </li>
                ))}
            </ol>
            {filter.index && (
                <div class="row">
                    {hasMore && (
                        <button onClick={() => jump(String(next))}>
                            {t('Next', 'Siguientes')}
                        </button>
                    )}
                    <button onClick={() => jump('')}>
                        {t('Follow the log', 'Seguir el registro')}
                    </button>
                </div>
            )}
        </>
    );
}

function EntrySummary({ row, follow }: { row: Row; follow: (key: Bytes) => void }) {
    const voters = formatList(row.voters ?? []);
    const kinds: Record<string, string> = {
        leader: t(
            `a new leader starts term ${row.term}`,
            `un nuevo líder empieza el mandato ${row.term}`,
        ),
        membership: t(`the voters are ${voters}`, `los votantes son ${voters}`),
        upgrade: t('the nodes agree on a format', 'los nodos acuerdan un formato'),
    };
    const description = kinds[row.kind ?? ''] ?? (row.ops.length ? undefined : row.kind);
    return (
        <>
            {description && <div>{description}</div>}
            {row.condition === 'unchanged' && (
                <div>
                    {t(
                        'unless another client was faster:',
                        'salvo que otro cliente fuera más rápido:',
                    )}
                </div>
            )}
            {row.condition === 'other' && (
                <div>{t('only if its condition held:', 'solo si se cumplía su condición:')}</div>
            )}
            {row.ops.map(({ op, key, range, value }) => (
                <div class="data">
                    <span class="hint">{op}</span>{' '}
                    {key && (
                        <button class="plain" onClick={() => follow(key)}>
                            <bdi>{preview(key, 60)}</bdi>
                        </button>
                    )}
                    {range && <bdi>{range}</bdi>}
                    {value !== undefined && (
                        <>
                            {' = '}
                            <bdi>{value}</bdi>
                        </>
                    )}
                </div>
            ))}
            {row.more > 0 && (
                <div class="hint">{t(`and ${row.more} more`, `y ${row.more} más`)}</div>
            )}
        </>
    );
}
