// Requests to one node: the one that served the UI, or another member after a failover.

import { useEffect, useState } from 'preact/hooks';
import { fromText } from './bytes';

/** Only in memory: it is gone when the page is closed or reloaded. */
export let token = '';

export function setToken(text: string) {
    token = text;
}

let origin = location.origin;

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
    origin = found;
    return response;
}

/** A little longer than a node waits for a membership change. */
const TIMEOUT_MS = 12_000;
const RETRY_MS = 2000;

export interface Request {
    method?: 'PUT' | 'POST' | 'DELETE';
    origin?: string;
    path: string;
    headers?: Record<string, string>;
    body?: string;
    /** The reason for a write. */
    message?: string;
}

/** An error response. Status 0 means that there was no response. */
export interface Problem {
    status: number;
    code?: string;
    detail: string;
    outcome?: 'not_applied' | 'unknown' | 'applied';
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

/** `fetch` takes one character for each byte of a header. */
const messageHeader = (message?: string) =>
    message ? { 'Bitacora-Message': String.fromCharCode(...fromText(message)) } : undefined;

/** Sends a request. Throws unless the status is a success. */
export async function send(request: Request, signal = AbortSignal.timeout(TIMEOUT_MS)) {
    const response = await fetch((request.origin ?? origin) + request.path, {
        method: request.method,
        headers: {
            ...request.headers,
            ...messageHeader(request.message),
            ...(token && { Authorization: `Bearer ${token}` }),
        },
        // With a string, the browser would add a content type, and the node would store it.
        body: request.body === undefined ? undefined : fromText(request.body),
        cache: 'no-store',
        signal,
    });
    if (response.ok) return response;
    const { status, statusText: detail } = response;
    throw new ApiError({ detail, ...(await response.json().catch(() => ({}))), status });
}

export async function fetchJson<T>(request: Request, signal?: AbortSignal): Promise<T> {
    return (await send(request, signal)).json();
}

const visibilityChange = (signal: AbortSignal, then: () => void) =>
    document.addEventListener('visibilitychange', then, { once: true, signal });

/**
 * The lines of a stream, as they arrive. The request ends when the caller stops reading. A hidden
 * page has no stream, because a browser opens only six connections to a node for all its tabs.
 */
export async function* lines<T extends object>(path: string, signal: AbortSignal) {
    if (document.hidden) return new Promise<void>((resolve) => visibilityChange(signal, resolve));
    const response = await send({ path }, signal);
    const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
    const ended = new AbortController();
    visibilityChange(ended.signal, () => reader.cancel().catch(() => {}));
    try {
        for (let rest = ''; ;) {
            const { value, done } = await reader.read();
            if (done) return;
            const parts = (rest + value).split('\n');
            rest = parts.pop()!;
            for (const part of parts) {
                const line = JSON.parse(part);
                if (line.error) throw new ApiError({ ...line, code: line.error, status: 503 });
                yield { line: line as T, bytes: part.length };
            }
        }
    } finally {
        ended.abort();
        reader.cancel().catch(() => {});
    }
}

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Runs `poll` repeatedly, at most once per `intervalMs`, while the component is mounted and
 * `deps` are unchanged. Returns the last error; `poll` calls `onSuccess` to clear it.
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
                    if (isAuthError(toProblem(error))) return;
                    await sleep(Math.min(intervalMs, RETRY_MS));
                }
                await due;
            }
        };
        run();
        return () => stop.abort();
    }, [token, ...deps]);
    return problem;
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
    const quoted = (word: string) =>
        /^[\w./:%-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
    const args = ['curl'];
    if (origin.startsWith('https:')) args.push('--cacert ca.pem');
    if (token) args.push('--oauth2-bearer "$BITACORA_TOKEN"');
    if (method) args.push('-X', method);
    for (const [name, value] of Object.entries(headers))
        args.push('-H', quoted(`${name}: ${value}`));
    args.push(quoted(origin + path));
    // After -d, a text that begins with @ names a file.
    if (body !== undefined) args.push(body.startsWith('@') ? '--data-raw' : '-d', quoted(body));
    return args.join(' ');
}
