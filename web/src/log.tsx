// The logbook: who changed what and when, the newest first, and one record with its diff and Undo.

import { diffLines } from 'diff';
import { useState } from 'preact/hooks';
import type { Change, Item, LogRecord, Pair, Write } from './types';
import { fetchJson, send, sleep, useAction, usePolling, withTimeout } from './api';
import { preview, fromText, toText, decodeKey, decodeValue, sanitize } from './bytes';
import { Field, ErrorNotice } from './components';
import { formatDateTime, formatList, t } from './i18n';
import { currentParams, type Params, replaceHash, toHash, toQuery } from './location';

const ROWS_SHOWN = 30;
const KEYS_SHOWN = 3;
/** The page of a record shows this many of its keys, and this many characters of each value. */
const [DIFFS_SHOWN, DIFF_MAX_CHARS] = [50, 20_000];
/** With a filter, a page may be empty. The UI reads this many before it shows what it has. */
const PAGES_MAX = 20;
const POLL_INTERVAL_MS = 1000;
/** Requests wait until the user has stopped typing for this long. */
const DEBOUNCE_MS = 300;

/** What is kept of a record. Its values may be large. */
interface Row extends LogRecord {
    /** How many of its keys are not kept. */
    more: number;
}

function toRow(record: LogRecord, keysMax: number): Row {
    const { keys = [], changes = [] } = record;
    const more = Math.max(keys.length + changes.length - keysMax, 0) + (record.omitted ?? 0);
    return { ...record, keys: keys.slice(0, keysMax), changes: changes.slice(0, keysMax), more };
}

/** Reads backwards from an index, or from the end. `older` is where to continue. */
async function readRows(query: string, from: number | undefined, signal: AbortSignal) {
    const rows: Row[] = [];
    let [older, applied]: (number | undefined)[] = [from, undefined];
    for (let page = 0; page < PAGES_MAX && rows.length < ROWS_SHOWN; page++) {
        const bounds = `limit=${ROWS_SHOWN - rows.length}${older === undefined ? '' : `&from=${older}`}`;
        const path = `/v1/log?summary=true&reverse=true&${bounds}&${query}`;
        const response = await send({ path }, withTimeout(signal));
        const lines = (await response.text()).split('\n').filter(Boolean);
        rows.push(...lines.map((line) => toRow(JSON.parse(line), KEYS_SHOWN)));
        applied ??= Number(response.headers.get('Bitacora-Index'));
        const next = response.headers.get('Bitacora-Next-Index');
        older = next === null ? undefined : Number(next);
        if (older === undefined) break;
    }
    return { rows, older, applied: applied ?? 0 };
}

/** The newest page is polled for the records that were added since. */
function useRows(filter: Params, from?: number) {
    const [found, setFound] = useState<{ rows: Row[]; older?: number }>();
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        await sleep(toQuery(filter) ? DEBOUNCE_MS : 0);
        let shown = await readRows(toQuery(filter), from, signal);
        for (;;) {
            setFound(shown);
            onSuccess();
            await sleep(POLL_INTERVAL_MS);
            if (signal.aborted) return;
            if (from !== undefined || document.hidden) continue;
            const since = fromText(String(shown.applied + 1));
            const added = await readRows(toQuery({ ...filter, since }), undefined, signal);
            // Another cluster may have been started at the same address.
            if (added.applied < shown.applied) return;
            const all = [...added.rows, ...shown.rows];
            const [rows, older] = [all.slice(0, ROWS_SHOWN), all[ROWS_SHOWN]?.index ?? shown.older];
            shown = added.older === undefined ? { ...added, rows, older } : added;
        }
    };
    return { ...found, problem: usePolling(poll, POLL_INTERVAL_MS, []) };
}

interface Props {
    show: (receipt: Write) => void;
}

const toIndex = (param: Params[string]) =>
    param && /^\d{1,15}$/.test(toText(param) ?? '') ? Number(toText(param)) : undefined;
const recordHash = (index: number) => `#log?record=${index}`;

export function Log({ show }: Props) {
    const { record, from, key, prefix, author, since, until } = currentParams();
    const index = toIndex(record);
    if (index !== undefined) return <RecordPage key={index} index={index} show={show} />;
    const filter: Params = { key, prefix: key ? undefined : prefix, author, since, until };
    const field = (name: string, label: string, placeholder?: string) => (
        <Field
            label={label}
            placeholder={placeholder}
            value={toText(filter[name] ?? new Uint8Array()) ?? ''}
            set={(text) => replaceHash(toHash('#log', { ...filter, [name]: fromText(text) }))}
        />
    );
    return (
        <>
            <p class="hint">
                {t(
                    'Who changed what, and what it was before. Choose an index to see its diff, or to undo it.',
                    'Quién cambió qué, y qué había antes. Elige un índice para ver sus diferencias o deshacerlo.',
                )}
            </p>
            {key && (
                <div class="heading">
                    <span>
                        {t('Records of', 'Registros de')}{' '}
                        <a class="data" href={toHash('#keys', { key })}>
                            <bdi>{preview(key, 120)}</bdi>
                        </a>
                    </span>
                    <a href="#log">{t('Whole log', 'Todo el registro')}</a>
                </div>
            )}
            <div class="row">
                {!key && field('prefix', t('Key prefix', 'Claves que empiezan por'))}
                {field('author', t('Author', 'Autor'))}
                {field('since', t('Since', 'Desde'), '1h, 2026-12-31, 42')}
                {field('until', t('Until', 'Hasta'), t('now', 'ahora'))}
            </div>
            <Records key={location.hash} filter={filter} from={toIndex(from)} />
        </>
    );
}

function Records({ filter, from }: { filter: Params; from?: number }) {
    const { rows, older, problem } = useRows(filter, from);
    return (
        <>
            <ErrorNotice problem={problem} />
            {rows?.length === 0 && (
                <p class="empty">
                    {older === undefined
                        ? t('There is no such record.', 'No hay registros así.')
                        : t(`None after index ${older}.`, `Ninguno después del índice ${older}.`)}
                </p>
            )}
            <ol class="rows log" aria-label={t('Records', 'Registros')}>
                {rows?.map((row) => (
                    <li key={row.index}>
                        <strong>
                            <a href={recordHash(row.index)}>{row.index}</a>
                        </strong>
                        <div>
                            <Summary row={row} />
                            {row.changes?.map((change) => (
                                <ChangeLine change={change} />
                            ))}
                            <More row={row} />
                        </div>
                    </li>
                ))}
            </ol>
            <div class="row">
                {from !== undefined && (
                    <a href={toHash('#log', filter)}>{t('Newest', 'Más recientes')}</a>
                )}
                {older !== undefined && (
                    <a href={toHash('#log', { ...filter, from: fromText(String(older)) })}>
                        {t('Older', 'Más antiguos')}
                    </a>
                )}
            </div>
        </>
    );
}

function describeAction(record: LogRecord) {
    const { kind, node, term, voters = [], undoes, action, name, until, limit } = record;
    const names = formatList(voters);
    const kinds: Record<string, string> = {
        write: '',
        undo: t(`undo of ${undoes}`, `deshace el ${undoes}`),
        leader: t(`${node} leads in term ${term}`, `${node} lidera en el mandato ${term}`),
        membership: t(`the voters are ${names}`, `los votantes son ${names}`),
        upgrade: t('the nodes agree on a format', 'los nodos acuerdan un formato'),
        retention: t(
            `${limit} removes all records up to ${until}`,
            `${limit} elimina los registros hasta el ${until}`,
        ),
        discard: t(
            `discard all records up to ${until}`,
            `descarta los registros hasta el ${until}`,
        ),
        expiry: t('a lease expires', 'caduca una concesión'),
    };
    return kinds[kind] ?? [kind, action, name].filter(Boolean).join(' ');
}

function describeOutcome({ outcome, reason, duplicate_of: first, kind, changes }: LogRecord) {
    if (outcome === 'rejected') return t(`rejected: ${reason}`, `rechazada: ${reason}`);
    if (outcome === 'duplicate') return t(`duplicate of ${first}`, `repite el ${first}`);
    return kind === 'write' && !changes?.length ? t('no change', 'sin cambios') : '';
}

function KeyLink({ pair }: { pair: Pair }) {
    const key = decodeKey(pair);
    return (
        <a href={toHash('#log', { key })}>
            <bdi>{preview(key, 60)}</bdi>
        </a>
    );
}

/** All but the changes. */
function Summary({ row }: { row: Row }) {
    return (
        <>
            <div class="hint">
                {formatDateTime(row.time_ms)} · <bdi>{row.author}</bdi>
            </div>
            <div>
                <strong>{describeOutcome(row)}</strong> {describeAction(row)}
            </div>
            {row.keys?.map((pair) => (
                <div class="data">
                    <KeyLink pair={pair} />
                </div>
            ))}
        </>
    );
}

const More = ({ row: { more } }: { row: Row }) =>
    more > 0 ? <div class="hint">{t(`and ${more} more`, `y ${more} más`)}</div> : null;

function ChangeLine({ change }: { change: Change }) {
    const value = (item: Item) =>
        item.damaged ? (
            <em>{t('damaged on this node', 'dañado en este nodo')}</em>
        ) : (
            <bdi>{preview(decodeValue(item), 60)}</bdi>
        );
    return (
        <div class="data">
            <span class="hint">{change.op}</span> <KeyLink pair={change} />
            {change.op === 'put' && <> = {value(change)}</>}
            {change.prev && (
                <span class="hint">
                    {' '}
                    ({t('was', 'antes')} {value(change.prev)})
                </span>
            )}
        </div>
    );
}

function Diff({ change }: { change: Change }) {
    if (change.damaged || change.prev?.damaged) return <ChangeLine change={change} />;
    const [before, after] = [change.prev, change].map((it) => it?.value ?? it?.value_base64 ?? '');
    const text = (value = '') => sanitize(value, DIFF_MAX_CHARS).replace(/([^\n])$/, '$1\n');
    const parts = diffLines(text(before), text(after), { timeout: 200 }) ?? [];
    const marked = (mark: string, lines: string) => lines.replace(/.*\n/g, `${mark} $&`);
    const isTruncated =
        Boolean(change.value_bytes ?? change.prev?.value_bytes) ||
        Math.max(before!.length, after!.length) > DIFF_MAX_CHARS;
    return (
        <>
            <ChangeLine change={change} />
            <pre class="value diff" translate={false} tabIndex={0}>
                {parts.map(({ added, removed, value }) => {
                    if (added) return <ins>{marked('+', value)}</ins>;
                    return removed ? <del>{marked('-', value)}</del> : marked(' ', value);
                })}
            </pre>
            {(isTruncated || !parts.length) && (
                <p class="hint">
                    {t('The whole diff:', 'Todas las diferencias:')}{' '}
                    <code>bitacora log --diff</code>
                </p>
            )}
        </>
    );
}

/** Only the summary, if the record has more changes than the page shows: it may have gigabytes. */
async function readRecord(index: number, signal: AbortSignal): Promise<LogRecord | null> {
    const read = async (isSummary: boolean): Promise<LogRecord | null> => {
        const path = `/v1/log?since=${index}&until=${index}&summary=${isSummary}`;
        const line = await (await send({ path }, withTimeout(signal))).text();
        return line ? JSON.parse(line) : null;
    };
    const summary = await read(true);
    return !summary || (summary.omitted ?? 0) > DIFFS_SHOWN ? summary : read(false);
}

function RecordPage({ index, show }: Props & { index: number }) {
    // Null if the node does not show it.
    const [row, setRow] = useState<Row | null>();
    const [undoneAt, setUndoneAt] = useState<number>();
    const action = useAction();
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        const record = await readRecord(index, signal);
        setRow(record && toRow(record, DIFFS_SHOWN));
        onSuccess();
        if (record) await new Promise((resolve) => signal.addEventListener('abort', resolve));
    };
    const problem = usePolling(poll, POLL_INTERVAL_MS, []);
    const undo = async () => {
        const receipt = await fetchJson<Write>({ method: 'POST', path: `/v1/log/${index}/undo` });
        setUndoneAt(receipt.index);
        show(receipt);
    };
    return (
        <>
            <div class="heading">
                <h3>{t(`Record ${index}`, `Registro ${index}`)}</h3>
                <a href="#log">{t('Whole log', 'Todo el registro')}</a>
            </div>
            <ErrorNotice problem={problem} />
            {row === null && (
                <p class="empty">
                    {t(
                        'This node has no such record yet, or the token may not see it.',
                        'Este nodo aún no tiene ese registro, o el token no puede verlo.',
                    )}
                </p>
            )}
            {row && <Summary row={row} />}
            {row?.changes?.map((change) => (
                <Diff change={change} />
            ))}
            {row && <More row={row} />}
            {Boolean(row?.changes?.length) && undoneAt === undefined && (
                <div class="row">
                    <button onClick={() => action.run(undo)}>{t('Undo', 'Deshacer')}</button>
                </div>
            )}
            <ErrorNotice problem={action.problem} isWrite />
            {undoneAt !== undefined && (
                <p class="notice good" role="status">
                    <a href={recordHash(undoneAt)}>
                        {t(`Undone at index ${undoneAt}.`, `Deshecho en el índice ${undoneAt}.`)}
                    </a>
                </p>
            )}
        </>
    );
}
