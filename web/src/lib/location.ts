// The part of the URL after `#`: a section, and its parameters, as in `#log?key=price`.

import { type Bytes, fromText, percentDecode, percentEncode, toText } from './bytes';

export type Params = Record<string, Bytes | undefined>;
export type Query = Record<string, Bytes | string | number | boolean | undefined>;

export const currentSection = () => location.hash.split('?')[0]!;

export function currentParams(hash = location.hash): Params {
    const pairs = hash.replace(/^[^?]*\??/, '').split('&');
    const entries = pairs.map((pair) => /^(\w+)=(.+)$/.exec(pair)?.slice(1) ?? []);
    return Object.fromEntries(
        entries.flatMap(([name, value]) => (name ? [[name, percentDecode(value!)]] : [])),
    );
}

export const textParam = (param?: Bytes) => param && toText(param);

export function indexParam(param?: Bytes) {
    const text = textParam(param) ?? '';
    return /^\d{1,15}$/.test(text) ? Number(text) : undefined;
}

/** For a URL of the UI or of the API. Omits empty parameters, and leaves slashes readable. */
export function toQuery(query: Query) {
    const pairs = Object.entries(query).flatMap(([name, value = '']) => {
        const bytes = typeof value === 'object' ? value : fromText(String(value));
        return bytes.length ? `${name}=${percentEncode(bytes).replaceAll('%2F', '/')}` : [];
    });
    return pairs.join('&');
}

export const toHash = (section: string, query: Query) =>
    [section, toQuery(query)].filter(Boolean).join('?');

export const recordHash = (record: number) => toHash('#log', { record });

/** Changes the URL without a new step for the browser's Back button, for example while typing. */
export function replaceHash(hash: string) {
    history.replaceState(null, '', hash);
    dispatchEvent(new Event('hashchange'));
}
