// The rows of the diff of two values: text by line, and other bytes in hexadecimal.

import { diffLines } from 'diff';
import { decodeValue, hasCrlf, toHexLines } from '../lib/bytes';
import { plural, t } from '../lib/i18n';
import type { Item } from '../lib/types';

/** Unchanged lines before and after each difference. */
const CONTEXT_LINES = 3;
/** After this time, the diff replaces all lines. */
const TIMEOUT_MS = 200;

export interface Line {
    sign: ' ' | '-' | '+';
    text: string;
    oldNumber?: number;
    newNumber?: number;
    /** The line that it replaces, or that replaces it. */
    counterpart?: string;
}

/** A line, or a note about lines that are not shown. */
export type Row = Line | string;

/** How many characters two texts have in common at their start, and then at their end. */
export function commonEnds(one: string, other: string) {
    const shorter = Math.min(one.length, other.length);
    let start = 0;
    while (start < shorter && one[start] === other[start]) start++;
    let end = 0;
    while (start + end < shorter && one.at(-1 - end) === other.at(-1 - end)) end++;
    // A word, a number or a surrogate pair is not split.
    const isPart = (char = '') => /[\w\ud800-\udfff]/.test(char);
    const within = (at: number) => [one, other].some((it) => isPart(it.at(at)));
    const startMin = Math.max(start - 32, 0);
    if (within(start)) while (start > startMin && isPart(one[start - 1])) start--;
    const endMin = Math.max(end - 32, 0);
    if (within(-1 - end)) while (end > endMin && isPart(one.at(-end))) end--;
    return { start, end };
}

const toLines = (text: string) => text.split('\n').slice(0, -1);

/** Each line then ends with one newline. `describeLineEnds` tells what this hides. */
function normalize(text = '') {
    const unix = hasCrlf(text) ? text.replaceAll('\r\n', '\n') : text;
    return unix === '' || unix.endsWith('\n') ? unix : `${unix}\n`;
}

function describeLineEnds(old?: string, now?: string) {
    if (!old || !now) return [];
    const notes = [];
    if (hasCrlf(old) !== hasCrlf(now) && old.includes('\n') && now.includes('\n')) {
        const change = hasCrlf(old) ? 'CRLF → LF' : 'LF → CRLF';
        notes.push(`${t('line ends', 'finales de línea')}: ${change}`);
    }
    if (old.endsWith('\n') && !now.endsWith('\n')) {
        notes.push(t('removes the newline at the end', 'quita el salto de línea final'));
    } else if (!old.endsWith('\n') && now.endsWith('\n')) {
        notes.push(t('adds a newline at the end', 'añade un salto de línea final'));
    }
    return notes;
}

/** Unchanged lines, of which only those next to a difference stay. */
function fold(lines: Line[], isFirst: boolean, isLast: boolean): Row[] {
    const head = isFirst ? 0 : CONTEXT_LINES;
    const tail = isLast ? 0 : CONTEXT_LINES;
    const hidden = lines.length - head - tail;
    if (hidden < 2) return lines;
    const note = `${plural(hidden, 'line', 'línea')} ${t('unchanged', 'sin cambios')}`;
    return [...lines.slice(0, head), note, ...lines.slice(head + hidden)];
}

function compareLines(old: string, now: string) {
    const parts = diffLines(old, now, { timeout: TIMEOUT_MS }) ?? [
        { value: old, removed: true, added: false },
        { value: now, removed: false, added: true },
    ];
    let oldNumber = 0;
    let newNumber = 0;
    return parts.flatMap(({ added, removed, value }, at): Row[] => {
        const other = removed ? parts[at + 1] : parts[at - 1];
        const isPair = removed ? other?.added : added && other?.removed;
        const counterparts = isPair ? toLines(other!.value) : [];
        const lines = toLines(value).map((text, offset): Line => ({
            sign: added ? '+' : removed ? '-' : ' ',
            text,
            oldNumber: added ? undefined : ++oldNumber,
            newNumber: removed ? undefined : ++newNumber,
            counterpart: counterparts[offset],
        }));
        return added || removed ? lines : fold(lines, at === 0, at === parts.length - 1);
    });
}

/** A side is undefined if the key does not exist. */
export function diffRows(old?: Item, now?: Item): Row[] {
    if (old?.value_base64 === undefined && now?.value_base64 === undefined) {
        const lines = compareLines(normalize(old?.value), normalize(now?.value));
        return [...describeLineEnds(old?.value, now?.value), ...lines];
    }
    const hex = (item?: Item) => normalize(item && toHexLines(decodeValue(item)));
    const note = t('not UTF-8, so in hexadecimal', 'no es UTF-8, así que en hexadecimal');
    return [note, ...compareLines(hex(old), hex(now))];
}
