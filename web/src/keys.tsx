// Keys: the folders and keys of a prefix, and beside them one key with its value and its history.

import { useEffect, useRef, useState } from 'preact/hooks';
import type { Change, History, Item, LogRecord, Page, Token, Write } from './types';
import { fetchJson, lines, send, token, useAction, usePolling, withTimeout } from './api';
import { preview, type Bytes, percentEncode, fromHex, fromText, decodeKey } from './bytes';
import { fromBase64, toBase64, toHex, toText, decodeValue, sanitize } from './bytes';
import { Choice, Field, Form, ErrorNotice, Message, MessageField } from './components';
import { changedFields } from './diff';
import { formatDateTime, count, size, t } from './i18n';
import { currentParams, toHash } from './location';

const KEYS_SHOWN = 50;
const PREVIEW_MAX_CHARS = 80;
const SLASH = 0x2f;
const CHANGES_SHOWN = 8;
const VALUE_MAX_CHARS = 4000;
/** The minimum interval between reloads, regardless of the write rate. */
const POLL_INTERVAL_MS = 1000;
/** Data this stale triggers a warning. */
const STALE_MS = 2000;

/**
 * Reads a list from this node's own state, which needs no leader, and again whenever a watch
 * reports a change. `more` reads what belongs to it.
 */
function useWatched<T>(list: string, watch: string, more?: [string, (it: T) => void]) {
    const [found, setFound] = useState<{ list: string; page: Page; isStale: boolean }>();
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        const response = await send(
            { path: `/v1/kv?${list}&consistency=stale` },
            withTimeout(signal),
        );
        const page: Page = await response.json();
        more?.[1](await fetchJson<T>({ path: more[0] }, withTimeout(signal)));
        const isStale =
            Number(response.headers.get('Bitacora-Staleness-Ms') ?? Infinity) > STALE_MS;
        setFound({ list, page, isStale });
        onSuccess();
        if (isStale) return;
        const path = `/v1/watch?${watch}&from=${(page.index ?? 0) + 1}&max_staleness=${STALE_MS}ms`;
        for await (const { line } of lines<{ changes?: unknown }>(path, signal))
            if (line.changes) return;
    };
    const problem = usePolling(poll, POLL_INTERVAL_MS, [list, more?.[0]]);
    const notices = (
        <>
            <ErrorNotice problem={problem} />
            {found?.isStale && !problem && (
                <p class="notice warn" role="status">
                    {t(
                        'This may be stale: the node has lost contact with the majority.',
                        'Esto puede ser antiguo: el nodo ha perdido el contacto con la mayoría.',
                    )}
                </p>
            )}
        </>
    );
    return { page: found?.list === list ? found.page : undefined, notices };
}

interface Props {
    show: (receipt: Write) => void;
}

export function Keys({ show }: Props) {
    const [prefix, setPrefix] = useState<Bytes>(new Uint8Array());
    const [isNew, setNew] = useState(false);
    const open = isNew ? 'new' : currentParams().key;
    const setOpen = (key?: Bytes | 'new') => {
        setNew(key === 'new');
        if (key !== 'new') location.hash = toHash('#keys', { key });
    };
    const close = () => setOpen(undefined);
    const readable = useReadablePrefixes();
    const mayList = readable?.some((it) => it.every((byte, at) => prefix[at] === byte));
    return (
        <div class={open ? 'panes has-detail' : 'panes'}>
            <div class="pane browser">
                <div class="row">
                    <Field
                        label={t('Key prefix', 'Claves que empiezan por')}
                        value={toText(prefix) ?? ''}
                        set={(text) => setPrefix(fromText(text))}
                    />
                    <button class="main" onClick={() => setOpen('new')}>
                        {t('New key', 'Clave nueva')}
                    </button>
                </div>
                <Breadcrumbs prefix={prefix} browse={setPrefix} />
                {mayList && (
                    <List
                        key={percentEncode(prefix)}
                        prefix={prefix}
                        browse={setPrefix}
                        open={setOpen}
                    />
                )}
                {readable && !mayList && (
                    <ReadablePrefixes prefixes={readable} browse={setPrefix} />
                )}
            </div>
            {open && (
                <div class="pane detail">
                    <button class="plain" onClick={close}>
                        ← {t('Close', 'Cerrar')}
                    </button>
                    {open === 'new' ? (
                        <NewKey prefix={toText(prefix) ?? ''} show={show} open={setOpen} />
                    ) : (
                        <Key key={percentEncode(open)} name={open} show={show} />
                    )}
                </div>
            )}
        </div>
    );
}

/** The prefixes that the token may read. Undefined until they are known. */
function useReadablePrefixes() {
    const all = [new Uint8Array()];
    const [prefixes, setPrefixes] = useState<Bytes[] | undefined>(token ? undefined : all);
    useEffect(() => {
        const decode = ({ admin, read = [] }: Token) =>
            admin
                ? all
                : read.map((it) => (typeof it === 'string' ? fromText(it) : fromBase64(it.base64)));
        // After an error, the list reports its own.
        if (token)
            fetchJson<Token>({ path: '/v1/token' })
                .then(decode, () => all)
                .then(setPrefixes);
    }, [token]);
    return prefixes;
}

function ReadablePrefixes({
    prefixes,
    browse,
}: {
    prefixes: Bytes[];
    browse: (prefix: Bytes) => void;
}) {
    return (
        <div class="row">
            <span class="hint">
                {prefixes.length
                    ? t('This token may read:', 'Este token puede leer:')
                    : t('This token may read no keys.', 'Este token no puede leer claves.')}
            </span>
            {prefixes.map((prefix) => (
                <button class="data" onClick={() => browse(prefix)}>
                    <bdi>{preview(prefix, 120)}</bdi>
                </button>
            ))}
        </div>
    );
}

interface BrowserProps {
    prefix: Bytes;
    browse: (prefix: Bytes) => void;
}

function Breadcrumbs({ prefix, browse }: BrowserProps) {
    const ends = [...prefix].flatMap((byte, at) => (byte === SLASH ? at + 1 : []));
    return (
        <div class="breadcrumbs" role="group" aria-label={t('Folders', 'Carpetas')}>
            <button class="plain" onClick={() => browse(new Uint8Array())}>
                {t('All keys', 'Todas las claves')}
            </button>
            {ends.map((end, at) => (
                <button class="plain data" onClick={() => browse(prefix.slice(0, end))}>
                    <bdi>{preview(prefix.slice(ends[at - 1] ?? 0, end), 40)}</bdi>
                </button>
            ))}
        </div>
    );
}

const countKeys = (keys: number) =>
    keys === 1 ? t('1 key', '1 clave') : t(`${count(keys)} keys`, `${count(keys)} claves`);

function List({ prefix, browse, open }: BrowserProps & { open: (key: Bytes) => void }) {
    const [cursors, setCursors] = useState<string[]>([]);
    const keys = `prefix=${percentEncode(prefix)}`;
    const cursor = cursors.length ? `&cursor=${percentEncode(fromText(cursors.at(-1)!))}` : '';
    const { page, notices } = useWatched(`${keys}&folders=true&limit=${KEYS_SHOWN}${cursor}`, keys);
    if (!page) return notices;
    const { items, folders = [], next_cursor: next } = page;
    const total = folders.reduce((sum, it) => sum + it.count, items.length);
    const nameButton = (name: Bytes, select: (name: Bytes) => void) => (
        <th scope="row">
            <button class="plain data" onClick={() => select(name)}>
                <bdi>{preview(name.slice(prefix.lastIndexOf(SLASH) + 1), 120) || '(/)'}</bdi>
            </button>
        </th>
    );
    return (
        <>
            {notices}
            {total === 0 ? (
                <p class="empty">
                    {prefix.length
                        ? t('No key has this prefix.', 'Ninguna clave empieza así.')
                        : t('There are no keys yet.', 'Aún no hay claves.')}
                </p>
            ) : (
                <table class="keys" aria-label={t('Keys', 'Claves')}>
                    <thead>
                        <tr>
                            <th scope="col">{t('Name', 'Nombre')}</th>
                            <th scope="col">{t('Value', 'Valor')}</th>
                            <th scope="col">{t('Index', 'Índice')}</th>
                        </tr>
                    </thead>
                    <tbody>
                        {folders.map((it) => (
                            <tr key={it.prefix ?? `\0${it.prefix_base64}`} class="folder">
                                {nameButton(
                                    it.prefix === undefined
                                        ? fromBase64(it.prefix_base64!)
                                        : fromText(it.prefix),
                                    browse,
                                )}
                                <td class="hint" colSpan={2}>
                                    {countKeys(it.count)}
                                </td>
                            </tr>
                        ))}
                        {items.map((item) => (
                            <tr key={item.key ?? `\0${item.key_base64}`}>
                                {nameButton(decodeKey(item), open)}
                                <td class="data">
                                    <bdi>{preview(decodeValue(item), PREVIEW_MAX_CHARS)}</bdi>
                                </td>
                                <td class="hint">{item.modify_index}</td>
                            </tr>
                        ))}
                    </tbody>
                </table>
            )}
            <div class="heading">
                {cursors.length > 0 && (
                    <button onClick={() => setCursors(cursors.slice(0, -1))}>
                        {t('Previous', 'Anteriores')}
                    </button>
                )}
                {next && (
                    <button onClick={() => setCursors([...cursors, next])}>
                        {t('Next', 'Siguientes')}
                    </button>
                )}
                <span class="hint total">
                    {countKeys(total)}
                    {(next || cursors.length > 0) && t(' on this page', ' en esta página')}
                </span>
            </div>
        </>
    );
}

function NewKey({ prefix, show, open }: Props & { prefix: string; open: (key: Bytes) => void }) {
    const [key, setKey] = useState(prefix);
    const [value, setValue] = useState('');
    const [message, setMessage] = useState('');
    const [exists, setExists] = useState(false);
    const action = useAction();
    const create = async () => {
        const body = JSON.stringify({ if: [{ key, exists: false }], then: [{ key, value }] });
        const request = { method: 'POST', path: '/v1/txn', body, message } as const;
        const receipt = await fetchJson<Write & { succeeded: boolean }>(request);
        setExists(!receipt.succeeded);
        if (!receipt.succeeded) return;
        show(receipt);
        open(fromText(key));
    };
    return (
        <>
            <h3>{t('New key', 'Clave nueva')}</h3>
            <Form submit={() => action.run(create)}>
                <Field label={t('Key', 'Clave')} required value={key} set={setKey} />
                <Field label={t('Value', 'Valor')} rows={6} value={value} set={setValue} />
                <MessageField value={message} set={setMessage} />
                <button class="main">{t('Create', 'Crear')}</button>
            </Form>
            <ErrorNotice problem={action.problem} isWrite />
            {exists && (
                <p class="notice bad" role="alert">
                    {t(
                        'Nothing was changed: this key exists already.',
                        'No se ha cambiado nada: esta clave ya existe.',
                    )}
                </p>
            )}
        </>
    );
}

type View = 'text' | 'json' | 'bytes';

/** Indents JSON. A parser would change its large numbers. */
function indentJson(json: string) {
    let depth = 0;
    return json.replace(/"(?:[^"\\]|\\.)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
        const line = () => `\n${'  '.repeat(Math.min(depth, 20))}`;
        if (token === '{' || token === '[') return (depth++, token + line());
        if (token === '}' || token === ']') return (depth--, line() + token);
        return { ',': `,${line()}`, ':': ': ' }[token] ?? token.trim();
    });
}

function isJson(text?: string): text is string {
    try {
        return JSON.parse(text ?? '') !== undefined;
    } catch {
        return false;
    }
}

function Value({ item, view }: { item: Item; view: View }) {
    const [bytes, text] = [decodeValue(item), item.value];
    if (view === 'json' && !isJson(text)) {
        return <p class="empty">{t('The value is not JSON.', 'El valor no es JSON.')}</p>;
    }
    const start = text?.slice(0, VALUE_MAX_CHARS + 1);
    const asText = view === 'json' ? indentJson(start!) : start;
    const all =
        view === 'bytes' || asText === undefined ? toHex(bytes.slice(0, VALUE_MAX_CHARS)) : asText;
    const isTruncated = all.length > VALUE_MAX_CHARS;
    return (
        <>
            <pre
                class="value"
                dir="auto"
                translate={false}
                tabIndex={0}
                role="region"
                aria-label={t('Value', 'Valor')}
            >
                {sanitize(all, VALUE_MAX_CHARS)}
            </pre>
            <p class="hint">
                {size(bytes.length)}
                {isTruncated &&
                    t(', of which this is the beginning', ', de los que se ve el principio')}
                {text === undefined && t('; not UTF-8', '; no es UTF-8')}
                {`; ${t('version', 'versión')} ${count(item.version)}`}
                {item.lease && t('; expires with a lease', '; termina con una concesión')}
            </p>
        </>
    );
}

function describePut(change: Change) {
    const fields = changedFields(change, PREVIEW_MAX_CHARS).join('; ');
    return fields
        ? sanitize(fields, 2 * PREVIEW_MAX_CHARS)
        : preview(decodeValue(change), PREVIEW_MAX_CHARS);
}

/** The messages of these changes of a key, by index. Only the log has them. */
function useMessages(key: string, changes: Change[] = []) {
    const [messages, setMessages] = useState<Record<number, string | undefined>>({});
    const bounds = changes.length
        ? `since=${changes.at(-1)!.index}&until=${changes[0]!.index}`
        : '';
    useEffect(() => {
        if (!bounds) return;
        const path = `/v1/log?key=${key}&${bounds}&outcome=applied&summary=true`;
        const read = async () => {
            const text = await (await send({ path })).text();
            const records: LogRecord[] = text
                .split('\n')
                .filter(Boolean)
                .map((it) => JSON.parse(it));
            const found = Object.fromEntries(records.map((it) => [it.index, it.message]));
            setMessages((known) => ({ ...known, ...found }));
        };
        // The history shows its own errors.
        read().catch(() => {});
    }, [key, bounds]);
    return messages;
}

function Key({ name, show }: Props & { name: Bytes }) {
    const [history, setHistory] = useState<History>();
    const [before, setBefore] = useState<number>();
    const [view, setView] = useState<View>('text');
    const [draft, setDraft] = useState<{ base: Item; text: string; isHex: boolean }>();
    const [refusal, setRefusal] = useState<'changed' | 'hex'>();
    const [ownIndex, setOwnIndex] = useState<number>();
    const [message, setMessage] = useState('');
    const [restored, setRestored] = useState<Item>();
    const action = useAction();
    const heading = useRef<HTMLHeadingElement>(null);
    useEffect(() => heading.current?.focus(), []);
    const key = percentEncode(name);
    const older = before === undefined ? '' : `&before=${before}`;
    const changes = `/v1/history/${key}?limit=${CHANGES_SHOWN}&consistency=stale${older}`;
    // A browser treats these two keys as dot segments, so it cannot request their history.
    const more = /^\.\.?$/.test(key)
        ? undefined
        : ([changes, setHistory] as [string, typeof setHistory]);
    const { page, notices } = useWatched<History>(`start=${key}&end=${key}%00`, `key=${key}`, more);
    const item = page?.items[0];
    const messages = useMessages(key, history?.changes);

    /** Applies one op, unless another client has changed the key since the UI showed `seen`. */
    const change = (seen: Item | undefined, operation: object) =>
        action.run(async () => {
            const key_base64 = toBase64(name);
            const body = JSON.stringify({
                if: [{ key_base64, modify_index: seen?.modify_index ?? 0 }],
                then: [{ key_base64, ...operation }],
            });
            const receipt = await fetchJson<Write & { succeeded: boolean }>({
                method: 'POST',
                path: '/v1/txn',
                body,
                message,
            });
            setRefusal(receipt.succeeded ? undefined : 'changed');
            if (!receipt.succeeded) return;
            setDraft(undefined);
            setMessage('');
            setBefore(undefined);
            setOwnIndex(receipt.index);
            show(receipt);
        });
    const restore = (old?: Item) => {
        if (!old) return change(item, { op: 'delete' });
        const value = {
            value_base64: toBase64(decodeValue(old)),
            content_type: old.content_type,
            exact: true,
        };
        setRestored(old);
        // A key that exists keeps its lease, and a deleted one gets its old lease back.
        return change(item, item ? { op: 'update', ...value } : { ...value, lease: old.lease });
    };
    const edit = (base: Item) => {
        // A text field would change carriage returns.
        const text = view === 'bytes' ? undefined : toText(decodeValue(base));
        const isHex = text === undefined || text.includes('\r');
        setDraft({ base, isHex, text: isHex ? toHex(decodeValue(base)) : text });
    };
    const save = ({ base, text, isHex }: NonNullable<typeof draft>) => {
        const bytes = isHex ? fromHex(text) : fromText(text);
        if (!bytes) return setRefusal('hex');
        change(base, {
            op: 'update',
            value_base64: toBase64(bytes),
            content_type: base.content_type,
        });
    };

    const views: [View, string][] = [
        ['text', t('Text', 'Texto')],
        ['json', 'JSON'],
        ['bytes', 'Bytes'],
    ];
    /** Only the UI's own change can be undone: another one may just have appeared in its place. */
    const revertButton = (it: Change) => {
        const isCurrent =
            it.op === 'put' ? it.index === item?.modify_index : !item && it === history?.changes[0];
        if (isCurrent && it.index === ownIndex) {
            return <button onClick={() => restore(it.prev)}>{t('Undo', 'Deshacer')}</button>;
        }
        if (isCurrent || it.op !== 'put') return null;
        return <button onClick={() => restore(it)}>{t('Restore', 'Restaurar')}</button>;
    };
    return (
        <>
            <h3 class="data" ref={heading} tabIndex={-1}>
                <bdi>{preview(name, 300)}</bdi>
            </h3>
            {notices}
            {page && !item && (
                <p class="empty">
                    {t('This key does not exist now.', 'Esta clave no existe ahora.')}
                </p>
            )}
            {draft ? (
                <Form submit={() => save(draft)}>
                    <Field
                        label={
                            draft.isHex
                                ? t('New bytes, in hexadecimal', 'Bytes nuevos, en hexadecimal')
                                : t('New value', 'Valor nuevo')
                        }
                        rows={6}
                        value={draft.text}
                        set={(text) => setDraft({ ...draft, text })}
                    />
                    <MessageField value={message} set={setMessage} />
                    <button class="main">{t('Save', 'Guardar')}</button>
                    <button
                        type="button"
                        onClick={() => (setDraft(undefined), setRefusal(undefined))}
                    >
                        {t('Cancel', 'Cancelar')}
                    </button>
                </Form>
            ) : (
                item && (
                    <>
                        <Choice
                            label={t('Show as', 'Mostrar como')}
                            options={views}
                            value={view}
                            set={setView}
                        />
                        <Value item={item} view={view} />
                        <div class="row">
                            <MessageField value={message} set={setMessage} />
                            <button onClick={() => edit(item)}>{t('Edit', 'Editar')}</button>
                            <button onClick={() => restore(undefined)}>
                                {t('Delete', 'Borrar')}
                            </button>
                        </div>
                    </>
                )
            )}
            <ErrorNotice problem={action.problem} isWrite />
            {action.problem?.code === 'lease_not_found' && restored && (
                <button onClick={() => restore({ ...restored, lease: undefined })}>
                    {t(
                        'Restore it without a lease, permanently',
                        'Restaurarla sin concesión, para siempre',
                    )}
                </button>
            )}
            {refusal && (
                <p class="notice bad" role="alert">
                    {refusal === 'hex'
                        ? t(
                              'Write each byte as two digits from 0 to f.',
                              'Escribe cada byte con dos cifras de 0 a f.',
                          )
                        : t(
                              'Nothing was changed: another client was faster. Review its change and retry.',
                              'No se ha cambiado nada: otro cliente fue más rápido. Mira su cambio y empieza de nuevo.',
                          )}
                </p>
            )}
            <h4>{t('History', 'Historial')}</h4>
            {history?.changes.length === 0 && (
                <p class="empty">
                    {t(
                        'The node retains no change of this key.',
                        'El nodo no recuerda cambios de esta clave.',
                    )}
                </p>
            )}
            <ol class="rows" aria-label={t('History', 'Historial')}>
                {history?.changes.map((it) => (
                    <li key={it.index}>
                        <div>
                            <div class="hint">
                                <a href={`#log?record=${it.index}`}>
                                    {t('index', 'índice')} {it.index}
                                </a>{' '}
                                · {formatDateTime(it.time_ms)} ·{' '}
                                <bdi>{sanitize(it.author, 20)}</bdi>
                            </div>
                            <Message text={messages[it.index]} />
                            {it.op === 'put' ? (
                                <bdi class="data">{describePut(it)}</bdi>
                            ) : (
                                <em>{t('deleted', 'borrada')}</em>
                            )}
                        </div>
                        {revertButton(it)}
                    </li>
                ))}
            </ol>
            <div class="row">
                {before !== undefined && (
                    <button onClick={() => setBefore(undefined)}>
                        {t('Newest', 'Más recientes')}
                    </button>
                )}
                {history?.next_before != null && (
                    <button onClick={() => setBefore(history.next_before!)}>
                        {t('Older', 'Más antiguos')}
                    </button>
                )}
            </div>
        </>
    );
}
