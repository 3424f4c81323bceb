// Checks, formats and merges texts.

import { applyEdits, format, type ParseError, parse, printParseErrorCode } from 'jsonc-parser';
import { merge as mergeLines } from 'node-diff3';
import { parseAllDocuments } from 'yaml';
import { hasCrlf } from '../lib/bytes';

export type Syntax = 'json' | 'yaml' | 'toml';

/** Lines and columns count from 1. */
export interface Mistake {
    line: number;
    column: number;
    message: string;
}

function mistakeAt(text: string, offset: number, message: string): Mistake {
    const lines = text.slice(0, offset).split('\n');
    return { line: lines.length, column: lines.at(-1)!.length + 1, message };
}

function checkJson(text: string) {
    try {
        JSON.parse(text);
        return undefined;
    } catch {
        // Its message has no position in some browsers.
    }
    const errors: ParseError[] = [];
    try {
        parse(text, errors, { disallowComments: true });
    } catch {
        // The nesting is too deep for this parser.
    }
    const [first] = errors;
    const code = first ? printParseErrorCode(first.error) : 'InvalidSymbol';
    const words = code.replace(/\B[A-Z]/g, (it) => ` ${it.toLowerCase()}`);
    return mistakeAt(text, first?.offset ?? 0, words);
}

function checkYaml(text: string) {
    // Like `bitacora edit`, it accepts a repeated key. Finding one would take quadratic time.
    const options = { prettyErrors: false, uniqueKeys: false };
    try {
        const all = parseAllDocuments(text, options);
        const [first] = 'empty' in all ? all.errors : all.flatMap((it) => it.errors);
        return first && mistakeAt(text, first.pos[0], first.message);
    } catch {
        return mistakeAt(text, 0, 'The nesting is too deep');
    }
}

/** The first mistake in a text. */
export const check = (text: string, syntax: 'json' | 'yaml'): Mistake | undefined =>
    syntax === 'json' ? checkJson(text) : checkYaml(text);

/** Indents JSON, and keeps each number as it is. */
export const formatJson = (text: string) =>
    applyEdits(text, format(text, undefined, { insertSpaces: true, tabSize: 2 }));

/**
 * A three-way merge by lines. Where both sides have changed a line, it marks them as git does, with
 * `label.a` for mine and `label.b` for theirs.
 */
export function merge(base: string, mine: string, theirs: string, label: { a: string; b: string }) {
    const hasMixedLineEnds = [base, mine, theirs].some((it) => it.includes('\r') && !hasCrlf(it));
    const toLines = (text: string) => text.split(hasMixedLineEnds ? '\n' : /\r?\n/);
    const { result } = mergeLines(toLines(mine), toLines(base), toLines(theirs), { label });
    // The editor never changes the line ends, so theirs are the newest.
    const isCrlf = !hasMixedLineEnds && hasCrlf(theirs.includes('\n') ? theirs : mine);
    return result.join(isCrlf ? '\r\n' : '\n');
}
