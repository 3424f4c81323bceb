// A key: its value now or in the past, who has set it, and its history.

import { Eraser, Pencil, Plus, Trash2 } from 'lucide';
import { useMemo, useState } from 'preact/hooks';
import { Code, type EditorModule, useEditorModule } from '../components/code';
import { Choice, Icon, Loading } from '../components/controls';
import { announceWrite, ConflictNotice, WriteDialog } from '../components/dialog';
import { KeyDiff } from '../components/diff';
import { useLoad } from '../lib/api';
import { type Bytes, decodeValue, formatKey, hasCrlf, toBase64, toHexLines } from '../lib/bytes';
import { count, language, plural, size, t } from '../lib/i18n';
import { textParam, toHash } from '../lib/location';
import { useSession } from '../lib/session';
import type { Item, LogRecord } from '../lib/types';
import { Byline } from '../log/entry';
import { useSummary } from '../log/records';
import { drafts } from './drafts';
import { EraseDialog } from './erase';
import { syntaxOf, typeLabel } from './formats';
import { describeExpiry, ReadNotices, ScopeTitle } from './parts';
import { readPage, toVersion, useWatched, type Version } from './read';
import { RollbackDialog } from './rollback';
import { Changes, PastBanner, TimeButton } from './time';
import { isStill, transaction } from './transaction';

/** Formatting a longer or deeply nested document would freeze the page. */
const FORMAT_MAX_CHARS = 50_000;
const DEPTH_MAX = 50;

type View = 'text' | 'formatted' | 'bytes';

/** Who has written this version, when and why. */
function LastChange({ name, index }: { name: Bytes; index: number }) {
    const { record, problem } = useSummary(index, name);
    const unknown =
        problem?.code === 'compacted'
            ? t(
                  `Set by #${index}, which the history no longer has.`,
                  `La escribió #${index}, que el historial ya no tiene.`,
              )
            : t(`Set by #${index}.`, `La escribió #${index}.`);
    return (
        <div class="card last-change">
            {record ? <Byline record={record} /> : <p class="hint">{unknown}</p>}
        </div>
    );
}

function describeVersion(version: Version) {
    const { value: text, expiry } = version;
    const lines = text?.replace(/\n$/, '').split('\n').length ?? 0;
    return [
        lines > 1 && plural(lines, 'line', 'línea'),
        size(decodeValue(version).length),
        text === undefined ? t('not UTF-8', 'no es UTF-8') : hasCrlf(text) && 'CRLF',
        `${t('version', 'versión')} ${count(version.version)}`,
        expiry.kind !== 'never' && describeExpiry(expiry),
    ];
}

function viewsOf({ value: text }: Item, module?: EditorModule): [View, string][] {
    if (text === undefined) return [['bytes', 'Bytes']];
    const isCompactJson =
        /^[[{][^\n]{2,}\n?$/.test(text) &&
        text.length <= FORMAT_MAX_CHARS &&
        module?.check(text, 'json') === undefined &&
        !isDeep(text);
    const formatted: [View, string] = ['formatted', t('Formatted', 'Con formato')];
    return [
        ['text', t('Text', 'Texto')],
        ...(isCompactJson ? [formatted] : []),
        ['bytes', 'Bytes'],
    ];
}

function isDeep(json: string) {
    let depth = 0;
    return [...json].some((char) => {
        if ('[{'.includes(char)) depth++;
        if (']}'.includes(char)) depth--;
        return depth > DEPTH_MAX;
    });
}

function Value({ name, version }: { name: Bytes; version: Version }) {
    const { module, placeholder } = useEditorModule();
    const [choice, setChoice] = useState<View>('text');
    const { modify_index: index, content_type: type, value } = version;

    const views = useMemo(() => viewsOf(version, module), [index, module, language]);
    const facts = useMemo(() => describeVersion(version), [index, language]);
    const view = views.some(([it]) => it === choice) ? choice : views[0]![0];
    const text = useMemo(() => {
        if (view === 'bytes') return toHexLines(decodeValue(version));
        return view === 'formatted' ? module?.formatJson(value!) : value;
    }, [index, view, module]);
    const syntax = syntaxOf(name, type);
    return (
        <div class="box value">
            <div class="head row">
                <span class="tag" title={type}>
                    {type ? typeLabel(type) : t('no type', 'sin tipo')}
                </span>
                <span class="hint grow">{facts.filter(Boolean).join(' · ')}</span>
                {views.length > 1 && (
                    <Choice
                        label={t('Show as', 'Mostrar como')}
                        options={views}
                        value={view}
                        set={setChoice}
                    />
                )}
            </div>
            {module ? (
                <Code
                    module={module}
                    text={text!}
                    syntax={{ text: syntax, formatted: 'json' as const, bytes: undefined }[view]}
                    label={t('Value', 'Valor')}
                />
            ) : (
                placeholder
            )}
        </div>
    );
}

function DeleteDialog({ name, close }: { name: Bytes; close: () => void }) {
    const [conflicts, setConflicts] = useState(0);
    // It must not follow the key: the user confirms the version that the dialog shows.
    const read = useLoad((signal) => readPage({ key: name }, signal), [conflicts]);
    const page = read.isCurrent ? read.value : undefined;
    const item = page?.items[0];
    const operation = { op: 'delete', key_base64: toBase64(name) };
    return (
        <WriteDialog
            title={`${t('Delete', 'Borrar')} ${formatKey(name, 80)}`}
            action={t('Delete', 'Borrar')}
            isDestructive
            request={item && transaction([isStill(name, item)], [operation])}
            close={close}
            onSuccess={(receipt) => announceWrite(receipt, () => t('Deleted.', 'Borrada.'))}
            onConflict={() => setConflicts(conflicts + 1)}
        >
            {conflicts > 0 && <ConflictNotice />}
            <ReadNotices problem={read.problem} />
            {item && <KeyDiff name={name} old={item} />}
            {!item && !read.problem && <Loading text={page && missing()} />}
        </WriteDialog>
    );
}

const missing = () => t('This key does not exist now.', 'Esta clave no existe ahora.');

export function KeyPage({ name, at }: { name: Bytes; at?: Bytes }) {
    const session = useSession();

    const scope = { key: name };
    const { page, ...state } = useWatched(scope, { at });
    const [dialog, setDialog] = useState<'delete' | 'erase' | { restore: number }>();
    // An erasure changes no key, so no watch reports it.
    const [erasures, setErasures] = useState(0);
    const close = () => setDialog(undefined);
    const item = page?.items[0];
    const index = at && (page?.index ?? undefined);
    const mayEdit = session.mayEdit(name);
    const editHash = toHash('#edit', scope);
    const editLabel = item ? t('Edit', 'Editar') : t('Create', 'Crear');

    const actions = ({ index, changes }: LogRecord, isNewest: boolean) => {
        // Of a delete, the version of interest is the one before it.
        const isDelete = changes?.[0]?.op === 'delete';
        const version = isDelete ? index - 1 : index;
        if (isNewest && !isDelete) return <span class="tag good">{t('current', 'actual')}</span>;
        if (!isNewest && isDelete) return null;
        if ((isDelete ? changes[0]?.prev : changes?.[0])?.erased) return null;
        return (
            <>
                <a class="button small" href={toHash('#keys', { key: name, at: version })}>
                    {t('View', 'Ver')}
                </a>
                <a class="button small" href={toHash('#compare', { key: name, from: version })}>
                    {t('Compare', 'Comparar')}
                </a>
                {mayEdit && (
                    <button class="small" onClick={() => setDialog({ restore: version })}>
                        {t('Restore…', 'Restaurar…')}
                    </button>
                )}
            </>
        );
    };
    return (
        <>
            <ScopeTitle scope={scope} at={index ?? textParam(at)}>
                {!mayEdit && <span class="tag">{t('read only', 'solo lectura')}</span>}
                <TimeButton scope={scope} />
                {session.isAdmin && !at && page && (
                    <button onClick={() => setDialog('erase')}>
                        <Icon of={Eraser} />{' '}
                        {t('Erase former values…', 'Eliminar valores anteriores…')}
                    </button>
                )}
                {mayEdit && !at && item && (
                    <button class="bad" onClick={() => setDialog('delete')}>
                        <Icon of={Trash2} /> {t('Delete…', 'Borrar…')}
                    </button>
                )}
                {mayEdit && !at && page && (
                    <a class="button primary" href={editHash}>
                        <Icon of={item ? Pencil : Plus} />
                        {drafts.has(editHash)
                            ? t('Continue the draft', 'Seguir con el borrador')
                            : editLabel}
                    </a>
                )}
            </ScopeTitle>
            {at && <PastBanner scope={scope} at={index} />}
            <ReadNotices {...state} />
            <div class="columns">
                <div class="stack">
                    {item && <LastChange name={name} index={item.modify_index} />}
                    {item && <Value name={name} version={toVersion(item, page)} />}
                    {page && !item && (
                        <p class="box empty">
                            {at
                                ? t(
                                      'This key did not exist then.',
                                      'Esta clave no existía entonces.',
                                  )
                                : missing()}
                        </p>
                    )}
                    {!page && !state.problem && <Loading />}
                </div>
                <Changes
                    key={erasures}
                    scope={scope}
                    title={t('History', 'Historial')}
                    version={page?.index}
                    at={index}
                    actions={actions}
                />
            </div>
            {dialog === 'delete' && <DeleteDialog name={name} close={close} />}
            {dialog === 'erase' && (
                <EraseDialog
                    name={name}
                    exists={Boolean(item)}
                    close={close}
                    onDone={() => setErasures(erasures + 1)}
                />
            )}
            {typeof dialog === 'object' && (
                <RollbackDialog scope={scope} to={dialog.restore} close={close} />
            )}
        </>
    );
}
