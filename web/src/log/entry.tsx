// A record in a few lines: its reason, its author, and what it has changed.

import type { ComponentChildren } from 'preact';
import { useMemo } from 'preact/hooks';
import { Avatar, KeyName, Time } from '../components/controls';
import { describeType } from '../components/diff';
import { commonEnds } from '../components/diff-rows';
import { changedFields } from '../components/json-fields';
import { type Bytes, decodeKey, decodeValue, formatKey, sanitize } from '../lib/bytes';
import { count, countKeys, formatList, language, plural, size, t } from '../lib/i18n';
import { recordHash, toHash } from '../lib/location';
import type { Scope } from '../lib/session';
import type { Change, Item, LogRecord, Token } from '../lib/types';

const KEYS_SHOWN = 3;
/** A line shows this many fields of a key, and this many characters of each value. */
const FIELDS_SHOWN = 3;
const CHARS_SHOWN = 60;
/** Characters before the first difference of two long values. */
const CONTEXT_CHARS = 16;
const RIGHTS_CHARS_SHOWN = 2000;

function describeWrite({ changes = [], omitted = 0, other_keys = 0 }: LogRecord) {
    const [first] = changes;
    const keys = changes.length + omitted + other_keys;
    if (!first) return t('Write', 'Escritura');
    if (keys > 1) return t(`Change ${countKeys(keys)}`, `Cambió ${countKeys(keys)}`);
    const name = formatKey(decodeKey(first), CHARS_SHOWN);
    if (first.op === 'delete') return t(`Delete ${name}`, `Borró ${name}`);
    return first.prev ? t(`Change ${name}`, `Cambió ${name}`) : t(`Create ${name}`, `Creó ${name}`);
}

function describeAction(record: LogRecord) {
    const { kind, node, term, voters = [], undoes, action, name, until, limit } = record;
    const names = formatList(voters);
    const kinds: Record<string, string> = {
        write: describeWrite(record),
        undo: t(`Undo of record ${undoes}`, `Deshace el registro ${undoes}`),
        leader: t(`${node} leads in term ${term}`, `${node} lidera en el término ${term}`),
        membership: t(`The voters are ${names}`, `Los votantes son ${names}`),
        upgrade: t('The nodes agree on a format', 'Los nodos acuerdan un formato'),
        retention:
            record.last_changes_from === undefined
                ? t(
                      `${limit} removes all records up to ${until}`,
                      `${limit} elimina los registros hasta el ${until}`,
                  )
                : t(
                      `${limit} leaves only the last changes of each key up to ${until}`,
                      `${limit} deja solo los últimos cambios de cada clave hasta el ${until}`,
                  ),
        erase: t('Erase the former values', 'Elimina los valores anteriores'),
        restore: t(
            `Restore of a backup that ends at ${until}`,
            `Restaura una copia que termina en el ${until}`,
        ),
        discard: t(
            `Discard all records up to ${until}`,
            `Descarta los registros hasta el ${until}`,
        ),
        lease: t('A lease is granted or revoked', 'Se crea o se revoca una concesión'),
        expiry: t('A lease expires', 'Caduca una concesión'),
    };
    if (kind === 'token') return `Token: ${action} ${name ?? ''}`;
    return kinds[kind] ?? kind;
}

export function describeRights({ admin, metrics, read = [], write = [] }: Token) {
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

/** The reason of a record, or else what it does. */
export const subject = (record: LogRecord) =>
    record.message ? sanitize(record.message, Infinity) : describeAction(record);

/** How a put changes the lease or the TTL of its key. */
export function describeExpiryChange({ op, prev, lease, ttl_ms }: Change) {
    if (op === 'delete') return '';
    if (ttl_ms) return `TTL: ${ttl_ms / 1000} s`;
    if (prev?.lease === lease) return '';
    if (!lease) return t('no longer expires', 'ya no caduca');
    return t(`expires with lease ${lease}`, `caduca con la concesión ${lease}`);
}

/** A line of a summary. A side is undefined if it has nothing. */
interface Excerpt {
    label?: string;
    old?: string;
    now?: string;
    remark?: string;
}

/** Short parts of two texts that include their first difference. */
function excerpt(old?: string, now?: string): Excerpt {
    const fits = Math.max(old?.length ?? 0, now?.length ?? 0) <= CHARS_SHOWN;
    const skipped = fits ? 0 : Math.max(commonEnds(old ?? '', now ?? '').start - CONTEXT_CHARS, 0);
    const cut = (text?: string) =>
        text && (skipped ? '…' : '') + sanitize(text.slice(skipped), CHARS_SHOWN);
    return { old: cut(old), now: cut(now) };
}

/** The first line that differs. */
function summarizeLines(old: string, now: string): Excerpt {
    const toLines = (text: string) => text.replace(/\r?\n$/, '').split(/\r?\n/);
    const before = toLines(old);
    const after = toLines(now);
    let first = 0;
    while (first < before.length && before[first] === after[first]) first++;
    while (Math.min(before.length, after.length) > first && before.at(-1) === after.at(-1)) {
        before.pop();
        after.pop();
    }
    const lines = Math.max(before.length, after.length) - first;
    if (lines === 0) return { remark: t('only line ends', 'solo finales de línea') };
    const sides = [before[first], after[first]];
    // The indentation, and a name like that in `pool: 10`, unless they are what has changed.
    const [start, other = start] = sides.map((it) => it && /^\s*([\w.-]+\s*[:=]\s*)?/.exec(it)![0]);
    const common = start === other && sides.every(Boolean) ? start! : '';
    return {
        label: sanitize(common.replace(/[\s:=]/g, ''), CHARS_SHOWN),
        ...excerpt(sides[0]?.slice(common.length), sides[1]?.slice(common.length)),
        remark: lines > 1 ? t('and more', 'y más') : undefined,
    };
}

/** A value that is not compared with another one. */
function describeValue(item: Item) {
    if (item.damaged) return t('(damaged on this node)', '(dañado en este nodo)');
    if (item.erased) return t('(erased)', '(eliminado)');
    const bytes = size(item.value_bytes ?? decodeValue(item).length);
    if (item.value === undefined) return t(`(${bytes}, not text)`, `(${bytes}, no es texto)`);
    const lines = item.value.trimEnd().split('\n').length;
    if (lines === 1) return sanitize(item.value.replace(/\r?\n$/, ''), CHARS_SHOWN);
    return `(${item.value_bytes ? bytes : plural(lines, 'line', 'línea')})`;
}

function summarize(change: Change): Excerpt[] {
    const { op, prev, value } = change;
    if (op === 'delete')
        return [{ old: prev && describeValue(prev), remark: t('deleted', 'borrada') }];
    if (!prev) return [{ now: describeValue(change), remark: t('created', 'creada') }];
    if (prev.value === undefined || value === undefined) {
        return [{ old: describeValue(prev), now: describeValue(change) }];
    }
    if (prev.value_bytes || change.value_bytes) return [{ remark: t('changed', 'cambiada') }];
    if (prev.value === value) return [{ remark: t('the same value', 'el mismo valor') }];
    const fields = changedFields(prev.value, value);
    if (!fields.length) return [summarizeLines(prev.value, value)];
    const more = fields.length - FIELDS_SHOWN;
    const shown = fields.slice(0, FIELDS_SHOWN).map(({ path, old, now }) => ({
        label: sanitize(path, CHARS_SHOWN),
        ...excerpt(old, now),
    }));
    return more > 0 ? [...shown, { remark: andMore(more) }] : shown;
}

const andMore = (more: number) => t(`and ${count(more)} more`, `y ${count(more)} más`);

function ExcerptText({ label, old, now, remark }: Excerpt) {
    return (
        <>
            {' '}
            {label && <bdi>{label}:</bdi>}{' '}
            {old !== undefined && (
                <del>
                    <bdi>{old || '""'}</bdi>
                </del>
            )}
            {old !== undefined && now !== undefined && ' → '}
            {now !== undefined && (
                <ins>
                    <bdi>{now || '""'}</bdi>
                </ins>
            )}{' '}
            {remark && <span class="hint">{remark}</span>}
        </>
    );
}

/** The name is relative to the scope, and the page of one key needs none. */
function KeyLink({ name, scope }: { name: Bytes; scope?: Scope }) {
    if (scope?.key) return null;
    const relative = name.slice(scope?.prefix.length ?? 0);
    return (
        <a href={toHash('#keys', { key: name })}>
            <KeyName name={relative.length ? relative : name} />
        </a>
    );
}

function ChangeLine({ change, scope }: { change: Change; scope?: Scope }) {
    const type = change.op === 'put' && change.prev ? describeType(change.prev, change) : '';
    const metadata = [type, describeExpiryChange(change)].filter(Boolean).join(', ');
    const excerpts = useMemo(() => summarize(change), [change, language]);
    return (
        <div class="data change" translate={false}>
            <KeyLink name={decodeKey(change)} scope={scope} />
            {excerpts.map(ExcerptText)}
            {metadata && <span class="hint"> {metadata}</span>}
        </div>
    );
}

/** What a record has besides its changes. */
export function Details({ record }: { record: LogRecord }) {
    const outcome = describeOutcome(record);
    return (
        <>
            {outcome && (
                <div>
                    <span class={record.outcome === 'rejected' ? 'tag bad' : 'tag'}>{outcome}</span>
                </div>
            )}
            {record.message && record.kind !== 'write' && <div>{describeAction(record)}</div>}
            {record.makers && (
                <div class="hint">
                    {t('Token made by', 'Token creado por')} <bdi>{record.makers.join(' → ')}</bdi>
                </div>
            )}
            {record.partial && (
                <div class="hint">
                    {t(
                        'Its other changes are no longer kept.',
                        'Sus otros cambios ya no se conservan.',
                    )}
                </div>
            )}
            {record.token && (
                <div class="data">
                    {t('rights', 'permisos')}:{' '}
                    {sanitize(describeRights(record.token), RIGHTS_CHARS_SHOWN)}
                </div>
            )}
            {record.keys?.map((pair) => (
                <div class="data">
                    <KeyLink name={decodeKey(pair)} />
                </div>
            ))}
        </>
    );
}

/** Counts the keys of a record that are not shown. */
export function More({ record, shown }: { record: LogRecord; shown: number }) {
    const more = Math.max((record.changes?.length ?? 0) - shown, 0) + (record.omitted ?? 0);
    const others = record.other_keys ?? 0;
    const parts = [
        more > 0 && andMore(more),
        others > 0 &&
            plural(others, 'other key', 'clave') + t(' in this write', ' más en esta escritura'),
    ];
    return more + others > 0 ? <div class="hint">{parts.filter(Boolean).join(', ')}</div> : null;
}

/** Who, why and when, in one line. */
export const Byline = ({ record }: { record: LogRecord }) => (
    <div class="byline">
        <Avatar name={record.author} />
        <strong>
            <bdi>{record.author}</bdi>
        </strong>
        <span class={record.message ? 'grow' : 'grow derived'}>
            <bdi>{subject(record)}</bdi>
        </span>
        <span class="hint">
            <Time unixMs={record.time_ms} /> ·{' '}
            <a href={recordHash(record.index)}>#{record.index}</a>
        </span>
    </div>
);

interface EntryProps {
    record: LogRecord;
    scope?: Scope;
    isCurrent?: boolean;
    /** Its actions. */
    children?: ComponentChildren;
}

export const Entry = ({ record, scope, isCurrent, children }: EntryProps) => (
    <li aria-current={isCurrent || undefined}>
        <Avatar name={record.author} />
        <div class="entry">
            <a
                class={record.message ? 'subject' : 'subject derived'}
                href={recordHash(record.index)}
            >
                <bdi>{subject(record)}</bdi>
            </a>
            <div class="hint">
                <bdi>{record.author}</bdi> · <Time unixMs={record.time_ms} /> ·{' '}
                <a href={recordHash(record.index)}>#{record.index}</a>
            </div>
            <Details record={record} />
            {record.changes?.slice(0, KEYS_SHOWN).map((change) => (
                <ChangeLine change={change} scope={scope} />
            ))}
            <More record={record} shown={KEYS_SHOWN} />
            {children && <div class="row">{children}</div>}
        </div>
    </li>
);
