// The retry loop, without a browser. The Rust and Python clients get the same table.

import { readFileSync } from 'node:fs';
import { expect, test } from '@playwright/test';

interface Reply {
    status: number;
    problem?: object;
    receipt?: object;
}

interface Table {
    doubt: Reply;
    end: Reply;
    cases: {
        name: string;
        response: Reply;
        alone: string;
        after_doubt: string;
        ends_retries: boolean;
    }[];
}

const TABLE: Table = JSON.parse(readFileSync('../tests/data/write-outcome-cases.json', 'utf8'));

const realFetch = globalThis.fetch;
test.afterEach(() => {
    globalThis.fetch = realFetch;
    Reflect.deleteProperty(globalThis, 'location');
});

/** The outcome of a write whose attempts get these replies, and which of them named an age. */
async function write(replies: Reply[]) {
    const haveAges: boolean[] = [];
    Object.assign(globalThis, { location: { origin: 'http://node' } });
    globalThis.fetch = async (_, options) => {
        const { status, problem, receipt } = replies[haveAges.length]!;
        haveAges.push(new Headers(options?.headers).has('Bitacora-Write-Age-Ms'));
        return new Response(JSON.stringify(problem ?? receipt) ?? '<html>', { status });
    };
    // It reads `location` when it is loaded.
    const { IdempotentWrite, toProblem } = await import('../src/lib/api');
    try {
        await new IdempotentWrite({ method: 'PUT', path: '/v1/kv/k' }).send('');
        return { outcome: 'applied', haveAges };
    } catch (error) {
        return { outcome: toProblem(error).outcome, haveAges };
    }
}

for (const entry of TABLE.cases) {
    test(`the outcome of a write: ${entry.name}`, async () => {
        for (const column of ['alone', 'after_doubt'] as const) {
            const attempts = column === 'alone' ? [entry.response] : [TABLE.doubt, entry.response];
            const { outcome, haveAges } = await write([...attempts, TABLE.end]);
            expect(outcome, column).toBe(entry[column]);
            const isInDoubt = column === 'after_doubt' || entry.alone === 'unknown';
            expect(haveAges, column).toEqual(haveAges.map((_, at) => at > 0 && isInDoubt));
            if (entry.ends_retries) expect(haveAges, column).toHaveLength(attempts.length);
        }
    });
}
