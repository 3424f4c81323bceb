// Choosing an earlier time, the banner of that time, and the records of a folder or a key.

import { GitCompareArrows, History, RotateCcw } from 'lucide';
import type { ComponentChildren } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { ErrorNotice, Field, Icon, Loading } from '../components/controls';
import { Dialog } from '../components/dialog';
import { useAction, useLoad } from '../lib/api';
import { t } from '../lib/i18n';
import { currentParams, indexParam, replaceHash, toHash } from '../lib/location';
import { type Scope, useSession } from '../lib/session';
import type { LogRecord } from '../lib/types';
import { Entry } from '../log/entry';
import { HistoryStart } from '../log/log';
import { readChanges } from '../log/records';
import { describeScope, Moment } from './parts';
import { readPage } from './read';
import { RollbackDialog } from './rollback';

const RECORDS_SHOWN = 6;

const ages = () => ({
    '10m': t('10 minutes ago', 'Hace 10 minutos'),
    '1h': t('1 hour ago', 'Hace 1 hora'),
    '1d': t('1 day ago', 'Hace 1 día'),
});

function TimeDialog({ scope, close }: { scope: Scope; close: () => void }) {
    const [moment, setMoment] = useState('');
    const [date, setDate] = useState('');
    const action = useAction();
    const entered = () =>
        date ? new Date(date).toISOString().replace('.000', '') : moment.replace(/[#\s]/g, '');
    const open = async (at: string) => {
        const query = { ...scope, at, limit: 1, keys_only: true };
        // The URL gets the index, which means the same tomorrow.
        const { index } = await readPage(query, new AbortController().signal);
        close();
        location.hash = toHash('#keys', { ...scope, at: index ?? 0 });
    };
    const name = describeScope(scope);
    const footer = (
        <div class="row">
            <button class="primary" disabled={(!moment.trim() && !date) || action.isBusy}>
                {t('View', 'Ver')}
            </button>
        </div>
    );
    return (
        <Dialog
            title={t(`View ${name} in the past`, `Ver ${name} en el pasado`)}
            isNarrow
            submit={() => action.run(() => open(entered()))}
            close={close}
            footer={footer}
        >
            <div class="row">
                {Object.entries(ages()).map(([age, name]) => (
                    <button type="button" class="small" onClick={() => action.run(() => open(age))}>
                        {name}
                    </button>
                ))}
            </div>
            <Field
                label={t('Record, or age', 'Registro o antigüedad')}
                placeholder={t('such as #42, or 90m', 'como #42, o 90m')}
                autofocus
                value={moment}
                set={(text) => (setMoment(text), setDate(''))}
            />
            <label class="field">
                <span>{t('Or at a local time', 'O fecha y hora local')}</span>
                <input
                    type="datetime-local"
                    step={1}
                    value={date}
                    onInput={(event) => (setDate(event.currentTarget.value), setMoment(''))}
                />
            </label>
            <ErrorNotice problem={action.problem} />
        </Dialog>
    );
}

export function TimeButton({ scope }: { scope: Scope }) {
    const [isOpen, setOpen] = useState(false);
    return (
        <>
            <button onClick={() => setOpen(true)}>
                <Icon of={History} /> {t('View as of…', 'Ver el pasado…')}
            </button>
            {isOpen && <TimeDialog scope={scope} close={() => setOpen(false)} />}
        </>
    );
}

export function RollbackButton({ scope, to }: { scope: Scope; to: number }) {
    const [isOpen, setOpen] = useState(false);
    if (!useSession().mayEditSome(scope)) return null;
    return (
        <>
            <button class="primary" onClick={() => setOpen(true)}>
                <Icon of={RotateCcw} />
                {scope.key
                    ? t(`Restore #${to}…`, `Restaurar #${to}…`)
                    : t(`Roll back to #${to}…`, `Revertir a #${to}…`)}
            </button>
            {isOpen && <RollbackDialog scope={scope} to={to} close={() => setOpen(false)} />}
        </>
    );
}

/** `at` is undefined if that state cannot be read. */
export function PastBanner({ scope, at }: { scope: Scope; at?: number }) {
    // An age in the URL would mean another state at each read.
    useEffect(() => {
        const params = currentParams();
        if (at !== undefined && params.at && indexParam(params.at) === undefined)
            replaceHash(toHash('#keys', { ...params, at }));
    }, [at]);
    return (
        <div class="notice warn row past">
            <Icon of={History} />
            <p class="grow">
                <strong>{t('This is the past', 'Esto es el pasado')}</strong>
                {at !== undefined && (
                    <>
                        {t(', as of ', ', como estaba en ')}
                        <Moment index={at} />
                    </>
                )}
            </p>
            <a class="button" href={toHash('#keys', scope)}>
                {t('Back to the present', 'Volver al presente')}
            </a>
            {at !== undefined && (
                <>
                    <a class="button" href={toHash('#compare', { ...scope, from: at })}>
                        <Icon of={GitCompareArrows} />
                        {t('Compare with the present', 'Comparar con el presente')}
                    </a>
                    <RollbackButton scope={scope} to={at} />
                </>
            )}
        </div>
    );
}

/** The newest records that have changed a scope. It reads again when `version` changes. */
export function useChanges(scope: Scope, first: number, version?: unknown) {
    const [limit, setLimit] = useState(first);
    const load = (signal: AbortSignal) => readChanges(scope, limit, signal);
    const { value, problem } = useLoad(load, [limit, version]);
    const showOlder = value?.older === undefined ? undefined : () => setLimit(limit * 4);
    return { records: value?.records, problem, showOlder };
}

interface ChangesProps {
    scope: Scope;
    title: string;
    version?: unknown;
    /** The newest record up to this index is marked. */
    at?: number;
    actions: (record: LogRecord, isNewest: boolean) => ComponentChildren;
}

export function Changes({ scope, title, version, at, actions }: ChangesProps) {
    const { records, problem, showOlder } = useChanges(scope, RECORDS_SHOWN, version);
    const current = records?.find((it) => at !== undefined && it.index <= at);
    return (
        <section class="box" aria-label={title}>
            <div class="head row">
                <h2 class="grow">{title}</h2>
                <a href={toHash('#log', scope)}>{t('Open in the log', 'Abrir en la bitácora')}</a>
            </div>
            <ErrorNotice problem={problem} />
            {!records && !problem && <Loading />}
            {records?.length === 0 && !showOlder && (
                <p class="empty">
                    {t('The history has no changes here.', 'El historial no tiene cambios.')}
                </p>
            )}
            {Boolean(records?.length) && (
                <ol class="rows history">
                    {records?.map((record, position) => (
                        <Entry
                            key={record.index}
                            {...{ record, scope }}
                            isCurrent={record === current}
                        >
                            {actions(record, position === 0)}
                        </Entry>
                    ))}
                </ol>
            )}
            {showOlder && (
                <div class="foot">
                    <button class="plain" onClick={showOlder}>
                        {t('Show older changes', 'Ver cambios más antiguos')}
                    </button>
                </div>
            )}
            {records && !showOlder && <HistoryStart />}
        </section>
    );
}
