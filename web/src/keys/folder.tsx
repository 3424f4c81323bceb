// A folder: its keys and folders, now or in the past, and its last changes.

import { File, Folder, Pencil, Plus, Search } from 'lucide';
import type { ComponentChildren } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { Icon, Loading } from '../components/controls';
import { useLoad } from '../lib/api';
import { type Bytes, decodeKey, decodeValue, folderOf, fromBase64 } from '../lib/bytes';
import { fromText, preview, sanitize, startsWith, toText } from '../lib/bytes';
import { countKeys, formatShortDateTime, t } from '../lib/i18n';
import {
    currentParams,
    type Query,
    recordHash,
    replaceHash,
    textParam,
    toHash,
} from '../lib/location';
import { type Scope, useSession } from '../lib/session';
import type { Item, LogRecord, Page } from '../lib/types';
import { subject } from '../log/entry';
import { DEBOUNCE_MS, readRecord } from '../log/records';
import { drafts } from './drafts';
import { typeLabel } from './formats';
import { ReadNotices, ScopeTitle, Segment } from './parts';
import { useWatched } from './read';
import { Changes, PastBanner, TimeButton } from './time';

const ROWS_SHOWN = 100;
const PREVIEW_MAX_CHARS = 100;

function focusFirstRow(event: KeyboardEvent) {
    if (event.key !== 'Enter' && event.key !== 'ArrowDown') return;
    event.preventDefault();
    document.querySelector<HTMLElement>('.keys tbody a')?.focus();
}

function SearchField({ value, set }: { value: string; set: (text: string) => void }) {
    const input = useRef<HTMLInputElement>(null);
    useEffect(() => {
        const focus = (event: KeyboardEvent) => {
            if (event.key !== '/' || (event.target as Element).closest('input, dialog')) return;
            event.preventDefault();
            input.current?.focus();
        };
        addEventListener('keydown', focus);
        return () => removeEventListener('keydown', focus);
    }, []);
    return (
        <label class="search">
            <Icon of={Search} />
            <input
                ref={input}
                type="search"
                aria-label={t('Search names', 'Buscar nombres')}
                aria-keyshortcuts="/"
                placeholder={t('Search names', 'Buscar nombres')}
                spellcheck={false}
                autocapitalize="off"
                value={value}
                onInput={(event) => set(event.currentTarget.value)}
                onKeyDown={focusFirstRow}
            />
        </label>
    );
}

function Drafts() {
    if (!drafts.size) return null;
    return (
        <div class="notice info row">
            <Icon of={Pencil} />
            <strong>{t('Unsaved drafts:', 'Borradores sin guardar:')}</strong>
            {[...drafts].map(([hash, { name }]) => (
                <a class="data" href={hash}>
                    <Segment name={currentParams(hash).key ?? fromText(name ?? '')} />
                </a>
            ))}
        </div>
    );
}

interface RowProps {
    /** The name is shown without so many bytes. */
    skipped: number;
    at?: number;
}

function FolderRow({ prefix, keys, skipped, at }: RowProps & { prefix: Bytes; keys?: number }) {
    const isWhole = folderOf(prefix).length === prefix.length;
    return (
        <tr class="folder">
            <th scope="row">
                <a href={toHash('#keys', { prefix, at })}>
                    <Icon of={Folder} />
                    <Segment name={prefix.slice(skipped, isWhole ? -1 : undefined)} />
                    {!isWhole && '…'}
                </a>
            </th>
            <td class="hint">{keys !== undefined && countKeys(keys)}</td>
            <td class="desktop" />
            <td class="desktop" />
        </tr>
    );
}

function previewValue(item: Item) {
    if (item.value === undefined) return preview(decodeValue(item), PREVIEW_MAX_CHARS);
    const start = item.value.slice(0, 10 * PREVIEW_MAX_CHARS);
    return sanitize(start.replace(/\s*\n\s*/g, ' '), PREVIEW_MAX_CHARS);
}

/** It takes a request, so it waits until it is scrolled into view. */
function AuthorLink({ name, index }: { name: Bytes; index: number }) {
    const link = useRef<HTMLAnchorElement>(null);
    const [isInView, setInView] = useState(false);
    useEffect(() => {
        const observer = new IntersectionObserver((all) => setInView(all.at(-1)!.isIntersecting));
        observer.observe(link.current!);
        return () => observer.disconnect();
    }, []);
    const known = useRef<LogRecord>(undefined);
    const load = async (signal: AbortSignal) => {
        if (!isInView || known.current?.index === index) return;
        known.current = await readRecord(index, { key: name, summary: true }, signal);
    };
    useLoad(load, [index, isInView]);
    const record = known.current?.index === index ? known.current : undefined;
    return (
        <a ref={link} class="last" href={recordHash(index)} title={record && subject(record)}>
            {record ? (
                <>
                    <bdi>{record.author}</bdi> · {formatShortDateTime(record.time_ms)}
                </>
            ) : (
                `#${index}`
            )}
        </a>
    );
}

function KeyRow({ item, skipped, at }: RowProps & { item: Item }) {
    const key = decodeKey(item);
    const value = <bdi translate={false}>{previewValue(item)}</bdi>;
    return (
        <tr>
            <th scope="row">
                <a href={toHash('#keys', { key, at })}>
                    <Icon of={File} />
                    <Segment name={key.slice(skipped)} />
                </a>
            </th>
            <td>
                <span class={item.content_type ? 'tag' : 'hint'} title={item.content_type}>
                    {typeLabel(item.content_type)}
                </span>
            </td>
            <td class="data desktop">{value}</td>
            <td class="hint desktop">
                <AuthorLink name={key} index={item.modify_index} />
            </td>
        </tr>
    );
}

const Table = ({ children }: { children: ComponentChildren }) => (
    <table class="keys" aria-label={t('Keys', 'Claves')}>
        <thead>
            <tr>
                <th scope="col">{t('Name', 'Nombre')}</th>
                <th scope="col">{t('Type', 'Tipo')}</th>
                <th scope="col" class="desktop">
                    {t('Value', 'Valor')}
                </th>
                <th scope="col" class="desktop">
                    {t('Last change', 'Último cambio')}
                </th>
            </tr>
        </thead>
        <tbody>{children}</tbody>
    </table>
);

/** `query` is that of the URL. */
function List({ prefix, page, query }: { prefix: Bytes; page: Page; query: Query }) {
    const { items, folders = [], next_cursor: next } = page;
    const at = query.at === undefined ? undefined : (page.index ?? 0);
    const row = { skipped: folderOf(prefix).length, at };
    const total = folders.reduce((sum, it) => sum + it.count, items.length);
    if (total === 0 && !query.cursor) {
        if (query.search)
            return (
                <p class="empty">
                    {t('No name has this text.', 'Ningún nombre contiene este texto.')}
                </p>
            );
        if (at !== undefined)
            return <p class="empty">{t('There were no keys here.', 'Aquí no había claves.')}</p>;
        return (
            <p class="empty">
                {t(
                    'There are no keys here. To bring in files:',
                    'Aquí no hay claves. Para traer archivos:',
                )}{' '}
                <code>bitacora import DIRECTORY --prefix config/</code>
            </p>
        );
    }
    return (
        <>
            <Table>
                {folders.map((it) => (
                    <FolderRow
                        key={it.prefix ?? `\0${it.prefix_base64}`}
                        prefix={
                            it.prefix_base64 ? fromBase64(it.prefix_base64) : fromText(it.prefix!)
                        }
                        keys={it.count}
                        {...row}
                    />
                ))}
                {items.map((item) => (
                    <KeyRow key={item.key ?? `\0${item.key_base64}`} item={item} {...row} />
                ))}
            </Table>
            <div class="foot row">
                <span class="hint grow total">
                    {countKeys(total)}
                    {Boolean(next || query.cursor) && t(' on this page', ' en esta página')}
                </span>
                {query.cursor && (
                    <a class="button small" href={toHash('#keys', { ...query, cursor: undefined })}>
                        {t('First page', 'Primera página')}
                    </a>
                )}
                {next && (
                    <a class="button small" href={toHash('#keys', { ...query, at, cursor: next })}>
                        {t('Next page', 'Página siguiente')}
                    </a>
                )}
            </div>
        </>
    );
}

/** Instead of a page for which the token lacks the right: the prefixes for which it has it. */
export function AllowedPrefixes({
    scope,
    right,
}: {
    scope: Scope;
    right: 'readable' | 'editable';
}) {
    const prefixes = useSession()[right];
    const inside = prefixes.filter((it) => scope.prefix && startsWith(it, scope.prefix));
    const shown = inside.length ? inside : prefixes;
    const texts = {
        readable: t('Your token may read only:', 'Tu token solo puede leer:'),
        editable: t('Your token may change only:', 'Tu token solo puede cambiar:'),
    };
    return (
        <>
            <ScopeTitle scope={scope} />
            <Drafts />
            <p class="notice">
                {shown.length
                    ? texts[right]
                    : t('Your token does not allow this.', 'Tu token no permite esto.')}
            </p>
            {shown.length > 0 && (
                <div class="box">
                    <Table>
                        {shown.map((it) => (
                            <FolderRow
                                prefix={it}
                                skipped={inside.length && folderOf(scope.prefix!).length}
                            />
                        ))}
                    </Table>
                </div>
            )}
        </>
    );
}

interface FolderProps {
    prefix: Bytes;
    at?: Bytes;
    search?: Bytes;
    cursor?: Bytes;
}

export function FolderPage({ prefix, at, search, cursor }: FolderProps) {
    const session = useSession();

    const scope = { prefix };
    const list = { at, search, cursor, folders: !search, limit: ROWS_SHOWN };
    const { page, isCurrent, ...state } = useWatched(scope, list, search ? DEBOUNCE_MS : 0);
    const index = at && (page?.index ?? undefined);
    const setSearch = (text: string) => replaceHash(toHash('#keys', { prefix, at, search: text }));
    const mayCreate = !at && session.mayEditSome(scope) && toText(prefix) !== undefined;
    return (
        <>
            <ScopeTitle scope={scope} at={index ?? textParam(at)}>
                <SearchField value={textParam(search) ?? ''} set={setSearch} />
                <TimeButton scope={scope} />
                {mayCreate && (
                    <a class="button primary" href={toHash('#edit', { prefix })}>
                        <Icon of={Plus} /> {t('New key', 'Clave nueva')}
                    </a>
                )}
            </ScopeTitle>
            {at ? <PastBanner scope={scope} at={index} /> : <Drafts />}
            <ReadNotices {...state} />
            <div class="columns">
                <div class="box" aria-busy={!isCurrent}>
                    {page && (isCurrent || !state.problem) ? (
                        <List prefix={prefix} page={page} query={{ prefix, at, search, cursor }} />
                    ) : (
                        <Loading text={state.problem && '–'} />
                    )}
                </div>
                <Changes
                    scope={scope}
                    title={t('Recent changes', 'Últimos cambios')}
                    version={page?.index}
                    at={index}
                    actions={({ index }) => (
                        <a class="button small" href={toHash('#keys', { prefix, at: index - 1 })}>
                            {t('View before this', 'Ver antes de esto')}
                        </a>
                    )}
                />
            </div>
        </>
    );
}
