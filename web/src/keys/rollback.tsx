// Puts a folder or a key back as it was, in one write.

import { useMemo, useState } from 'preact/hooks';
import { Command, ErrorNotice, KeyName, Loading } from '../components/controls';
import { announceWrite, ConflictNotice, WriteDialog } from '../components/dialog';
import { KeyDiffs } from '../components/diff';
import { origin, useLoad } from '../lib/api';
import { type Bytes, compareBytes, formatKey, fromText, SLASH, toText } from '../lib/bytes';
import { count, countKeys, t, tally } from '../lib/i18n';
import { recordHash, toHash } from '../lib/location';
import { type Scope, useSession } from '../lib/session';
import { canPass, quote } from '../lib/shell';
import type { Receipt } from '../lib/types';
import { describeProgress, describeScope, Moment, pairToDiff } from './parts';
import { type Pair, readIndex, readPairs } from './read';
import { type LeftAlone, Plan, toRequest } from './rollback-plan';

const CONTENT_TOO_LARGE = 413;

interface Props {
    scope: Scope;
    /** The index of the last record whose effect stays. */
    to: number;
    close: () => void;
}

const BACKSLASH = 0x5c;
const GLOB_BYTES = fromText('\\*?[]{}');

/** A pattern for exactly this key. With a slash at its end, it would match the keys below. */
function toGlob(key: Bytes) {
    const bytes = [...key].flatMap((it) => (GLOB_BYTES.includes(it) ? [BACKSLASH, it] : it));
    if (key.at(-1) === SLASH) bytes.splice(-1, 1, ...fromText('[/]'));
    return Uint8Array.from(bytes);
}

/** Undefined if a shell cannot pass one of the keys. */
function command({ scope: { key, prefix }, to }: Props, prunes: boolean, excluded: Bytes[]) {
    if (![key ?? prefix, ...excluded].every(canPass)) return undefined;
    const shellQuote = (bytes: Bytes) => quote(toText(bytes)!);
    const words = [`bitacora rollback --to ${to} --url ${origin}`];
    if (prunes) words.push('--prune');
    for (const name of excluded) words.push(`--exclude=${shellQuote(toGlob(name))}`);
    if (key) words.push(`-- ${shellQuote(key)}`);
    else words.push(prefix.length ? `--prefix=${shellQuote(prefix)}` : '--all');
    return words.join(' ');
}

function BatchCommand({ line }: { line?: string }) {
    if (line !== undefined) return <Command line={line} />;
    return (
        <p>
            {t(
                'No command is shown: a key is not text, or ends with a line end.',
                'No se muestra la orden: una clave no es texto, o termina en un salto de línea.',
            )}
        </p>
    );
}

function LeftAloneNotice({ keys, why, tone }: { keys: LeftAlone; why: string; tone: string }) {
    if (!keys.count) return null;
    const more = keys.count - keys.named.length;
    return (
        <div class={`notice ${tone}`}>
            <p>{why}</p>
            <ul>
                {keys.named.map(({ name, lease, modifyIndex }) => (
                    <li class="data">
                        <KeyName name={name} />
                        <span class="hint">
                            {lease && ` · ${t('lease', 'concesión')} ${lease}`}
                            {modifyIndex !== undefined && ' · '}
                        </span>
                        {modifyIndex !== undefined && (
                            <a href={recordHash(modifyIndex)}>#{modifyIndex}</a>
                        )}
                    </li>
                ))}
                {more > 0 && <li>{t(`and ${count(more)} more`, `y ${count(more)} más`)}</li>}
            </ul>
        </div>
    );
}

function LeftAloneNotices({ plan: { kept, skipped, denied } }: { plan: Plan }) {
    return (
        <>
            <LeftAloneNotice
                keys={skipped}
                tone="warn"
                why={t(
                    `Skipped for a client's lease: ${countKeys(skipped.count)}. Such a key may be a lock or the name of a leader. If it should have no lease, revoke that with "bitacora lease revoke", which deletes all its keys and takes a lock from its holder.`,
                    `Se omite por una concesión de un cliente: ${countKeys(skipped.count)}. Una clave así puede ser un cerrojo o el nombre de un líder. Si no debería tener concesión, revócala con "bitacora lease revoke", que borra todas sus claves y quita el cerrojo a su dueño.`,
                )}
            />
            <LeftAloneNotice
                keys={denied}
                tone="warn"
                why={t(
                    `Skipped, because your token may not write there: ${countKeys(denied.count)}.`,
                    `Se omite, porque tu token no puede escribir ahí: ${countKeys(denied.count)}.`,
                )}
            />
            <LeftAloneNotice
                keys={kept}
                tone=""
                why={t(
                    `These were created since, and stay (${count(kept.count)}):`,
                    `Estas se crearon después, y se conservan (${count(kept.count)}):`,
                )}
            />
        </>
    );
}

const describeCounts = (written: number, deleted: number, unchanged: number) =>
    [
        tally(written, 'written', 'escrita'),
        tally(deleted, 'deleted', 'borrada'),
        tally(unchanged, 'unchanged', 'intacta'),
    ].join(', ');

function announceRollback({ scope, to }: Props, plan: Plan, chosen: Pair[], receipt: Receipt) {
    const written = chosen.filter((it) => it.to).length;
    const counts = () => describeCounts(written, chosen.length - written, plan.unchanged);
    const leftOut = plan.changes.length - chosen.length;
    const different = plan.kept.count + plan.skipped.count + plan.denied.count + leftOut;
    const effect = () =>
        scope.key
            ? t(`Restored as of #${to}.`, `Restaurada como en #${to}.`)
            : t(`Rolled back to #${to}: ${counts()}.`, `Revertida a #${to}: ${counts()}.`);
    const caveat = () =>
        t(`Still different: ${countKeys(different)}.`, `Aún difiere: ${countKeys(different)}.`);

    announceWrite(receipt, effect, different ? caveat : undefined);
}

export function RollbackDialog(props: Props) {
    const { scope, to, close } = props;
    const session = useSession();
    // To restore one key to a time before its creation can only mean to delete it.
    const [prunes, setPrunes] = useState(Boolean(scope.key));
    const [conflicts, setConflicts] = useState(0);
    const [progress, setProgress] = useState(0);
    /** The keys that the user has left out. */
    const [excluded, setExcluded] = useState<Bytes[]>([]);
    /** A plan that the node has found too large. */
    const [refused, setRefused] = useState<Plan>();
    const load = async (signal: AbortSignal) => {
        const plan = new Plan(prunes, session.mayEdit, await readIndex(scope, signal));
        const pairs = readPairs(scope, { to, min: plan.readAt }, signal, setProgress);
        for await (const pair of pairs) plan.add(pair);
        return plan;
    };
    const { value, isCurrent, problem } = useLoad(load, [prunes, conflicts]);
    const plan = isCurrent ? value : undefined;
    const fits = plan?.isAtomic && plan !== refused;
    const isChosen = ({ name }: Pair) => excluded.every((it) => compareBytes(it, name));
    const chosen = useMemo(
        () => (fits ? plan.changes.filter(isChosen) : []),
        [plan, fits, excluded],
    );
    const request = useMemo(
        () => (chosen.length ? toRequest(chosen, plan!.readAt) : undefined),
        [chosen],
    );

    const checkbox = (pair: Pair) => {
        const others = excluded.filter((it) => compareBytes(it, pair.name));
        const toggle = () => setExcluded(isChosen(pair) ? [...others, pair.name] : others);
        const label = `${t('Roll back', 'Revertir')} ${formatKey(pair.name)}`;
        return (
            <input type="checkbox" aria-label={label} checked={isChosen(pair)} onChange={toggle} />
        );
    };
    const name = describeScope(scope);
    return (
        <WriteDialog
            title={
                scope.key
                    ? t(`Restore ${name} as of #${to}`, `Restaurar ${name} como en #${to}`)
                    : t(`Roll back ${name} to #${to}`, `Revertir ${name} a #${to}`)
            }
            action={
                scope.key
                    ? t('Restore', 'Restaurar')
                    : `${t('Roll back', 'Revertir')} ${request ? countKeys(chosen.length) : ''}`
            }
            request={request}
            close={close}
            onSuccess={(receipt, isOpen) => {
                if (isOpen) location.hash = toHash('#keys', scope);
                announceRollback(props, plan!, chosen, receipt);
            }}
            onConflict={() => setConflicts(conflicts + 1)}
            onProblem={({ status }) => status === CONTENT_TOO_LARGE && setRefused(plan)}
        >
            {conflicts > 0 && (
                <ConflictNotice>
                    {t('Review the new diff below.', 'Revisa las nuevas diferencias.')}
                </ConflictNotice>
            )}
            <p>
                {t('From the present back to ', 'Se vuelve del presente al estado de ')}
                <Moment index={to} />.{' '}
                {t(
                    'This is a new write, and the history stays.',
                    'Es una escritura nueva, y el historial se conserva.',
                )}
            </p>
            {!scope.key && (prunes || Boolean(value?.kept.count)) && (
                <label class="check">
                    <input type="checkbox" checked={prunes} onChange={() => setPrunes(!prunes)} />
                    {t(
                        'Also delete the keys created since',
                        'Borrar también las claves creadas después',
                    )}
                </label>
            )}
            <ErrorNotice problem={problem} />
            {!plan && !problem && <Loading text={describeProgress(progress)} />}
            {plan && !fits && (
                <div class="notice warn">
                    <p>
                        <strong>
                            {t('This exceeds one transaction:', 'Esto no cabe en una transacción:')}
                        </strong>{' '}
                        {describeCounts(plan.written, plan.deleted, plan.unchanged)}.{' '}
                        {t(
                            'This command writes it in batches:',
                            'Esta orden lo escribe por lotes:',
                        )}
                    </p>
                    <BatchCommand line={command(props, prunes, excluded)} />
                </div>
            )}
            {plan && <LeftAloneNotices plan={plan} />}
            {fits && !plan.changes.length && (
                <p class="empty">{t('There is nothing to write.', 'No hay nada que escribir.')}</p>
            )}
            {fits && (
                <KeyDiffs
                    diffs={plan.changes.map((pair) => ({
                        ...pairToDiff(pair),
                        isRestore: true,
                        control: plan.changes.length > 1 || !isChosen(pair) ? checkbox(pair) : null,
                    }))}
                />
            )}
        </WriteDialog>
    );
}
