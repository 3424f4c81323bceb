// The rules of a rollback. `bitacora rollback` has the same ones, in crates/cli/src/reconcile, and
// both are tested with tests/data/rollback-cases.json.

import { type Bytes, decodeValue, toBase64 } from '../lib/bytes';
import type { Item } from '../lib/types';
import { isUnchanged, type Pair } from './read';
import { isStill, transaction } from './transaction';

/** The limits of a transaction on a node with the default options, with a condition for each key. */
const KEYS_MAX = 2048;
const MAX_BYTES = 3 << 20;
/** The JSON of a condition and an operation, without keys and values. */
const CHANGE_OVERHEAD_BYTES = 224;
/** The TTLs that the HTTP API grants. etcd's API grants others. */
const TTL_MIN_MS = 1000;
const TTL_MAX_MS = 365 * 24 * 3600 * 1000;
/** How many of the keys that it leaves alone a plan names, for each reason. */
const NAMED_MAX = 100;

/** Keys that differ, and that the rollback leaves alone for one reason. */
export class LeftAlone {
    count = 0;
    readonly named: { name: Bytes; lease?: string; modifyIndex?: number }[] = [];

    add({ name, from, to }: Pair) {
        if (++this.count > NAMED_MAX) return;
        const leased = [from, to].find((it) => it?.expiry.kind === 'lease');
        this.named.push({ name, lease: leased?.lease, modifyIndex: from?.modify_index });
    }
}

const base64Length = (bytes: Bytes) => 4 * Math.ceil(bytes.length / 3);
const typeLength = (item: Item) => item.content_type?.length ?? 0;

/** An upper bound for the size of a change in a request, and in the undo of that request. */
function changeBytes({ name, from, to }: Pair) {
    const put = to ? base64Length(decodeValue(to)) + 2 * typeLength(to) : 0;
    const stored = from ? decodeValue(from).length + typeLength(from) : 0;
    return CHANGE_OVERHEAD_BYTES + 2 * base64Length(name) + Math.max(put, stored);
}

/** In its pairs, `from` is the key now, and `to` what it should be. */
export class Plan {
    /** Incomplete unless the plan is atomic. */
    readonly changes: Pair[] = [];
    written = 0;
    deleted = 0;
    unchanged = 0;
    /** Keys that were created since, and that only pruning deletes. */
    readonly kept = new LeftAlone();
    /** Keys that have or had a client's lease. One may be a lock, or the name of a leader. */
    readonly skipped = new LeftAlone();
    /** Keys that the token may not write. */
    readonly denied = new LeftAlone();
    private bytes = 0;

    constructor(
        readonly prunes: boolean,
        private readonly mayEdit: (key: Bytes) => boolean,
        /** No write overtakes a change or an erasure of its key after this entry. */
        readonly readAt: number,
    ) {}

    add(pair: Pair) {
        const isLeased = [pair.from, pair.to].some((it) => it?.expiry.kind === 'lease');
        if (isUnchanged(pair)) this.unchanged++;
        else if (!pair.to && !this.prunes) this.kept.add(pair);
        else if (isLeased) this.skipped.add(pair);
        else if (!this.mayEdit(pair.name)) this.denied.add(pair);
        else this.addChange(pair);
    }

    private addChange(pair: Pair) {
        if (pair.to) this.written++;
        else this.deleted++;
        this.bytes += changeBytes(pair);
        if (this.isAtomic) this.changes.push(pair);
    }

    /** Whether it fits into one transaction that can be undone. */
    get isAtomic() {
        return this.written + this.deleted <= KEYS_MAX && this.bytes <= MAX_BYTES;
    }
}

function operation({ name, to }: Pair) {
    const key_base64 = toBase64(name);
    if (!to) return { op: 'delete', key_base64 };
    const ttlMs = to.expiry.kind === 'ttl' ? (to.expiry.ttlMs ?? 0) : undefined;
    return {
        key_base64,
        value_base64: toBase64(decodeValue(to)),
        content_type: to.content_type,
        exact: true,
        ttl:
            ttlMs === undefined
                ? undefined
                : `${Math.min(Math.max(ttlMs, TTL_MIN_MS), TTL_MAX_MS)}ms`,
    };
}

/** Makes all these changes, or none. */
export const toRequest = (changes: Pair[], readAt: number) =>
    transaction(
        changes.map(({ name, from }) => ({ ...isStill(name, from), read_at: readAt })),
        changes.map(operation),
    );
