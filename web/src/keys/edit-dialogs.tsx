// The two ends of a draft: its review and write, or its discard.

import { useMemo } from 'preact/hooks';
import { Dialog, WriteDialog } from '../components/dialog';
import { KeyDiff } from '../components/diff';
import { type Bytes, decodeValue, formatKey, toBase64 } from '../lib/bytes';
import { t } from '../lib/i18n';
import type { Receipt } from '../lib/types';
import { type Draft, toItem } from './drafts';
import { isStill, transaction } from './transaction';

interface ReviewProps {
    name: Bytes;
    draft: Draft;
    onReason: (reason: string) => void;
    onSuccess: (receipt: Receipt, isOpen: boolean) => void;
    close: () => void;
}

export function ReviewDialog({ name, draft, onReason, onSuccess, close }: ReviewProps) {
    const { base } = draft;
    const item = useMemo(() => toItem(draft, name)!, []);
    const request = useMemo(() => {
        const operation = {
            // An update keeps the lease or the TTL.
            op: base ? 'update' : 'put',
            key_base64: toBase64(name),
            value_base64: toBase64(decodeValue(item)),
            content_type: item.content_type,
            // Otherwise a JSON key would keep its type.
            exact: !item.content_type,
        };
        return transaction([isStill(name, base)], [operation]);
    }, []);
    const action = base ? t('Save', 'Guardar') : t('Create', 'Crear');
    return (
        <WriteDialog
            title={`${action} ${formatKey(name, 80)}`}
            {...{ action, request, onReason, onSuccess, close }}
            initialReason={draft.reason}
            // The page then shows the other change.
            onConflict={close}
        >
            {!base && draft.hadExpiry && (
                <p class="notice warn">
                    {t(
                        'This key had a lease or a TTL. Now it will never expire.',
                        'Esta clave tenía una concesión o un TTL. Ahora no caducará nunca.',
                    )}
                </p>
            )}
            <KeyDiff name={name} old={base} now={item} />
        </WriteDialog>
    );
}

export function DiscardDialog({ discard, close }: { discard: () => void; close: () => void }) {
    const footer = (
        <div class="row">
            <button type="button" autofocus onClick={close}>
                {t('Keep editing', 'Seguir editando')}
            </button>
            <button class="primary bad">{t('Discard', 'Descartar')}</button>
        </div>
    );
    return (
        <Dialog
            title={t('Discard the draft?', '¿Descartar el borrador?')}
            isNarrow
            submit={discard}
            {...{ close, footer }}
        >
            <p>
                {t(
                    'Your changes are not saved anywhere.',
                    'Tus cambios no están guardados en ningún sitio.',
                )}
            </p>
        </Dialog>
    );
}
