// The two languages. Each text has both of them where it is used, so none can be missing.

import { readStored, store } from './storage';

const preferred = readStored('localStorage', 'language') ?? navigator.language.slice(0, 2);
export let language = preferred === 'es' ? 'es' : 'en';

export function switchLanguage() {
    language = language === 'es' ? 'en' : 'es';
    store('localStorage', 'language', language);
}

export const t = (english: string, spanish: string) => (language === 'es' ? spanish : english);

/** Stored text, translated at render time, because the language may change. */
export type LazyText = () => string;

export const count = (value: number, digits = 0) =>
    value.toLocaleString(language, {
        minimumFractionDigits: digits,
        maximumFractionDigits: digits,
    });

export const ms = (value: number) => `${count(value, value < 100 ? 2 : 0)}\u00a0ms`;

export const formatTime = (unixMs: number) =>
    new Date(unixMs).toLocaleTimeString(language, { hourCycle: 'h23' });

/** Like all times of the UI, in the browser's time zone. */
export const formatDateTime = (unixMs: number) =>
    new Date(unixMs).toLocaleString(language, {
        dateStyle: 'medium',
        timeStyle: 'long',
        hourCycle: 'h23',
    });

/** Without the zone, and without the year if it is this one. */
export function formatShortDateTime(unixMs: number) {
    const date = new Date(unixMs);
    const year = date.getFullYear() === new Date().getFullYear() ? undefined : 'numeric';
    const day = date.toLocaleDateString(language, { year, month: 'short', day: 'numeric' });
    return `${day}, ${formatTime(unixMs)}`;
}

/** Like `1 key` or `2 keys`, from the singular in both languages. */
export const plural = (value: number, english: string, spanish: string) =>
    `${count(value)} ${t(english, spanish)}${value === 1 ? '' : 's'}`;

/** Like `2 written`, for keys. Only the Spanish participle has a plural. */
export const tally = (keys: number, english: string, spanish: string) =>
    language === 'es' ? plural(keys, english, spanish) : `${count(keys)} ${english}`;

export const countKeys = (keys: number) => plural(keys, 'key', 'clave');

export const formatList = (names: string[]) => new Intl.ListFormat(language).format(names);

export function size(bytes: number) {
    const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
    const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
    return `${count(bytes / 1024 ** power, power ? 1 : 0)}\u00a0${units[power]}`;
}
