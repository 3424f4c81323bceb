// Requests to one node: the one that served the UI, or another member after a failover.

import { useEffect, useState } from 'preact/hooks';
import { fromText, toHex } from './bytes';
import { isVisible, printf, quote } from './shell';
import { readStored, store } from './storage';

export let token = readStored<string>('sessionStorage', 'token') ?? '';

export function setToken(text: string) {
    token = text;
    store('sessionStorage', 'token', text || undefined);
}

export let origin = location.origin;
/** Ends the requests to that origin after a failover. A node that hangs would never end them. */
let connection = new AbortController();

/** Sends the request to all these origins, and from now on uses the first whose response fits. */
export async function failOver<T>(
    origins: string[],
    path: string,
    fits: (response: T) => boolean,
    signal: AbortSignal,
) {
    const ask = async (candidate: string) => {
        const response = await fetchJson<T>({ path, origin: candidate }, signal);
        if (!fits(response)) throw new Error(`${candidate} does not fit`);
        return [candidate, response] as const;
    };
    const [found, response] = await Promise.any(origins.map(ask));
    if (found !== origin) {
        origin = found;
        connection.abort();
        connection = new AbortController();
    }
    return response;
}

/** A little longer than a node waits for a membership change. */
const TIMEOUT_MS = 12_000;
const RETRY_MS = 2000;
/** Data this stale triggers a warning. */
export const STALE_MS = 2000;
/** A stream has a bookmark every 5 s. */
const IDLE_TIMEOUT_MS = 8000;
/** A write is retried this long, which is enough for an election and a failover of the UI. */
const WRITE_DEADLINE_MS = 15_000;
const WRITE_RETRY_MS = 500;
/** An error with one of these holds for all attempts of a write, because it comes from the log. */
const SETTLING_STATUSES = [404, 409, 412, 422];
const INSUFFICIENT_STORAGE = 507;

export interface Request {
    method?: 'PUT' | 'POST' | 'DELETE';
    origin?: string;
    path: string;
    headers?: Record<string, string>;
    body?: string;
    /** The reason for a write. */
    message?: string;
    /** Instead of that of the session. */
    token?: string;
}

/** An error response. Status 0 means that there was no response. */
export interface Problem {
    status: number;
    code?: string;
    detail: string;
    outcome?: 'not_applied' | 'unknown' | 'applied';
    /** With `compacted`: where the history begins. */
    first_index?: number;
    /** With the outcome `applied`. */
    receipt?: unknown;
}

class ApiError extends Error {
    constructor(readonly problem: Problem) {
        super(problem.detail);
    }
}

export const toProblem = (error: unknown): Problem =>
    error instanceof ApiError ? error.problem : { status: 0, detail: String(error) };

/** Whether the same token will always get this error. */
export const isAuthError = (problem?: Problem) =>
    problem?.status === 401 || problem?.status === 403;

/** Whether the same request may succeed later. */
export const isTransient = ({ status }: Problem) =>
    status === 0 || (status >= 500 && status !== INSUFFICIENT_STORAGE);

/** `fetch` takes one character for each byte of a header. */
const messageHeader = (message?: string) =>
    message ? { 'Bitacora-Message': String.fromCharCode(...fromText(message)) } : undefined;

/** Sends a request. Throws unless the status is a success. */
export async function send(request: Request, signal = AbortSignal.timeout(TIMEOUT_MS)) {
    const bearer = request.token ?? token;
    const response = await fetch((request.origin ?? origin) + request.path, {
        method: request.method,
        headers: {
            ...request.headers,
            ...messageHeader(request.message),
            ...(bearer && { Authorization: `Bearer ${bearer}` }),
        },
        // With a string, the browser would add a content type, and the node would store it.
        body: request.body === undefined ? undefined : fromText(request.body),
        cache: 'no-store',
        signal: AbortSignal.any([signal, connection.signal]),
    });
    if (response.ok) return response;
    const { status, statusText: detail } = response;
    throw new ApiError({ detail, ...(await response.json().catch(() => ({}))), status });
}

/** Whether the node that has sent a response may lack recent writes. */
export const mayBeStale = (response: Response) =>
    Number(response.headers.get('Bitacora-Staleness-Ms') ?? Infinity) > STALE_MS;

export async function fetchJson<T>(request: Request, signal?: AbortSignal): Promise<T> {
    return (await send(request, signal)).json();
}

/** A write that takes effect at most once, however often it is sent. */
export class IdempotentWrite {
    private readonly id = toHex(crypto.getRandomValues(new Uint8Array(16))).replaceAll(' ', '');
    /** By both clocks: the monotonic one may stop during a suspend, and the other be set back. */
    private readonly started = { monotonic: performance.now(), wall: Date.now() };
    /** Whether an attempt may have been applied. */
    isInDoubt = false;

    constructor(readonly request: Request) {}

    /** Retries transient errors. The outcome of its error is that of all attempts. */
    async send<T>(message: string): Promise<T> {
        const deadline = Date.now() + WRITE_DEADLINE_MS;
        for (;;) {
            try {
                const request = { ...this.request, message, headers: this.headers() };
                const receipt = await fetchJson<T>(request);
                this.isInDoubt = false;
                return receipt;
            } catch (error) {
                const problem = this.addFailure(toProblem(error));
                if (problem.outcome === 'applied') return problem.receipt as T;
                if (!isTransient(problem) || Date.now() > deadline) throw new ApiError(problem);
            }
            await sleep(WRITE_RETRY_MS);
        }
    }

    private headers() {
        const headers: Record<string, string> = { 'Idempotency-Key': this.id };
        if (this.isInDoubt) {
            const { monotonic, wall } = this.started;
            const age = Math.max(performance.now() - monotonic, Date.now() - wall);
            headers['Bitacora-Write-Age-Ms'] = String(Math.ceil(age));
        }
        return headers;
    }

    private addFailure(problem: Problem): Problem {
        const { status, code } = problem;
        const isRefused = status >= 400 && status < 500;
        const outcome = problem.outcome ?? (isRefused ? 'not_applied' : 'unknown');
        // A response without a code is from a proxy, which knows nothing of earlier attempts.
        if (outcome === 'applied' || (code && SETTLING_STATUSES.includes(status))) {
            this.isInDoubt = false;
            return { ...problem, outcome };
        }
        if (outcome !== 'not_applied') this.isInDoubt = true;
        return { ...problem, outcome: this.isInDoubt ? 'unknown' : 'not_applied' };
    }
}

const visibilityChange = (signal: AbortSignal, then: () => void) =>
    document.addEventListener('visibilitychange', then, { once: true, signal });

/**
 * The lines of a stream, as they arrive. The request ends when the caller stops reading. A hidden
 * page has no stream, because a browser opens only six connections to a node for all its tabs.
 */
export async function* lines<T extends object>(path: string, signal: AbortSignal) {
    if (document.hidden) return new Promise<void>((resolve) => visibilityChange(signal, resolve));
    const ended = new AbortController();
    const beforeIdle = <T>(waiting: Promise<T>) => {
        const timer = setTimeout(() => ended.abort(), IDLE_TIMEOUT_MS);
        return waiting.finally(() => clearTimeout(timer));
    };
    try {
        const response = await beforeIdle(send({ path }, AbortSignal.any([signal, ended.signal])));
        const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
        visibilityChange(ended.signal, () => ended.abort());
        for (let rest = ''; ;) {
            const { value, done } = await beforeIdle(reader.read());
            if (done) return;
            const parts = (rest + value).split('\n');
            rest = parts.pop()!;
            for (const part of parts) yield JSON.parse(part) as T;
        }
    } finally {
        ended.abort();
    }
}

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Runs `poll` repeatedly, at most once per `intervalMs`, while the component is mounted and
 * `deps` are unchanged, until an error that is not transient. Returns the last error; `poll` calls
 * `onSuccess` to clear it.
 */
export function usePolling(
    poll: (signal: AbortSignal, onSuccess: () => void) => Promise<void>,
    intervalMs: number,
    deps: unknown[],
) {
    const [problem, setProblem] = useState<Problem>();
    useEffect(() => {
        const stop = new AbortController();
        const onSuccess = () => setProblem(undefined);
        const run = async () => {
            while (!stop.signal.aborted) {
                const due = sleep(intervalMs);
                try {
                    await poll(stop.signal, onSuccess);
                } catch (error) {
                    if (stop.signal.aborted) return;
                    setProblem(toProblem(error));
                    if (!isTransient(toProblem(error))) return;
                    await sleep(Math.min(intervalMs, RETRY_MS));
                    continue;
                }
                await due;
            }
        };
        setProblem(undefined);
        run();
        return () => stop.abort();
    }, deps);
    return problem;
}

export const untilAborted = (signal: AbortSignal) =>
    new Promise((resolve) => signal.addEventListener('abort', resolve));

/** Loads once for each value of `deps`. Until then, the value is that of the earlier `deps`. */
export function useLoad<T>(load: (signal: AbortSignal) => Promise<T>, deps: unknown[]) {
    const [found, setFound] = useState<{ value: T; deps: unknown[] }>();
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        const value = await load(signal);
        signal.throwIfAborted();
        setFound({ value, deps });
        onSuccess();
        await untilAborted(signal);
    };
    const problem = usePolling(poll, RETRY_MS, deps);
    const isCurrent = Boolean(found?.deps.every((it, at) => it === deps[at]));
    return { value: found?.value, isCurrent, problem };
}

/** The same signal, with a deadline. */
export const withTimeout = (signal: AbortSignal, ms = TIMEOUT_MS) =>
    AbortSignal.any([signal, AbortSignal.timeout(ms)]);

/** Runs a button's action, one at a time, and keeps its error. */
export function useAction() {
    const [state, setState] = useState<{ isBusy?: boolean; problem?: Problem }>({});
    const run = async (action: () => Promise<void>) => {
        if (state.isBusy) return;
        setState({ isBusy: true });
        try {
            await action();
            setState({});
        } catch (error) {
            setState({ problem: toProblem(error) });
        }
    };
    return { ...state, run, clear: () => setState(({ isBusy }) => ({ isBusy })) };
}

/** The same request as a command line. It never has the token itself. */
export function curl({ method, path, headers = {}, body }: Request) {
    const args = ['curl'];
    if (origin.startsWith('https:')) args.push('--cacert ca.pem');
    if (token) args.push('--oauth2-bearer "$BITACORA_TOKEN"');
    if (method) args.push('-X', method);
    for (const [name, value] of Object.entries(headers))
        args.push('-H', quote(`${name}: ${value}`));
    args.push(quote(origin + path));
    if (body !== undefined && !isVisible(body))
        return `${printf(fromText(body))} | ${args.join(' ')} --data-binary @-`;
    // After -d, a text that begins with @ names a file.
    if (body !== undefined) args.push(body.startsWith('@') ? '--data-raw' : '-d', quote(body));
    return args.join(' ');
}
