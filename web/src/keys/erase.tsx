// The dialog that erases the former values of a key.

import { announceWrite, WriteDialog } from '../components/dialog';
import { type Bytes, formatKey, percentEncode } from '../lib/bytes';
import { t } from '../lib/i18n';

interface EraseProps {
    name: Bytes;
    exists: boolean;
    close: () => void;
    onDone: () => void;
}

export const EraseDialog = ({ name, exists, close, onDone }: EraseProps) => (
    <WriteDialog
        title={t(
            `Erase the former values of ${formatKey(name, 80)}`,
            `Eliminar los valores anteriores de ${formatKey(name, 80)}`,
        )}
        action={t('Erase for ever', 'Eliminar para siempre')}
        isDestructive
        request={{ method: 'DELETE', path: `/v1/history/${percentEncode(name)}` }}
        close={close}
        onSuccess={(receipt) => {
            onDone();
            announceWrite(receipt, () => t('Erased.', 'Eliminados.'));
        }}
    >
        <p>
            {t(
                'Nobody can read or restore them afterwards, and this cannot be undone. Who has changed the key, when and why stays in the log.',
                'Después nadie podrá leerlos ni restaurarlos, y esto no se puede deshacer. La bitácora conserva quién cambió la clave, cuándo y por qué.',
            )}
        </p>
        <p class="notice">
            {exists &&
                t(
                    'The current value stays: to erase it too, delete the key first. ',
                    'El valor actual se conserva: para eliminarlo también, borra antes la clave. ',
                )}
            {t(
                'Older backups keep the values, and their bytes can remain on the disks: change a leaked secret.',
                'Las copias de seguridad anteriores los conservan, y sus bytes pueden quedar en los discos: cambia un secreto filtrado.',
            )}
        </p>
    </WriteDialog>
);
