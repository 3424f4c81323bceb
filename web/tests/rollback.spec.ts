// The rollback of a folder. `tests/nodes/web_ui.rs` gives the same table to the command.

import { execSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { expect, type Page } from '@playwright/test';
import {
    announcement,
    BINARY,
    button,
    changedLines,
    confirm,
    dialog,
    type Cluster,
    type Node,
    test,
} from './support';

interface Table {
    cases: {
        name: string;
        prefix: string;
        prune: boolean;
        before: object[];
        after: object[];
        summary: Record<'written' | 'deleted' | 'unchanged' | 'skipped' | 'kept', number>;
        result: object[];
    }[];
    limits: { prefix: string; keys: number; value_bytes: number; atomic: boolean }[];
}

const TABLE: Table = JSON.parse(readFileSync('../tests/data/rollback-cases.json', 'utf8'));

/** In the form of a case's `result`. */
async function readKeys(node: Node, prefix: string) {
    const page = await (await fetch(`${node.url}/v1/kv?prefix=${prefix}`)).json();
    return page.items.map(
        ({ version, create_index, modify_index, lease, ...item }: Record<string, string>) =>
            page.implicit_leases?.includes(lease)
                ? { ...item, ttl_ms: page.lease_ttls_ms[lease!] }
                : { ...item, lease },
    );
}

async function openRollback(page: Page, node: Node, prefix: string, index: number) {
    await page.goto(`${node.url}/#keys?prefix=${prefix}&at=${index}`);
    await button(page, /^Roll back to/).click();
}

/** Runs the command that the dialog gives instead of its button. */
async function runCommand(page: Page, cluster: Cluster) {
    const command = await dialog(page).locator('.command code').innerText();
    await expect(button(dialog(page), /^Roll back/)).toBeDisabled();
    const env = { PATH: dirname(BINARY), TMPDIR: cluster.dir };
    execSync(`${command} --yes`, { env, stdio: 'ignore' });
}

test('the UI follows the table of rollbacks', async ({ page, cluster }) => {
    const [node] = await cluster.start(1);
    for (const { name, prefix, prune, before, after, summary, result } of TABLE.cases) {
        await test.step(name, async () => {
            const index = await node!.apply(before);
            const last = await node!.apply(after);
            await openRollback(page, node!, prefix, index);
            if (prune) await page.getByLabel('Also delete the keys created since').check();
            const { written, deleted, unchanged, skipped, kept } = summary;
            await expect(dialog(page).locator('.key-diff')).toHaveCount(written + deleted);
            const named = (why: string) =>
                dialog(page).locator('.notice', { hasText: why }).locator('li');
            await expect(named("Skipped for a client's lease")).toHaveCount(skipped);
            await expect(named('created since, and stay')).toHaveCount(kept);
            await confirm(page, /^Roll back/);
            await expect(announcement(page)).toContainText(
                `${written} written, ${deleted} deleted, ${unchanged} unchanged`,
            );
            await expect(announcement(page)).toContainText(`Record #${last + 1} `);
            await expect(announcement(page).locator('.warn')).toHaveCount(skipped + kept ? 1 : 0);
            expect(await readKeys(node!, prefix)).toEqual(result);
        });
    }
});

test('beyond the limits of the table, the UI gives a command that works', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    for (const { prefix, keys, value_bytes, atomic } of TABLE.limits) {
        const value = 'v'.repeat(value_bytes);
        const index = await node!.apply(
            Array.from({ length: keys }, (_, at) => ({ key: `${prefix}${at}`, value })),
        );
        await node!.apply([{ op: 'delete', prefix }]);
        await openRollback(page, node!, prefix, index);
        if (atomic) await confirm(page, /^Roll back \d/);
        else await runCommand(page, cluster);
        expect(await node!.text(`${prefix}${keys - 1}`)).toBe(value);
    }
});

test('a rollback writes nothing that its dialog has not shown', async ({ page, cluster }) => {
    const [node] = await cluster.start(1);
    const both = (value: string) =>
        node!.apply(['app/a', 'app/busy'].map((key) => ({ key, value })));
    const index = await both('1');
    await both('2');
    await openRollback(page, node!, 'app/', index);
    await expect(changedLines(dialog(page))).toHaveText(['-2', '+1', '-2', '+1']);
    await node!.put('app/busy', '3');
    await button(dialog(page), 'Roll back 2 keys').click();
    await expect(dialog(page)).toContainText('Nothing was changed');
    await expect(changedLines(dialog(page))).toHaveText(['-2', '+1', '-3', '+1']);
    expect(await node!.text('app/a')).toBe('2');

    await page.getByLabel('Roll back app/busy').uncheck();
    await node!.put('app/busy', '4');
    await confirm(page, 'Roll back 1 key');
    await expect(announcement(page)).toContainText('Still different: 1 key');
    expect([await node!.text('app/a'), await node!.text('app/busy')]).toEqual(['1', '4']);
});

test('after a node has refused the size, the command leaves out the same keys', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1, '--body-max-bytes', '64KiB');
    const leftOut = ["app/it's *", 'app/sub/'];
    const others = ["app/it's long", 'app/sub/long'];
    const value = 'v'.repeat(30_000);
    let index = 0;
    for (const key of [...leftOut, ...others]) index = await node!.apply([{ key, value }]);
    await node!.apply([{ op: 'delete', prefix: 'app/' }]);
    await openRollback(page, node!, 'app/', index);
    for (const key of leftOut) await page.getByLabel(`Roll back ${key}`, { exact: true }).uncheck();
    await button(dialog(page), 'Roll back 2 keys').click();
    await runCommand(page, cluster);
    expect(await readKeys(node!, 'app/')).toEqual(others.map((key) => ({ key, value })));
});
