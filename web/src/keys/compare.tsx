// The differences between two states of a folder, or two versions of a key.

import { useState } from 'preact/hooks';
import { ErrorNotice, Loading } from '../components/controls';
import { KeyDiffs } from '../components/diff';
import { useLoad } from '../lib/api';
import type { Bytes } from '../lib/bytes';
import { countKeys, formatShortDateTime, t, tally } from '../lib/i18n';
import { replaceHash, toHash } from '../lib/location';
import type { Scope } from '../lib/session';
import { Byline, subject } from '../log/entry';
import { readChanges } from '../log/records';
import { describeProgress, Moment, pairToDiff, ScopeTitle } from './parts';
import { isUnchanged, type Pair, readPairs } from './read';
import { RollbackButton, useChanges } from './time';

/** Further differences are only counted. */
const KEPT_MAX = 500;
const KEPT_MAX_CHARS = 16 << 20;
const VERSIONS_SHOWN = 50;
const RECORDS_SHOWN = 5;

interface Props {
    scope: Scope;
    from: number;
    /** Undefined is the present. */
    to?: number;
}

async function compare(
    { scope, ...indexes }: Props,
    signal: AbortSignal,
    onProgress: (keys: number) => void,
) {
    const kept: Pair[] = [];
    const counts = { changed: 0, created: 0, deleted: 0, unchanged: 0 };
    let chars = 0;
    for await (const pair of readPairs(scope, indexes, signal, onProgress)) {
        const { from, to } = pair;
        if (isUnchanged(pair)) {
            counts.unchanged++;
            continue;
        }
        counts[from && to ? 'changed' : to ? 'created' : 'deleted']++;
        for (const side of [from, to]) chars += (side?.value ?? side?.value_base64 ?? '').length;
        if (kept.length < KEPT_MAX && chars <= KEPT_MAX_CHARS) kept.push(pair);
    }
    return { kept, ...counts };
}

function VersionPickers({ name, from, to }: Omit<Props, 'scope'> & { name: Bytes }) {
    const { records = [], showOlder } = useChanges({ key: name }, VERSIONS_SHOWN);
    const picker = (label: string, side: 'from' | 'to', value?: number) => {
        const choose = (index: string) =>
            replaceHash(toHash('#compare', { key: name, from, to, [side]: index }));
        const isListed = value === undefined || records.some((it) => it.index === value);
        return (
            <label class="field picker">
                <span>{label}</span>
                <select value={value ?? ''} onChange={(event) => choose(event.currentTarget.value)}>
                    {side === 'to' && <option value="">{t('The present', 'El presente')}</option>}
                    {!isListed && <option value={value}>#{value}</option>}
                    {records.map((it) => (
                        <option key={it.index} value={it.index}>
                            #{it.index} · {formatShortDateTime(it.time_ms)} · {it.author} ·{' '}
                            {subject(it)}
                        </option>
                    ))}
                </select>
            </label>
        );
    };
    return (
        <div class="card">
            <div class="row fields">
                {picker(t('From', 'Desde'), 'from', from)}
                {picker(t('To', 'Hasta'), 'to', to)}
                {showOlder && (
                    <button onClick={showOlder}>
                        {t('List older versions', 'Listar versiones más antiguas')}
                    </button>
                )}
            </div>
        </div>
    );
}

type Counts = Record<'changed' | 'created' | 'deleted' | 'unchanged', number>;

/** How many keys of a folder differ, and the last writes in between. */
function Overview({ scope, from, to, counts }: Props & { counts?: Counts }) {
    const filter = { ...scope, outcome: 'applied', since: from + 1, until: to };
    const load = (signal: AbortSignal) => readChanges(filter, RECORDS_SHOWN + 1, signal);
    const { records = [] } = useLoad(load, [from, to]).value ?? {};
    const tag = (tone: string, keys = 0, english: string, spanish: string) =>
        keys > 0 && <span class={`tag ${tone}`}>{tally(keys, english, spanish)}</span>;
    return (
        <div class="box comparison">
            <div class="head row">
                <p class="grow">
                    {t('Changes since ', 'Cambios desde ')}
                    <Moment index={from} />
                    {to !== undefined && t(`, up to #${to}`, `, hasta #${to}`)}
                </p>
                {tag('warn', counts?.changed, 'changed', 'cambiada')}
                {tag('good', counts?.created, 'created', 'creada')}
                {tag('bad', counts?.deleted, 'deleted', 'borrada')}
                {tag('', counts?.unchanged, 'unchanged', 'intacta')}
            </div>
            {records.slice(0, RECORDS_SHOWN).map((record) => (
                <div class="foot">
                    <Byline record={record} />
                </div>
            ))}
            {records.length > RECORDS_SHOWN && (
                <div class="foot">
                    <a href={toHash('#log', filter)}>
                        {t('All writes in between', 'Todas las escrituras intermedias')}
                    </a>
                </div>
            )}
        </div>
    );
}

export function ComparePage(props: Props) {
    const { scope, from, to } = props;
    const [progress, setProgress] = useState(0);
    const { value, isCurrent, problem } = useLoad(
        (signal) => compare(props, signal, setProgress),
        [from, to],
    );
    const result = isCurrent ? value : undefined;
    const differences = result ? result.changed + result.created + result.deleted : 0;
    const hidden = differences - (result?.kept.length ?? 0);
    return (
        <>
            <ScopeTitle scope={scope} label={t('Compare', 'Comparar')}>
                <a class="button" href={toHash('#keys', { ...scope, at: from })}>
                    {t(`View as of #${from}`, `Ver cómo estaba en #${from}`)}
                </a>
                {differences > 0 && to === undefined && <RollbackButton scope={scope} to={from} />}
            </ScopeTitle>
            {scope.key ? (
                <VersionPickers name={scope.key} from={from} to={to} />
            ) : (
                <Overview {...props} counts={result} />
            )}
            <ErrorNotice problem={problem} />
            {!result && !problem && <Loading text={describeProgress(progress)} />}
            {result && !differences && (
                <p class="box empty">{t('There is no difference.', 'No hay diferencias.')}</p>
            )}
            {result && (
                <KeyDiffs
                    diffs={result.kept.map((pair) => ({
                        ...pairToDiff(pair),
                        href: toHash('#keys', { key: pair.name }),
                    }))}
                />
            )}
            {hidden > 0 && (
                <p class="hint">
                    {t(
                        `Not shown: ${countKeys(hidden)}. Compare a smaller folder.`,
                        `No se muestran: ${countKeys(hidden)}. Compara una carpeta más pequeña.`,
                    )}
                </p>
            )}
        </>
    );
}
