// The change of a key: JSON by field, other text by line, and binary values by their size.

import { diffLines } from 'diff';
import type { Change, Item } from './types';
import { decodeValue, sanitize } from './bytes';
import { count, size, t } from './i18n';

/** Deeper fields are compared as a whole. */
const DEPTH_MAX = 16;
/** Unchanged lines before and after each difference. */
const CONTEXT_LINES = 3;
const LINES_SHOWN = 500;
const LINE_MAX_CHARS = 2000;
/** Characters before the first difference of two long values. */
const CONTEXT_CHARS = 16;

interface FieldChange {
    path: string;
    /** JSON, or undefined where the field is missing. */
    old?: string;
    now?: string;
}

/** Splits valid JSON into its members or elements. A parser would change large numbers. */
function split(json: string) {
    const parts: string[] = [];
    let [depth, start] = [0, 0];
    for (const { 0: token, index } of json.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]/g)) {
        if (token === '{' || token === '[') {
            if (depth++ === 0) start = index + 1;
        } else if (token === '}' || token === ']' ? --depth === 0 : depth === 1 && !token[1]) {
            parts.push(json.slice(start, index).trim());
            start = index + 1;
        }
    }
    return parts.filter(Boolean);
}

function members(json: string) {
    const parts = split(json);
    const found = new Map<string, string>();
    for (let at = 0; at < parts.length; at += 2) found.set(JSON.parse(parts[at]!), parts[at + 1]!);
    return found;
}

/** Undefined unless both values are objects, or both are arrays. */
function children({ path, old, now }: FieldChange): FieldChange[] | undefined {
    if (old?.[0] === '{' && now?.[0] === '{') {
        const [before, after] = [members(old), members(now)];
        return [...new Set([...before.keys(), ...after.keys()])].sort().map((name) => ({
            path: /^[\p{L}\p{N}_-]+$/u.test(name)
                ? `${path}${path && '.'}${name}`
                : `${path}[${JSON.stringify(name)}]`,
            old: before.get(name),
            now: after.get(name),
        }));
    }
    if (old?.[0] !== '[' || now?.[0] !== '[') return undefined;
    const [before, after] = [split(old), split(now)];
    // Without the common end, one inserted or removed element is one change.
    while (before.length && before.at(-1) === after.at(-1)) {
        before.pop();
        after.pop();
    }
    return Array.from({ length: Math.max(before.length, after.length) }, (_, at) => ({
        path: `${path}[${at}]`,
        old: before[at],
        now: after[at],
    }));
}

function collect(field: FieldChange, depth: number): FieldChange[] {
    if (field.old === field.now) return [];
    const inner = depth < DEPTH_MAX ? children(field) : undefined;
    return inner?.flatMap((child) => collect(child, depth + 1)) ?? [field];
}

/** The fields that differ, like `rollout: 10 → 100`. Empty unless both values are JSON documents. */
export function changedFields({ prev, value }: Change, charsMax: number) {
    if (prev?.value === undefined || value === undefined) return [];
    try {
        JSON.parse(prev.value);
        JSON.parse(value);
    } catch {
        return [];
    }
    const none = t('(none)', '(nada)');
    const fields = collect({ path: '', old: prev.value.trim(), now: value.trim() }, 0);
    return fields
        .filter(({ path }) => path)
        .map(({ path, old = none, now = none }) => {
            const values = excerpts(old, now, charsMax).join(' → ');
            return `${sanitize(path, LINE_MAX_CHARS)}: ${values}`;
        });
}

/** Short parts of two texts that include their first difference. */
export function excerpts(old: string, now: string, charsMax: number) {
    let common = 0;
    while (common < old.length && old[common] === now[common]) common++;
    const fits = Math.max(old.length, now.length) <= charsMax || old === now;
    const skipped = fits ? 0 : Math.max(common - CONTEXT_CHARS, 0);
    return [old, now].map((text) => (skipped ? '…' : '') + sanitize(text.slice(skipped), charsMax));
}

export function describeBinary(item: Item) {
    const bytes = size(item.value_bytes ?? decodeValue(item).length);
    return t(`(${bytes}, not text)`, `(${bytes}, no es texto)`);
}

/** Unchanged lines, of which only those next to a difference stay. */
function fold(lines: string[], isFirst: boolean, isLast: boolean) {
    const head = isFirst ? 0 : CONTEXT_LINES;
    const tail = isLast ? 0 : CONTEXT_LINES;
    const hidden = lines.length - head - tail;
    if (hidden < 2) return lines;
    const note = t(`… ${count(hidden)} unchanged lines`, `… ${count(hidden)} líneas sin cambios`);
    return [...lines.slice(0, head), note, ...lines.slice(head + hidden)];
}

/** Undefined if the comparison takes too long. */
function changedLines({ prev, value }: Change) {
    const withEnd = (text = '') => text.replace(/([^\n])$/, '$1\n');
    const parts = diffLines(withEnd(prev?.value), withEnd(value), { timeout: 200 });
    return parts?.flatMap(({ added, removed, value }, at) => {
        const mark = added ? '+' : removed ? '-' : ' ';
        const lines = value.split('\n').slice(0, -1);
        const marked = lines.map((line) => `${mark} ${sanitize(line, LINE_MAX_CHARS)}`);
        return added || removed ? marked : fold(marked, at === 0, at === parts.length - 1);
    });
}

export function Diff({ change }: { change: Change }) {
    const sides = [change, change.prev];
    if (sides.some((it) => it?.damaged || it?.value_base64 !== undefined)) return null;
    const fields = changedFields(change, LINE_MAX_CHARS).map((field) => `  ${field}`);
    const lines = fields.length ? fields : changedLines(change);
    const isTruncated =
        !lines ||
        lines.length > LINES_SHOWN ||
        lines.some((line) => line.length > LINE_MAX_CHARS) ||
        sides.some((it) => it?.value_bytes);
    return (
        <>
            <pre class="value diff" translate={false} tabIndex={0}>
                {lines?.slice(0, LINES_SHOWN).map((line) => {
                    if (line[0] === '+') return <ins>{`${line}\n`}</ins>;
                    return line[0] === '-' ? <del>{`${line}\n`}</del> : `${line}\n`;
                })}
            </pre>
            {isTruncated && (
                <p class="hint">
                    {t('The whole diff:', 'Todas las diferencias:')}{' '}
                    <code>bitacora log --diff</code>
                </p>
            )}
        </>
    );
}
