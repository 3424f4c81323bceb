// The two languages. Each text has both of them where it is used, so none can be missing.

export let language = navigator.language.startsWith('es') ? 'es' : 'en';

export function switchLanguage() {
    language = language === 'es' ? 'en' : 'es';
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

/** In UTC, like the dates in the filters of the log and the output of the command line. */
export const formatDateTime = (unixMs: number) =>
    new Date(unixMs).toLocaleString(language, {
        dateStyle: 'medium',
        timeStyle: 'long',
        timeZone: 'UTC',
        hourCycle: 'h23',
    });

export const formatList = (names: string[]) => new Intl.ListFormat(language).format(names);

export function size(bytes: number) {
    const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
    const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
    return `${count(bytes / 1024 ** power, power ? 1 : 0)}\u00a0${units[power]}`;
}
