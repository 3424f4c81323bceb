// The part of the URL after `#`: a section, and its parameters, as in `#log?key=price`.

import { type Bytes, percentDecode, percentEncode } from './bytes';

export type Params = Record<string, Bytes | undefined>;

export const currentSection = () => location.hash.split('?')[0]!;

export function currentParams(): Params {
    const pairs = location.hash.replace(/^[^?]*\??/, '').split('&');
    const entries = pairs.map((pair) => /^(\w+)=(.+)$/.exec(pair)?.slice(1) ?? []);
    return Object.fromEntries(
        entries.flatMap(([name, value]) => (name ? [[name, percentDecode(value!)]] : [])),
    );
}

/** Omits empty parameters. */
export const toQuery = (params: Params) =>
    Object.entries(params)
        .flatMap(([name, value]) => (value?.length ? `${name}=${percentEncode(value)}` : []))
        .join('&');

export const toHash = (section: string, params: Params) =>
    [section, toQuery(params)].filter(Boolean).join('?');

/** Changes the URL without a new step for the browser's Back button, for example while typing. */
export function replaceHash(hash: string) {
    history.replaceState(null, '', hash);
    dispatchEvent(new Event('hashchange'));
}
