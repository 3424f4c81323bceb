// Keys and values are bytes, and any client may have written them.

import type { Pair } from './types';

export type Bytes = Uint8Array<ArrayBuffer>;

export const fromText = (text: string): Bytes => new TextEncoder().encode(text);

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

/**
 * The beginning of a text, safe to show. Characters that are invisible or change the direction of
 * the text appear as escapes: with them, one key could look like another.
 */
export function sanitize(text: string, charsMax: number) {
    const start = text.length > charsMax ? `${text.slice(0, charsMax)}…` : text;
    const hidden =
        /[\0-\b\v-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g;
    const escape = (it: string) => `\\u${it.charCodeAt(0).toString(16).padStart(4, '0')}`;
    // The cut may have split a character.
    return start.replace(/[\ud800-\udbff]…$/, '…').replace(hidden, escape);
}

/** The same for bytes: as text if possible, otherwise in hexadecimal. */
export function preview(bytes: Bytes, charsMax: number) {
    return sanitize(toText(bytes) ?? `0x ${toHex(bytes.slice(0, charsMax))}`, charsMax);
}
