// Who uses the UI, and what they may do.

import { createContext } from 'preact';
import { useContext } from 'preact/hooks';
import { type Bytes, compareBytes, fromBase64, fromText, startsWith } from './bytes';
import type { Token, TokenPrefix } from './types';

/** One key, or all keys with a prefix. */
export type Scope = { key: Bytes; prefix?: undefined } | { prefix: Bytes; key?: undefined };

const decodePrefix = (it: TokenPrefix) =>
    typeof it === 'string' ? fromText(it) : fromBase64(it.base64);

const covers = (prefixes: Bytes[], name: Bytes) => prefixes.some((it) => startsWith(name, it));

/** In order, and without those that another one covers. */
function minimize(prefixes: Bytes[]) {
    const sorted = prefixes.toSorted(compareBytes);
    return sorted.filter((it, at) => !covers(sorted.slice(0, at), it));
}

export class Session {
    /** The author of its writes. Undefined if they are anonymous. */
    readonly name?: string;
    /** Whether the node requires no token. */
    readonly isOpen: boolean;
    readonly isAdmin: boolean;
    readonly maySeeCluster: boolean;
    readonly readable: Bytes[];
    /** Each write of the UI has a condition, so it needs the rights to read and to write. */
    readonly editable: Bytes[];

    constructor(readonly token: Token) {
        this.name = token.name ?? token.author;
        this.isOpen = token.name === null;
        this.isAdmin = token.admin;
        this.maySeeCluster = token.admin || Boolean(token.metrics);
        const decode = (all: TokenPrefix[] = []) => (token.admin ? [''] : all).map(decodePrefix);
        const read = decode(token.read);
        const write = decode(token.write);
        this.readable = minimize(read);
        this.editable = minimize(
            [...read, ...write].filter((it) => covers(read, it) && covers(write, it)),
        );
    }

    /** Whether it may read this key, or all keys with this prefix. */
    mayRead = (name: Bytes) => covers(this.readable, name);

    mayEdit = (key: Bytes) => covers(this.editable, key);

    mayEditSome = ({ key, prefix }: Scope) =>
        key
            ? this.mayEdit(key)
            : this.mayEdit(prefix) || this.editable.some((it) => startsWith(it, prefix));
}

export const SessionContext = createContext(new Session({ name: '', admin: false }));

export const useSession = () => useContext(SessionContext);
