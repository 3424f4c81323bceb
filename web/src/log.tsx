// The logbook: who changed what and when, the newest first, and one record with its diff and Undo.

import { useEffect, useState } from 'preact/hooks';
import type { Change, Item, LogRecord, Pair, Token, Write } from './types';
import { fetchJson, send, sleep, toProblem, useAction, usePolling, withTimeout } from './api';
import { preview, fromText, toText, decodeKey, sanitize } from './bytes';
import { Field, Form, ErrorNotice, Message, MessageField, Select } from './components';
import { changedFields, describeBinary, Diff, excerpts } from './diff';
import { formatDateTime, formatList, t } from './i18n';
import { currentParams, type Params, replaceHash, toHash, toQuery } from './location';

const ROWS_SHOWN = 30;
const KEYS_SHOWN = 3;
/** The page of a record shows this many of its keys. */
const DIFFS_SHOWN = 50;
/** A line shows this many fields of a key, and this many characters of each value. */
const FIELDS_SHOWN = 3;
const CHARS_SHOWN = 60;
const RIGHTS_CHARS_SHOWN = 2000;
const KINDS =
    'write undo expiry lease compaction discard retention cancel upgrade token leader membership restore';
const OUTCOMES = 'applied rejected duplicate';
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
    let historyId: string | null = null;
    for (let page = 0; page < PAGES_MAX && rows.length < ROWS_SHOWN; page++) {
        const bounds = `limit=${ROWS_SHOWN - rows.length}${older === undefined ? '' : `&from=${older}`}`;
        const path = `/v1/log?summary=true&reverse=true&${bounds}&${query}`;
        const response = await send({ path }, withTimeout(signal));
        const lines = (await response.text()).split('\n').filter(Boolean);
        rows.push(...lines.map((line) => toRow(JSON.parse(line), KEYS_SHOWN)));
        applied ??= Number(response.headers.get('Bitacora-Index'));
        historyId ??= response.headers.get('Bitacora-History-Id');
        const next = response.headers.get('Bitacora-Next-Index');
        older = next === null ? undefined : Number(next);
        if (older === undefined) break;
    }
    return { rows, older, applied: applied ?? 0, historyId };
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
            if (added.historyId !== shown.historyId || added.applied < shown.applied) return;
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
    const { record, from, key, prefix, exclude, author, kind, outcome, since, until } =
        currentParams();
    const index = toIndex(record);
    if (index !== undefined) return <RecordPage key={index} index={index} show={show} />;
    const keys = { key, prefix: key ? undefined : prefix, exclude: key ? undefined : exclude };
    const filter: Params = { ...keys, author, kind, outcome, since, until };
    const bind = (name: string) => ({
        value: toText(filter[name] ?? new Uint8Array()) ?? '',
        set: (text: string) => replaceHash(toHash('#log', { ...filter, [name]: fromText(text) })),
    });
    const field = (name: string, label: string, placeholder?: string) => (
        <Field label={label} placeholder={placeholder} {...bind(name)} />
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
                {!key && field('exclude', t('Without the prefix', 'Sin las que empiezan por'))}
                {field('author', t('Author', 'Autor'))}
                <Select label={t('Kind', 'Tipo')} options={KINDS.split(' ')} {...bind('kind')} />
                <Select
                    label={t('Outcome', 'Resultado')}
                    options={OUTCOMES.split(' ')}
                    {...bind('outcome')}
                />
                {field('since', t('Since (UTC)', 'Desde (UTC)'), '1h, 2026-12-31, 42')}
                {field('until', t('Until (UTC)', 'Hasta (UTC)'), t('now', 'ahora'))}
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
            {rows?.length === 0 && older === undefined && <HistoryStart />}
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

/** Says where the history begins, if older records are gone. */
function HistoryStart() {
    const [detail, setDetail] = useState<string>();
    useEffect(() => {
        send({ path: '/v1/log?since=0&until=0' }).catch((error) => {
            const problem = toProblem(error);
            if (problem.code === 'compacted') setDetail(problem.detail);
        });
    }, []);
    return detail ? (
        <p class="hint" lang="en">
            {sanitize(detail, 600)}
        </p>
    ) : null;
}

function describeAction(record: LogRecord) {
    const { kind, node, term, voters = [], undoes, action, name, until, limit } = record;
    const names = formatList(voters);
    const kinds: Record<string, string> = {
        write: '',
        undo: t(`undo of ${undoes}`, `deshace el ${undoes}`),
        leader: t(`${node} leads in term ${term}`, `${node} lidera en el término ${term}`),
        membership: t(`the voters are ${names}`, `los votantes son ${names}`),
        upgrade: t('the nodes agree on a format', 'los nodos acuerdan un formato'),
        retention: t(
            `${limit} removes all records up to ${until}`,
            `${limit} elimina los registros hasta el ${until}`,
        ),
        restore: t(
            `restore of a backup that ends at ${until}`,
            `restaura una copia que termina en el ${until}`,
        ),
        discard: t(
            `discard all records up to ${until}`,
            `descarta los registros hasta el ${until}`,
        ),
        lease: t('a lease is granted or revoked', 'se crea o se revoca una concesión'),
        expiry: t('a lease expires', 'caduca una concesión'),
    };
    return kinds[kind] ?? [kind, action, name].filter(Boolean).join(' ');
}

function describeRights({ admin, metrics, read = [], write = [] }: Token) {
    const keys = (right: string, prefixes: typeof read) =>
        prefixes.map((it) => `${right} ${typeof it === 'string' ? it : `base64:${it.base64}`}*`);
    const rights = [...keys('read', read), ...keys('write', write), metrics && 'metrics'];
    return admin ? 'admin' : rights.filter(Boolean).join(', ');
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
            <bdi>{preview(key, Infinity)}</bdi>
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
            <Message text={row.message} />
            <div>
                <strong>{describeOutcome(row)}</strong> {describeAction(row)}
            </div>
            {row.token && (
                <div class="data">{sanitize(describeRights(row.token), RIGHTS_CHARS_SHOWN)}</div>
            )}
            {row.keys?.map((pair) => (
                <div class="data">
                    <KeyLink pair={pair} />
                </div>
            ))}
        </>
    );
}

function More({ row: { more, other_keys: others } }: { row: Row }) {
    return (
        <>
            {more > 0 && <div class="hint">{t(`and ${more} more`, `y ${more} más`)}</div>}
            {others && (
                <div class="hint">
                    {t(
                        `other keys in this write: ${others}`,
                        `otras claves en esta escritura: ${others}`,
                    )}
                </div>
            )}
        </>
    );
}

/** How a put changes the content type, the lease or the TTL of its key. */
function describeMetadata({ op, prev, content_type: type, lease, ttl_ms, damaged }: Change) {
    if (op === 'delete') return '';
    const parts = [];
    if (prev && !prev.damaged && !damaged && prev.content_type !== type) {
        parts.push(`${t('type', 'tipo')}: ${prev.content_type ?? '–'} → ${type ?? '–'}`);
    }
    if (ttl_ms) parts.push(`TTL: ${ttl_ms / 1000} s`);
    else if (prev?.lease !== lease) parts.push(`lease: ${prev?.lease ?? '–'} → ${lease ?? '–'}`);
    return parts.join(', ');
}

function ChangeLine({ change }: { change: Change }) {
    const metadata = describeMetadata(change);
    return (
        <>
            <ValueLine change={change} />
            {metadata && <div class="hint">{metadata}</div>}
        </>
    );
}

function ValueLine({ change }: { change: Change }) {
    const head = (
        <>
            <span class="hint">{change.op}</span> <KeyLink pair={change} />
        </>
    );
    const fields = changedFields(change, CHARS_SHOWN);
    if (fields.length) {
        const more = fields.length - FIELDS_SHOWN;
        return (
            <div class="data">
                {head}: <bdi>{fields.slice(0, FIELDS_SHOWN).join('; ')}</bdi>
                {more > 0 && t(`; and ${more} more`, `; y ${more} más`)}
            </div>
        );
    }
    const [old, now] = excerpts(change.prev?.value ?? '', change.value ?? '', CHARS_SHOWN);
    const value = (item: Item, text?: string) => {
        if (item.damaged) return <em>{t('damaged on this node', 'dañado en este nodo')}</em>;
        return item.value_base64 === undefined ? <bdi>{text}</bdi> : describeBinary(item);
    };
    return (
        <div class="data">
            {head}
            {change.op === 'put' && <> = {value(change, now)}</>}
            {change.prev && (
                <span class="hint">
                    {' '}
                    ({t('was', 'antes')} {value(change.prev, old)})
                </span>
            )}
        </div>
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
    const [message, setMessage] = useState('');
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
        const receipt = await fetchJson<Write>({
            method: 'POST',
            path: `/v1/log/${index}/undo`,
            message,
        });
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
                <>
                    <ChangeLine change={change} />
                    <Diff change={change} />
                </>
            ))}
            {row && <More row={row} />}
            {Boolean(row?.changes?.length) && undoneAt === undefined && (
                <Form submit={() => action.run(undo)}>
                    <MessageField value={message} set={setMessage} />
                    <button>{t('Undo', 'Deshacer')}</button>
                </Form>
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
