// One record, with its diff and Undo.

import { History, Undo2 } from 'lucide';
import { useState } from 'preact/hooks';
import { Avatar, ErrorNotice, Icon, Loading } from '../components/controls';
import { announceWrite, WriteDialog } from '../components/dialog';
import { type KeyDiffProps, KeyDiffs } from '../components/diff';
import { Title } from '../components/page';
import { fetchJson, type Problem, sleep, useLoad, withTimeout } from '../lib/api';
import { decodeKey, folderOf, sanitize, startsWith } from '../lib/bytes';
import { formatDateTime, t } from '../lib/i18n';
import { toHash } from '../lib/location';
import { type Scope, type Session, useSession } from '../lib/session';
import type { Change, LogRecord } from '../lib/types';
import { describeExpiryChange, Details, More, subject } from './entry';
import { readRecord } from './records';

/** Of a record with more changes, the page reads only the summary: it may have gigabytes. */
const CHANGES_MAX = 50;
const RETRY_MS = 1000;

const toDiff = (change: Change): KeyDiffProps => ({
    name: decodeKey(change),
    old: change.prev,
    now: change.op === 'put' ? change : undefined,
    note: describeExpiryChange(change),
});

/** Its only key, or the innermost folder that has all its keys. */
function scopeOf({ changes = [], omitted }: LogRecord, { readable }: Session): Scope | undefined {
    const keys = changes.map(decodeKey);
    const [first] = keys;
    if (!first) return undefined;
    // The other keys are not known.
    if (omitted) return { prefix: readable.find((it) => startsWith(first, it)) ?? first };
    if (keys.length === 1) return { key: first };
    let prefix = folderOf(first);
    while (!keys.every((key) => startsWith(key, prefix))) prefix = folderOf(prefix.slice(0, -1));
    return { prefix };
}

const undoPath = (index: number) => `/v1/log/${index}/undo`;

function usePlan(index: number, isNeeded: boolean) {
    const request = { method: 'POST', path: `${undoPath(index)}?dry_run=true` } as const;
    const load = async (signal: AbortSignal) =>
        isNeeded ? fetchJson<{ changes: Change[] }>(request, withTimeout(signal)) : undefined;
    return useLoad(load, [isNeeded]);
}

/** Without the command at its end, for which the page has a link. */
function Refusal({ problem }: { problem: Problem }) {
    const reason = problem.detail
        .replace(/^[^:]*: /, '')
        .replace(/, at index (\d+)( \([\dTZ:.-]+\))?/, ', in #$1')
        .replace(/\. [^.]*bitacora rollback.*$/s, '');
    return (
        <p class="notice">
            <strong>
                {t('This cannot be undone as it is:', 'Esto no se puede deshacer tal cual:')}
            </strong>{' '}
            <span lang="en">{sanitize(reason, 600)}.</span>
        </p>
    );
}

interface UndoProps {
    index: number;
    close: () => void;
    onDone: () => void;
}

function UndoDialog({ index, close, onDone }: UndoProps) {
    const { value: plan, problem } = usePlan(index, true);
    return (
        <WriteDialog
            title={t(`Undo #${index}`, `Deshacer #${index}`)}
            action={t('Undo', 'Deshacer')}
            request={plan && { method: 'POST', path: undoPath(index) }}
            close={close}
            onSuccess={(receipt) => {
                onDone();
                announceWrite(receipt, () => t('Undone.', 'Deshecho.'));
            }}
        >
            <ErrorNotice problem={problem} />
            {plan ? (
                <KeyDiffs diffs={plan.changes.map((it) => ({ ...toDiff(it), isRestore: true }))} />
            ) : (
                !problem && <Loading />
            )}
        </WriteDialog>
    );
}

function Actions({ record }: { record: LogRecord }) {
    const session = useSession();
    const [state, setState] = useState<'closed' | 'open' | 'undone'>('closed');
    const { index, changes = [] } = record;
    const mayUndo = changes.length > 0 && changes.every((it) => session.mayEdit(decodeKey(it)));
    const plan = usePlan(index, mayUndo && state !== 'undone');
    const scope = scopeOf(record, session);

    return (
        <>
            <Title text={t(`Record #${index}`, `Registro #${index}`)}>
                {scope && session.mayRead(scope.key ?? scope.prefix) && (
                    <a class="button" href={toHash('#keys', { ...scope, at: index - 1 })}>
                        <Icon of={History} />
                        {scope.key
                            ? t('View the key before this', 'Ver la clave antes de esto')
                            : t('View the folder before this', 'Ver la carpeta antes de esto')}
                    </a>
                )}
                {plan.value && plan.isCurrent && (
                    <button class="primary" onClick={() => setState('open')}>
                        <Icon of={Undo2} /> {t('Undo…', 'Deshacer…')}
                    </button>
                )}
            </Title>
            {plan.problem?.code === 'undo_refused' ? (
                <Refusal problem={plan.problem} />
            ) : (
                plan.problem?.status !== 403 && <ErrorNotice problem={plan.problem} />
            )}
            {state === 'open' && (
                <UndoDialog
                    index={index}
                    close={() => setState('closed')}
                    onDone={() => setState('undone')}
                />
            )}
        </>
    );
}

export function RecordPage({ index }: { index: number }) {
    const [isMissing, setMissing] = useState(false);
    const load = async (signal: AbortSignal) => {
        for (;;) {
            const summary = await readRecord(index, { summary: true }, signal);
            if (summary?.omitted && summary.omitted > CHANGES_MAX) return summary;
            if (summary) return readRecord(index, {}, signal);
            setMissing(true);
            await sleep(RETRY_MS);
        }
    };
    const { value: record, problem } = useLoad(load, []);
    if (!record) {
        const missing = t(
            'This node has no such record yet, or the token may not see it.',
            'Este nodo aún no tiene ese registro, o el token no puede verlo.',
        );
        return (
            <>
                <Title text={t(`Record #${index}`, `Registro #${index}`)} />
                <ErrorNotice problem={problem} />
                {!problem && <Loading text={isMissing ? missing : undefined} />}
            </>
        );
    }
    const diffs = (record.changes ?? []).map(toDiff);
    return (
        <>
            <Actions record={record} />
            <div class="card">
                <h2 class={record.message ? 'reason' : 'reason derived'}>
                    <bdi>{subject(record)}</bdi>
                </h2>
                <div class="byline">
                    <Avatar name={record.author} />
                    <strong>
                        <bdi>{record.author}</bdi>
                    </strong>
                    <span class="hint">{formatDateTime(record.time_ms)}</span>
                </div>
                <Details record={record} />
            </div>
            <KeyDiffs
                diffs={diffs.map((it) => ({ ...it, href: toHash('#keys', { key: it.name }) }))}
            />
            <More record={record} shown={diffs.length} />
        </>
    );
}
