// The editor of a key, or of a new key in a folder.

import { useEffect, useRef, useState } from 'preact/hooks';
import { Code, type EditorModule, useEditorModule } from '../components/code';
import { Field, Loading } from '../components/controls';
import { announceWrite } from '../components/dialog';
import type { Editor } from '../editor/main';
import { fromText, hasCrlf, startsWith, toText } from '../lib/bytes';
import { t } from '../lib/i18n';
import { replaceHash, toHash } from '../lib/location';
import { type Scope, useSession } from '../lib/session';
import type { Receipt } from '../lib/types';
import { DEBOUNCE_MS } from '../log/records';
import { Status, useCheck } from './check';
import { Conflict } from './conflict';
import { type Draft, drafts, hasSameContent, setDraft, toDraft, toItem, typeOf } from './drafts';
import { DiscardDialog, ReviewDialog } from './edit-dialogs';
import { syntaxOf, TEXT_TYPE, typeLabel, TYPES } from './formats';
import { ReadNotices, ScopeTitle } from './parts';
import { hasSameValue, useWatched } from './read';

function TypeSelect({
    value,
    own,
    set,
}: {
    value: string;
    own?: string;
    set: (type: string) => void;
}) {
    const usual = ['', ...Object.values(TYPES), TEXT_TYPE];
    return (
        <label class="field type">
            <span>{t('Type', 'Tipo')}</span>
            <select value={value} onChange={(event) => set(event.currentTarget.value)}>
                {[...new Set([...usual, own ?? '', value])].map((type) => (
                    <option value={type}>{usual.includes(type) ? typeLabel(type) : type}</option>
                ))}
            </select>
        </label>
    );
}

/** A draft, and how it relates to the key as that is now. While `isPaused`, it keeps its base. */
function useDraft(scope: Scope, initial: Draft, isPaused: boolean) {
    const session = useSession();
    const hash = toHash('#edit', scope);
    const [draft, setOwnDraft] = useState(drafts.get(hash) ?? initial);
    /** A new one replaces the text in the editor. */
    const [generation, setGeneration] = useState(0);
    const [reads, setReads] = useState(0);
    const name = scope.key ?? fromText(draft.name ?? '');
    const mayEdit = name.length > 0 && session.mayEdit(name);
    const watched = useWatched(
        mayEdit ? { key: name } : undefined,
        {},
        scope.key ? 0 : DEBOUNCE_MS,
        reads,
    );
    const page = watched.isCurrent && !watched.isStale ? watched.page : undefined;
    const current = page?.items[0];
    const { base } = draft;
    const isOutdated =
        page && (current?.modify_index !== base?.modify_index || !hasSameValue(current, base));

    const isPristine = (it: Draft) =>
        hasSameContent(it, { ...toDraft(it.base), name: initial.name });
    const update = (changed: Draft) => {
        setOwnDraft(changed);
        setDraft(hash, isPristine(changed) ? undefined : changed);
    };
    const rebase = (changed: Draft) => {
        update(changed);
        if (changed.text !== draft.text) setGeneration(generation + 1);
    };
    // Without a change of the user's, or of the value, there is nothing to resolve.
    useEffect(() => {
        if (!isOutdated || !current || !scope.key || isPaused) return;
        if (hasSameValue(current, base)) rebase({ ...draft, base: current });
        else if (isPristine(draft) || hasSameValue(current, toItem(draft, name)))
            rebase(toDraft(current));
    }, [isOutdated, page, isPaused]);

    return {
        draft,
        name,
        hash,
        mayEdit,
        watched,
        current,
        isOutdated,
        generation,
        update,
        rebase,
        isPristine: isPristine(draft),
        isKnown: Boolean(page),
        reread: () => setReads(reads + 1),
    };
}

interface FormProps {
    scope: Scope;
    initial: Draft;
    module: EditorModule;
}

function EditForm({ scope, initial, module }: FormProps) {
    const [dialog, setDialog] = useState<'review' | 'discard'>();
    const editing = useDraft(scope, initial, Boolean(dialog));
    const { draft, name, hash, mayEdit, watched } = editing;
    const { current, isOutdated, isPristine, generation, update, rebase } = editing;
    const { base } = draft;
    const type = typeOf(draft, name);
    const editor = useRef<Editor | null>(null);
    const { verdict, check } = useCheck(draft, name, module, editor);
    const box = useRef<HTMLDivElement>(null);
    useEffect(() => {
        const nameField = box.current?.querySelector('input');
        nameField?.setSelectionRange(name.length, name.length);
        (nameField ?? editor.current)?.focus();
    }, [generation]);

    const isNameChecked = Boolean(scope.key) || editing.isKnown;
    const canReview = mayEdit && isNameChecked && !isOutdated && !(base && isPristine);
    const review = () => {
        const mistake = check();
        if (mistake) editor.current?.focus(mistake);
        else if (canReview) setDialog('review');
    };
    const onKeyDown = (event: KeyboardEvent) => {
        if (!(event.ctrlKey || event.metaKey) || event.key !== 's') return;
        event.preventDefault();
        review();
    };
    const leave = (target: Scope) => {
        setDraft(hash, undefined);
        replaceHash(toHash('#keys', target));
    };
    const onSuccess = (receipt: Receipt, isOpen: boolean) => {
        const kept = drafts.get(hash);
        if (isOpen) leave({ key: name });
        else if (kept && hasSameContent(kept, draft)) setDraft(hash, undefined);
        announceWrite(receipt, () => t('Saved.', 'Guardada.'));
    };
    const close = () => {
        setDialog(undefined);
        editing.reread();
    };
    return (
        <>
            <ScopeTitle
                scope={scope}
                label={scope.key ? t('Edit', 'Editar') : t('New key', 'Clave nueva')}
            >
                <button onClick={() => (isPristine ? leave(scope) : setDialog('discard'))}>
                    {isPristine ? t('Cancel', 'Cancelar') : t('Discard…', 'Descartar…')}
                </button>
                <button class="primary" disabled={!canReview} onClick={review}>
                    {t('Review changes', 'Revisar los cambios')}
                </button>
            </ScopeTitle>
            <ReadNotices {...watched} />
            {name.length > 0 && !mayEdit && (
                <p class="notice warn">
                    {t(
                        'Your token may not write this key.',
                        'Tu token no puede escribir esta clave.',
                    )}
                </p>
            )}
            {isOutdated && !scope.key && (
                <p class="notice warn" role="alert">
                    <a href={toHash('#keys', { key: name })}>
                        {t('This key exists already.', 'Esta clave ya existe.')}
                    </a>{' '}
                    {t('Choose another name.', 'Elige otro nombre.')}
                </p>
            )}
            {isOutdated && scope.key && !dialog && (
                <Conflict {...{ name, draft, current, rebase, module }} />
            )}
            <div ref={box} class="box editing" onKeyDown={onKeyDown}>
                <div class="head row fields">
                    {scope.key ? (
                        <span class="hint grow">
                            {isPristine
                                ? t('No changes yet', 'Aún no hay cambios')
                                : t('Draft, kept in this tab', 'Borrador, solo en esta pestaña')}
                            {hasCrlf(draft.text) && ' · CRLF'}
                        </span>
                    ) : (
                        <Field
                            label={t('Key', 'Clave')}
                            value={draft.name!}
                            set={(name) => update({ ...draft, name })}
                        />
                    )}
                    <TypeSelect
                        value={type}
                        own={base?.content_type}
                        set={(type) => update({ ...draft, type })}
                    />
                </div>
                <Code
                    key={generation}
                    module={module}
                    text={draft.text}
                    syntax={draft.isHex ? undefined : syntaxOf(name, type)}
                    label={t('New value', 'Valor nuevo')}
                    onChange={(text) => update({ ...draft, text })}
                    prefersCrlf={hasCrlf(base?.value ?? '')}
                    editorRef={editor}
                />
                <Status verdict={verdict} isHex={draft.isHex} />
            </div>
            {dialog === 'review' && (
                <ReviewDialog
                    {...{ name, draft, onSuccess, close }}
                    onReason={(reason) => update({ ...draft, reason })}
                />
            )}
            {dialog === 'discard' && <DiscardDialog discard={() => leave(scope)} close={close} />}
        </>
    );
}

export function EditPage({ scope }: { scope: Scope }) {
    const session = useSession();
    const { module, placeholder } = useEditorModule();
    const kept = drafts.get(toHash('#edit', scope));
    const [initial, setInitial] = useState<Draft | undefined>(() => {
        if (scope.key) return kept;
        const prefix = session.mayEdit(scope.prefix)
            ? scope.prefix
            : session.editable.find((it) => startsWith(it, scope.prefix));
        return { ...toDraft(), name: toText(prefix ?? scope.prefix) ?? '' };
    });
    const { page, problem } = useWatched(initial ? undefined : scope);
    useEffect(() => page && setInitial((known) => known ?? toDraft(page.items[0])), [page]);
    if (module && initial) return <EditForm {...{ scope, initial, module }} />;
    return (
        <>
            <ScopeTitle scope={scope} label={t('Edit', 'Editar')} />
            <ReadNotices problem={problem} />
            {module ? !problem && <Loading /> : placeholder}
        </>
    );
}
