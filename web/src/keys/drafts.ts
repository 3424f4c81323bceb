// Unsaved edits. They last as long as the tab.

import { type Bytes, decodeValue, fromHex, fromText, toBase64, toHexLines } from '../lib/bytes';
import { toText } from '../lib/bytes';
import { readStored, store, storedNames } from '../lib/storage';
import type { Item } from '../lib/types';
import { syntaxOfName, TYPES } from './formats';

export interface Draft {
    /** The version from which it has started. Undefined for a key that does not exist. */
    base?: Item;
    /** Whether an earlier base had a lease or a TTL. */
    hadExpiry?: boolean;
    /** Only for a new key. */
    name?: string;
    /** With its own line ends. */
    text: string;
    /** Whether the text is the bytes in hexadecimal. */
    isHex: boolean;
    /** Empty for none. While it is undefined, it follows from the extension of the name. */
    type?: string;
    reason: string;
}

export const toDraft = (base?: Item): Draft => ({
    base,
    text: base ? (base.value ?? toHexLines(decodeValue(base))) : '',
    isHex: base?.value_base64 !== undefined,
    type: base && (base.content_type ?? ''),
    reason: '',
});

export const hasSameContent = (one: Draft, other: Draft) =>
    one.text === other.text && one.type === other.type && one.name === other.name;

export function typeOf(draft: Draft, name: Bytes) {
    const syntax = syntaxOfName(name);
    return draft.type ?? (syntax ? TYPES[syntax] : '');
}

/** The key that a draft would write. Undefined if its hexadecimal digits are invalid. */
export function toItem(draft: Draft, name: Bytes): Item | undefined {
    const bytes = draft.isHex ? fromHex(draft.text) : fromText(draft.text);
    const value = bytes && toText(bytes);
    return (
        bytes && {
            ...(value === undefined ? { value_base64: toBase64(bytes) } : { value }),
            content_type: typeOf(draft, name) || undefined,
            modify_index: 0,
            version: 0,
        }
    );
}

/** Those of the current owner, by the URL of their editor. */
export const drafts = new Map<string, Draft>();
/** The start of their names in the storage. */
let storedAs = '';

/** After a token has been revoked, another person may sign in. The owner is empty on an open cluster. */
export function loadDrafts(owner: string) {
    if (storedAs === `draft ${owner} `) return;
    storedAs = `draft ${owner} `;
    drafts.clear();
    for (const name of storedNames('sessionStorage').filter((it) => it.startsWith(storedAs))) {
        drafts.set(name.slice(storedAs.length), readStored('sessionStorage', name)!);
    }
}

export function setDraft(hash: string, draft?: Draft) {
    if (draft) drafts.set(hash, draft);
    else drafts.delete(hash);
    store('sessionStorage', storedAs + hash, draft);
}

/** Also those of earlier owners. */
export function discardDrafts() {
    drafts.clear();
    for (const name of storedNames('sessionStorage').filter((it) => it.startsWith('draft '))) {
        store('sessionStorage', name, undefined);
    }
}

// The page cannot tell a reload from the end of its tab.
addEventListener('beforeunload', (event) => drafts.size > 0 && event.preventDefault());
