// The response fields that the UI uses. `GET /openapi.json` describes all of them.

export interface Ack {
    node: string;
    role: 'leader' | 'follower';
    state?: 'durable' | 'pending';
    ms?: number;
    sent_ms?: number;
}

/** What a receipt and a write in an activity have in common. */
export interface Write {
    index: number;
    term: number;
    acks: Ack[];
    quorum: number;
    committed_ms?: number;
}

export interface Receipt extends Write {
    /** Only for a transaction: whether its conditions held. */
    succeeded?: boolean;
}

export interface Vote {
    term: number;
    pre_vote: boolean;
    voter: string;
    at_ms: number;
    granted: boolean | null;
    ms: number | null;
}

export interface Activity {
    now_ms: number;
    report: {
        role: 'leader' | 'follower' | 'candidate' | 'learner';
        term: number;
        applied_index: number | null;
        disk_free_bytes: number | null;
        disk_full: boolean;
        fsync_p50_ms: number | null;
        faults: string[] | null;
    };
    view: {
        cluster_id: string;
        leader: string | null;
        view: 'leader' | 'own';
        writable: boolean | null;
        fault_tolerance: number | null;
        members: {
            raft_id: number;
            reachable: boolean | null;
            healthy: boolean | null;
            lag_entries: number | null;
            faults: { kind: string }[] | null;
        }[];
    };
    heartbeats: number;
    writes: Write[];
    syncs: { first_index: number; last_index: number; ms: number }[];
    votes: Vote[];
}

export interface Member {
    name: string;
    raft_id: number;
    url: string;
    role: 'voter' | 'learner';
    activity: Activity | null;
}

export interface Activities {
    served_by: string;
    origins: string[];
    nodes: Member[];
}

/** A key, and perhaps its value. Bytes that are not UTF-8 are in base64. */
export interface Pair {
    key?: string;
    key_base64?: string;
    value?: string;
    value_base64?: string;
}

export interface Item extends Pair {
    content_type?: string;
    /** In a summary: the length of a value that is truncated. */
    value_bytes?: number;
    /** In the log: the node cannot read the value. */
    damaged?: boolean;
    /** In the log: an administrator has erased the value. */
    erased?: boolean;
    lease?: string;
    modify_index: number;
    version: number;
}

export interface Page {
    items: Item[];
    folders?: { prefix?: string; prefix_base64?: string; count: number }[];
    next_cursor: string | null;
    index: number | null;
    lease_ttls_ms?: Record<string, number>;
    /** The leases that `ttl=` has created. The others belong to clients. */
    implicit_leases?: string[];
}

export interface Change extends Item {
    op: 'put' | 'delete';
    prev?: Item;
    /** The TTL that this change has given the key. */
    ttl_ms?: number;
}

/** A line of the log. */
export interface LogRecord {
    /** In a summary: how many more keys or changes it has. */
    omitted?: number;
    /** How many of its keys the filters have left out. */
    other_keys?: number;
    /** Before the complete history: some of its changes were removed. */
    partial?: boolean;
    /** Of a discard or an erasure: who has made the token of its author. */
    makers?: string[];
    /** Of a retention that spares the last changes of each key. */
    last_changes_from?: number;
    message?: string;
    token?: Token;
    index: number;
    term: number;
    time_ms: number;
    author: string;
    kind: string;
    outcome: 'applied' | 'rejected' | 'duplicate';
    reason?: string;
    duplicate_of?: number;
    undoes?: number;
    until?: number;
    limit?: string;
    node?: string;
    voters?: string[];
    action?: string;
    name?: string;
    keys?: Pair[];
    changes?: Change[];
}

export type TokenPrefix = string | { base64: string };

export interface Token {
    /** Null if the node requires no token. */
    name: string | null;
    /** On such a node: the name of a valid token. */
    author?: string;
    admin: boolean;
    metrics?: boolean;
    read?: TokenPrefix[];
    write?: TokenPrefix[];
    expires_ms?: number;
}

export interface Finding {
    severity: 'ok' | 'note' | 'warning' | 'critical';
    code: string;
    node: string | null;
    message: string;
    action: string;
}

export interface Diagnosis {
    leader: string | null;
    findings: Finding[];
}

interface Membership {
    voters: string[];
    fault_tolerance: number;
}

export interface Plan {
    change: string;
    allowed: boolean;
    objections: { reason: string }[];
    notes: string[];
    before: Membership;
    after: Membership;
}
