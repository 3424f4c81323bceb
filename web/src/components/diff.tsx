// The change of a key, as a diff.

import type { ComponentChildren } from 'preact';
import { useMemo, useState } from 'preact/hooks';
import { type Bytes, sanitize } from '../lib/bytes';
import { count, language, t } from '../lib/i18n';
import type { Item } from '../lib/types';
import { KeyName } from './controls';
import { commonEnds, diffRows, type Line } from './diff-rows';

/** Until "Show more". Of several diffs, a long one must not hide the next. */
const ROWS_SHOWN = { alone: 500, amongOthers: 24 };
const DIFFS_SHOWN = 20;
/** Of a longer line, this much is shown of its difference, and on each side of that. */
const PART_MAX_CHARS = 4000;
const CONTEXT_MAX_CHARS = 200;

export interface KeyDiffProps {
    name: Bytes;
    /** Undefined if the key does not exist. */
    old?: Item;
    now?: Item;
    /** What changes besides the value and its type. */
    note?: string;
    /** Makes the name a link. */
    href?: string;
    /** Goes before the name. */
    control?: ComponentChildren;
    /** Whether a key that it creates has existed before. */
    isRestore?: boolean;
    rowsShown?: number;
}

export const describeType = (old?: Item, now?: Item) => {
    const isUnknown = (item?: Item) => item?.damaged || item?.erased;
    if (!now || isUnknown(now) || isUnknown(old) || old?.content_type === now.content_type)
        return '';
    const name = (item: Item) => item.content_type ?? t('none', 'ninguno');
    return `${t('type', 'tipo')}: ${old ? `${name(old)} → ` : ''}${name(now)}`;
};

interface LineProps {
    line: Line;
    /** Whether no difference is cut off. */
    isWhole: boolean;
}

/** The text of a line, with a mark on what differs from its counterpart. */
function Text({ line: { text, counterpart }, isWhole }: LineProps) {
    const partMax = isWhole ? Infinity : PART_MAX_CHARS;
    const { start, end } = commonEnds(text, counterpart ?? '');
    if (start + end === 0) return <bdi>{sanitize(text, partMax)}</bdi>;
    const skipped = Math.max(start - CONTEXT_MAX_CHARS, 0);
    return (
        <bdi>
            {(skipped ? '…' : '') + sanitize(text.slice(skipped, start), Infinity)}
            <mark>{sanitize(text.slice(start, text.length - end), partMax)}</mark>
            {sanitize(text.slice(text.length - end), CONTEXT_MAX_CHARS)}
        </bdi>
    );
}

function LineRow({ line, isWhole }: LineProps) {
    const Tag = ({ ' ': 'div', '-': 'del', '+': 'ins' } as const)[line.sign];
    return (
        <Tag>
            <span class="number" data-number={line.oldNumber} />
            <span class="number" data-number={line.newNumber} />
            <span class="sign">{line.sign}</span>
            <Text line={line} isWhole={isWhole} />
        </Tag>
    );
}

function rowsOf(old?: Item, now?: Item) {
    if (old?.damaged || now?.damaged) {
        return [t('the value is damaged on this node', 'el valor está dañado en este nodo')];
    }
    if (now?.erased || (old?.erased && !now)) {
        return [t('the value is erased', 'el valor está eliminado')];
    }
    const rows = diffRows(old?.erased ? undefined : old, now);
    if (old?.erased)
        rows.unshift(t('the former value is erased', 'el valor anterior está eliminado'));
    if (old?.value_bytes || now?.value_bytes) {
        rows.unshift(t('only the beginning is compared', 'solo se compara el principio'));
    }
    return rows.length ? rows : [t('the value is empty', 'el valor está vacío')];
}

export function KeyDiff(props: KeyDiffProps) {
    const { name, old, now, note, href, control, isRestore } = props;
    const [shown, setShown] = useState(props.rowsShown ?? ROWS_SHOWN.alone);
    const [isWhole, setWhole] = useState(false);
    const values = [old, now].flatMap((it) => [it?.value, it?.value_base64]);
    const rows = useMemo(() => rowsOf(old, now), [...values, language]);
    const lines = rows.filter((it) => typeof it === 'object');
    const total = (sign: string) => lines.filter((it) => it.sign === sign).length;
    const last = (it: Line) => Math.max(it.oldNumber ?? 0, it.newNumber ?? 0);
    const digits = String(lines.reduce((max, it) => Math.max(max, last(it)), 0)).length;
    const notes = [describeType(old, now), note].filter(Boolean);
    const isCut =
        !isWhole && lines.some((it) => it.sign !== ' ' && it.text.length > PART_MAX_CHARS);
    const Name = href ? 'a' : 'span';
    return (
        <div class="box key-diff">
            <div class="head row">
                {control}
                <span class="data grow">
                    <Name href={href}>
                        <KeyName name={name} />
                    </Name>{' '}
                    {!old && (
                        <span class="tag good">
                            {isRestore ? t('comes back', 'vuelve') : t('created', 'creada')}
                        </span>
                    )}
                    {!now && <span class="tag bad">{t('deleted', 'borrada')}</span>}
                </span>
                {total('+') > 0 && <span class="added">+{count(total('+'))}</span>}
                {total('-') > 0 && <span class="removed">−{count(total('-'))}</span>}
            </div>
            {isCut && (
                <div class="foot row">
                    <span class="grow">
                        {t(
                            'Very long lines are cut, and may have more changes.',
                            'Las líneas muy largas están cortadas, y pueden tener más cambios.',
                        )}
                    </span>
                    <button type="button" class="small" onClick={() => setWhole(true)}>
                        {t('Show whole lines', 'Ver las líneas enteras')}
                    </button>
                </div>
            )}
            <div class="diff" translate={false} style={{ '--digits': digits }}>
                {[...notes, ...rows.slice(0, shown)].map((row) =>
                    typeof row === 'object' ? (
                        <LineRow line={row} isWhole={isWhole} />
                    ) : (
                        <div class="note">{row}</div>
                    ),
                )}
            </div>
            {rows.length > shown && (
                <div class="foot">
                    <button
                        type="button"
                        class="plain"
                        onClick={() => setShown(shown * 2 + ROWS_SHOWN.alone)}
                    >
                        {' '}
                        {t('Show more lines', 'Ver más líneas')} ({count(rows.length - shown)})
                    </button>
                </div>
            )}
        </div>
    );
}

export function KeyDiffs({ diffs }: { diffs: KeyDiffProps[] }) {
    const [shown, setShown] = useState(DIFFS_SHOWN);
    return (
        <>
            {diffs.slice(0, shown).map((diff) => (
                <KeyDiff
                    key={diff.name.join()}
                    rowsShown={diffs.length > 1 ? ROWS_SHOWN.amongOthers : undefined}
                    {...diff}
                />
            ))}
            {diffs.length > shown && (
                <button type="button" onClick={() => setShown(shown * 4)}>
                    {t('Show more keys', 'Ver más claves')} ({count(diffs.length - shown)})
                </button>
            )}
        </>
    );
}
