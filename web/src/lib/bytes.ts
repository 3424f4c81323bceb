// Keys and values are bytes, and any client may have written them.

import type { Pair } from './types';

export type Bytes = Uint8Array<ArrayBuffer>;

export const SLASH = 0x2f;
export const NO_BYTES: Bytes = new Uint8Array();

const encoder = new TextEncoder();

export const fromText = (text: string): Bytes => encoder.encode(text);

export const startsWith = (bytes: Bytes, prefix: Bytes) =>
    prefix.every((byte, at) => bytes[at] === byte);

/** In the order of keys. */
export function compareBytes(one: Bytes, other: Bytes) {
    const at = one.findIndex((byte, at) => byte !== other[at]);
    return at < 0 || at === other.length ? one.length - other.length : one[at]! - other[at]!;
}

/** The prefix up to the last slash. */
export const folderOf = (name: Bytes) => name.slice(0, name.lastIndexOf(SLASH) + 1);

/** Undefined if the bytes are not UTF-8. */
export function toText(bytes: Bytes) {
    try {
        return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
    } catch {
        return undefined;
    }
}

export const fromBase64 = (text: string): Bytes =>
    Uint8Array.from(atob(text), (it) => it.charCodeAt(0));

export const toBase64 = (bytes: Bytes) =>
    btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));

const byteToHex = (byte: number) => byte.toString(16).padStart(2, '0');

export const toHex = (bytes: Bytes) => Array.from(bytes, byteToHex).join(' ');

/** 16 bytes on each line. */
export const toHexLines = (bytes: Bytes) => toHex(bytes).replace(/(.{47}) /g, '$1\n');

/** Undefined if the text is not pairs of hexadecimal digits. */
export function fromHex(text: string): Bytes | undefined {
    const digits = text.replace(/\s/g, '');
    if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return undefined;
    return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

export const decodeKey = (pair: Pair) =>
    pair.key_base64 ? fromBase64(pair.key_base64) : fromText(pair.key ?? '');

export const decodeValue = (pair: Pair) =>
    pair.value_base64 ? fromBase64(pair.value_base64) : fromText(pair.value ?? '');

/** Percent-encodes for a path or a query. */
export const percentEncode = (bytes: Bytes) =>
    Array.from(bytes, (byte) => {
        const char = String.fromCharCode(byte);
        return /[\w.~-]/.test(char) ? char : `%${byteToHex(byte).toUpperCase()}`;
    }).join('');

/** The inverse of `percentEncode`. */
export const percentDecode = (text: string): Bytes =>
    Uint8Array.from(
        (text.match(/%[0-9a-f]{2}|[^]/giu) ?? []).flatMap((part) =>
            /^%../.test(part) ? parseInt(part.slice(1), 16) : [...fromText(part)],
        ),
    );

/** Invisible, or changing the direction of the text: with them, one key could look like another. */
export const HIDDEN_CHARS =
    /[\0-\b\n-\x1f\x7f-\x9f\xad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060\u2066-\u2069\ufeff]/g;

export const hasHiddenChars = (text: string) => text.search(HIDDEN_CHARS) >= 0;

const escapeChar = (char: string) => `\\u${char.codePointAt(0)!.toString(16).padStart(4, '0')}`;

/** The beginning of a text, safe to show: hidden characters appear as escapes, except newlines. */
export function sanitize(text: string, charsMax: number) {
    const start = text.length > charsMax ? `${text.slice(0, charsMax)}…` : text;
    // The cut may have split a character.
    const whole = start.replace(/[\ud800-\udbff]…$/, '…');
    return whole.replace(HIDDEN_CHARS, (it) => (it === '\n' ? it : escapeChar(it)));
}

/** The same for bytes: as text if possible, otherwise in hexadecimal. */
export function preview(bytes: Bytes, charsMax: number) {
    return sanitize(toText(bytes) ?? `0x ${toHex(bytes.slice(0, charsMax))}`, charsMax);
}

/** The same for a key or a part of one. It also escapes joiners, and spaces that HTML drops. */
export const formatKey = (bytes: Bytes, charsMax = 200) =>
    preview(bytes, charsMax).replace(
        /[\t\n\p{Default_Ignorable_Code_Point}]|^ | $| (?= )/gu,
        escapeChar,
    );

/** Whether the text has several lines, all of which end as on Windows. */
export const hasCrlf = (text: string) => text.includes('\r\n') && !/\r(?!\n)|(?<!\r)\n/.test(text);
