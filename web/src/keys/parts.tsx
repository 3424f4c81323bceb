// Components and texts that the pages of folders and keys share.

import { Fragment, type ComponentChildren } from 'preact';
import { ErrorNotice, KeyName } from '../components/controls';
import type { KeyDiffProps } from '../components/diff';
import { Title } from '../components/page';
import type { Problem } from '../lib/api';
import { type Bytes, formatKey, NO_BYTES, SLASH } from '../lib/bytes';
import { count, formatDateTime, t } from '../lib/i18n';
import { recordHash, toHash } from '../lib/location';
import type { Scope } from '../lib/session';
import { useSummary } from '../log/records';
import { type Expiry, hasSameExpiry, type Pair } from './read';

/** Of a deeper path, the breadcrumbs have only the last folders. */
const FOLDERS_SHOWN = 6;

const nameOf = (scope: Scope) => scope.key ?? scope.prefix;

export const describeScope = (scope: Scope) =>
    formatKey(nameOf(scope), 80) || t('all keys', 'todas las claves');

/** The name of a key or a folder within its folder, which may be empty. */
export const Segment = ({ name }: { name: Bytes }) =>
    name.length ? <KeyName name={name} /> : <em>{t('(empty)', '(vacío)')}</em>;

interface BreadcrumbsProps {
    scope: Scope;
    /** The links keep this time. */
    at?: number | string;
    /** Goes before the path, for a page other than that of the scope itself. */
    label?: string;
}

function Breadcrumbs({ scope, at, label }: BreadcrumbsProps) {
    const name = nameOf(scope);
    const ends = [...name].flatMap((byte, at) => (byte === SLASH ? at + 1 : []));
    const skipped = Math.max(ends.length - FOLDERS_SHOWN, 0);
    const parts = ends.slice(skipped).map((end, at) => ({
        scope: { prefix: name.slice(0, end) } as Scope,
        content: <Segment name={name.slice(ends[skipped + at - 1] ?? 0, end - 1)} />,
    }));
    const rest = name.slice(ends.at(-1) ?? 0);
    if (scope.key || rest.length) parts.push({ scope, content: <Segment name={rest} /> });
    const root = { scope: { prefix: NO_BYTES }, content: <>{t('Keys', 'Claves')}</> };
    const shown = [root, ...parts];
    return (
        <span class="breadcrumbs">
            {shown.map(({ scope, content }, position) => (
                <Fragment key={position}>
                    {position > 0 && <span class="slash">/</span>}
                    {position === 1 && skipped > 0 && <span class="slash">… /</span>}
                    {position < shown.length - 1 || label ? (
                        <a href={toHash('#keys', { ...scope, at })}>{content}</a>
                    ) : (
                        content
                    )}
                </Fragment>
            ))}
            {label && <span class="label">{label}</span>}
        </span>
    );
}

export function ScopeTitle(props: BreadcrumbsProps & { children?: ComponentChildren }) {
    const name = formatKey(nameOf(props.scope), 80) || t('Keys', 'Claves');
    return (
        <Title
            text={[props.label, name].filter(Boolean).join(': ')}
            heading={<Breadcrumbs {...props} />}
        >
            {props.children}
        </Title>
    );
}

export function ReadNotices({ problem, isStale }: { problem?: Problem; isStale?: boolean }) {
    if (problem || !isStale) return <ErrorNotice problem={problem} />;
    return (
        <p class="notice warn" role="status">
            {t(
                'This may be stale: the node has lost contact with the majority.',
                'Esto puede ser antiguo: el nodo ha perdido el contacto con la mayoría.',
            )}
        </p>
    );
}

export function describeExpiry(expiry: Expiry = { kind: 'never' }) {
    if (expiry.kind === 'never') return t('never expires', 'no caduca');
    if (expiry.kind === 'ttl') return `TTL ${count((expiry.ttlMs ?? 0) / 1000)} s`;
    return t(`lease ${expiry.id}`, `concesión ${expiry.id}`);
}

export function pairToDiff({ name, from, to }: Pair): KeyDiffProps {
    const expiries = [from, to].flatMap((it) => (it ? describeExpiry(it.expiry) : []));
    const isWorthNoting = from ? !hasSameExpiry(from, to) : to?.expiry.kind !== 'never';
    return {
        name,
        old: from,
        now: to,
        note: to && isWorthNoting ? expiries.join(' → ') : undefined,
    };
}

export const describeProgress = (keys: number) =>
    keys ? t(`Comparing… ${count(keys)} keys`, `Comparando… ${count(keys)} claves`) : undefined;

/** Like `#42 (4 Jan 2027, 12:00:00 UTC)`. The token may not see the record. */
export function Moment({ index }: { index: number }) {
    const { record } = useSummary(index);
    if (!record) return <>#{index}</>;
    return (
        <>
            <a href={recordHash(index)}>#{index}</a> ({formatDateTime(record.time_ms)})
        </>
    );
}
