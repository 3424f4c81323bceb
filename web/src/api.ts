// Requests to the node that has served the page. The page asks no other host.

import { useEffect, useState } from 'preact/hooks';
import { fromText } from './bytes';

/** Only in memory: it is gone when the page is closed or loaded again. */
export let token = '';

export function setToken(text: string) {
    token = text;
}

/** A little longer than a node waits for a change of the members. */
const TIMEOUT_MS = 12_000;
const RETRY_MS = 2000;

export interface Request {
    method?: 'PUT' | 'POST' | 'DELETE';
    path: string;
    headers?: Record<string, string>;
    body?: string;
}

/** An error of the node. With the status 0, the node has not answered. */
export interface Problem {
    status: number;
    code?: string;
    detail: string;
    outcome?: 'not_applied' | 'unknown' | 'applied';
    first_index?: number;
}

class Failure extends Error {
    constructor(readonly problem: Problem) {
        super(problem.detail);
    }
}

export const problemOf = (error: unknown): Problem =>
    error instanceof Failure ? error.problem : { status: 0, detail: String(error) };

/** Whether the same token will always get this error. */
export const isRefusal = (problem?: Problem) => problem?.status === 401 || problem?.status === 403;

/** Sends a request. Throws unless the status is a success. */
export async function send(request: Request, signal = AbortSignal.timeout(TIMEOUT_MS)) {
    const response = await fetch(request.path, {
        method: request.method,
        headers: { ...request.headers, ...(token && { Authorization: `Bearer ${token}` }) },
        // With a text, the browser would add a content type, and the node would store it.
        body: request.body === undefined ? undefined : fromText(request.body),
        cache: 'no-store',
        signal,
    });
    if (response.ok) return response;
    const { status, statusText: detail } = response;
    throw new Failure({ detail, ...(await response.json().catch(() => ({}))), status });
}

export async function ask<T>(request: Request, signal?: AbortSignal): Promise<T> {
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
                if (line.error) throw new Failure({ ...line, code: line.error, status: 503 });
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
 * Runs `round` again and again, at most once in `everyMs`, while the component is shown and
 * `inputs` stay the same. Returns the error of the last round; `round` calls `isWell` to clear it.
 */
export function useRounds(
    round: (signal: AbortSignal, isWell: () => void) => Promise<void>,
    everyMs: number,
    inputs: unknown[],
) {
    const [problem, setProblem] = useState<Problem>();
    useEffect(() => {
        const stop = new AbortController();
        const isWell = () => setProblem(undefined);
        const run = async () => {
            while (!stop.signal.aborted) {
                const due = sleep(everyMs);
                try {
                    await round(stop.signal, isWell);
                } catch (error) {
                    if (stop.signal.aborted) return;
                    setProblem(problemOf(error));
                    if (isRefusal(problemOf(error))) return;
                    await sleep(Math.min(everyMs, RETRY_MS));
                }
                await due;
            }
        };
        run();
        return () => stop.abort();
    }, [token, ...inputs]);
    return problem;
}

/** The same signal, with a deadline. */
export const within = (signal: AbortSignal, ms = TIMEOUT_MS) =>
    AbortSignal.any([signal, AbortSignal.timeout(ms)]);

/** Runs what a button asks for, one thing at a time, and keeps its error. */
export function useAction() {
    const [state, setState] = useState<{ isBusy?: boolean; problem?: Problem }>({});
    const run = async (action: () => Promise<void>) => {
        if (state.isBusy) return;
        setState({ isBusy: true });
        try {
            await action();
            setState({});
        } catch (error) {
            setState({ problem: problemOf(error) });
        }
    };
    return { ...state, run, clear: () => setState(({ isBusy }) => ({ isBusy })) };
}

/** The same request as a command line. It never has the token itself. */
export function curl({ method, path, headers = {}, body }: Request) {
    const quoted = (word: string) =>
        /^[\w./:%-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
    const words = ['curl'];
    if (location.protocol === 'https:') words.push('--cacert ca.pem');
    if (token) words.push('--oauth2-bearer "$BITACORA_TOKEN"');
    if (method) words.push('-X', method);
    for (const [name, value] of Object.entries(headers))
        words.push('-H', quoted(`${name}: ${value}`));
    words.push(quoted(location.origin + path));
    // After -d, a text that begins with @ names a file.
    if (body !== undefined) words.push(body.startsWith('@') ? '--data-raw' : '-d', quoted(body));
    return words.join(' ');
}
