// The words of the commands that people paste into a POSIX shell.

import { type Bytes, fromText, toText } from './bytes';

const LINE_FEED = 0x0a;

/** A terminal acts on control characters, and nobody can check invisible ones. */
export const isVisible = (text: string) =>
    !/[\p{Cc}\p{Default_Ignorable_Code_Point}]|(?! )\p{White_Space}/u.test(text);

/** The command that prints these bytes. */
export function printf(bytes: Bytes) {
    const format = Array.from(bytes, (byte) => {
        const char = String.fromCharCode(byte);
        return /[\w ./:=",{}]/.test(char) ? char : `\\${byte.toString(8).padStart(3, '0')}`;
    });
    return `printf '${format.join('')}'`;
}

/** Whether a shell can pass these bytes as an argument of bitacora, which must be text. */
export const canPass = (bytes: Bytes) =>
    toText(bytes) !== undefined && !bytes.includes(0) && bytes.at(-1) !== LINE_FEED;

/** One word, if `canPass` holds for it. */
export function quote(word: string) {
    if (!isVisible(word)) return `"$(${printf(fromText(word))})"`;
    return /^[\w./:%-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
}
