// What another client has written since a draft was begun.

import type { EditorModule } from '../components/code';
import { KeyDiff } from '../components/diff';
import { useLoad } from '../lib/api';
import type { Bytes } from '../lib/bytes';
import { t } from '../lib/i18n';
import type { Item } from '../lib/types';
import { Byline } from '../log/entry';
import { readChanges } from '../log/records';
import type { Draft } from './drafts';

/** A merge takes quadratic time. */
const MERGE_MAX_LINES = 3000;
const AUTHORS_SHOWN = 3;

interface Props {
    name: Bytes;
    draft: Draft;
    module: EditorModule;
    /** Undefined if the key has been deleted. */
    current?: Item;
    /** Continues with a draft whose base is `current`. */
    rebase: (draft: Draft) => void;
}

export function Conflict({ name, draft, current, rebase, module }: Props) {
    const { base } = draft;
    const load = (signal: AbortSignal) => readChanges({ key: name }, AUTHORS_SHOWN, signal);
    const { value } = useLoad(load, [current?.modify_index]);
    const records = value?.records.filter((it) => it.index > (base?.modify_index ?? 0)) ?? [];
    const texts = [base?.value, draft.text, current?.value];
    const canMerge =
        !draft.isHex &&
        texts.every((it) => it !== undefined && it.split('\n').length <= MERGE_MAX_LINES);
    const merge = () => {
        const hasOwnType = draft.type !== (base?.content_type ?? '');
        rebase({
            ...draft,
            base: current,
            text: module.merge(base!.value!, draft.text, current!.value!, {
                a: t('my draft', 'mi borrador'),
                b: t('their change', 'el otro cambio'),
            }),
            type: hasOwnType ? draft.type : (current?.content_type ?? ''),
        });
    };
    return (
        <section class="notice warn conflict" aria-labelledby="conflict">
            <h2 id="conflict">
                <span role="alert">
                    {t(
                        'This key has changed while you were editing. Your draft is kept, but not saved yet.',
                        'Esta clave ha cambiado mientras la editabas. Tu borrador se conserva, pero aún no está guardado.',
                    )}
                </span>
            </h2>
            {records.map((record) => (
                <Byline record={record} />
            ))}
            <div class="scroll" tabIndex={0}>
                <KeyDiff name={name} old={base} now={current} />
            </div>
            <div class="row">
                {canMerge && (
                    <button class="primary" onClick={merge}>
                        {t('Merge it into my draft', 'Fusionarlo con mi borrador')}
                    </button>
                )}
                <button
                    class="bad"
                    onClick={() =>
                        rebase({ ...draft, base: current, hadExpiry: Boolean(base?.lease) })
                    }
                >
                    {t('Overwrite it with my draft', 'Sobrescribirlo con mi borrador')}
                </button>
            </div>
        </section>
    );
}
