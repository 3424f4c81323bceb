// Uses the log and the pages about the cluster as a user would, on real nodes, while the leader is killed.

import { execSync } from 'node:child_process';
import { expect } from '@playwright/test';
import { animation, button, checkPage, choose, headline, open } from './support';
import {
    announcement,
    changedLines,
    confirm,
    dialog,
    link,
    section,
    send,
    summary,
    test,
    value,
} from './support';

test('every request of Try it works, also after the leader is killed', async ({
    page,
    cluster,
}) => {
    await cluster.start(3);
    const [leader, follower] = await cluster.byRole();
    await page.goto(`${follower.url}/#try`);
    await send(page, 'Read', '404 key_not_found');
    await choose(page, 'Write');
    await page.getByLabel('Value', { exact: true }).fill("@it's $HOME");
    await button(page, 'Copy').click();
    await expect(button(page, 'Copied')).toBeVisible();
    execSync(await page.evaluate(() => navigator.clipboard.readText()), { stdio: 'ignore' });
    await send(page, 'Read', "@it's $HOME");

    await leader.kill();
    await expect(animation(page)).toContainText(/node\d wins: 2 of 3 votes/);
    await expect(animation(page)).toContainText(`${leader.name} does not respond`);
    await expect(headline(page)).toHaveText('2 of 3 nodes are up; writes work');
    await choose(page, 'Write');
    await page.getByLabel('Value', { exact: true }).fill('hello');
    await page.emulateMedia({ colorScheme: 'dark' });
    await checkPage(page);

    await send(page, 'Stale read', /at most [\d,]+ ms old/);
    await send(page, 'Compare and set', 'The write is safe');
    await page.getByLabel('Index of its last change').fill('1');
    await send(page, 'Compare and set', 'Nothing was changed. 412');
    await send(page, 'Transaction', '"then" was applied');
    await send(page, 'Lock', 'You have the lock');
    await send(page, 'Lock', '409 lock_held');
    await checkPage(page);
    await button(page, 'Release the lock').click();
    await expect(section(page)).toContainText('The write is safe');
    await send(page, 'Lock', 'You have the lock');

    // The timeline goes back to the first leader, by keyboard.
    await page.getByRole('slider').press('Home');
    await expect(page.getByText('This is the past')).toBeVisible();
    await expect(summary(page)).toContainText(`${leader.name} leads`);
    await checkPage(page);
    await page.getByRole('slider').press('End');
    await button(page, /leads in term/)
        .last()
        .click();
    await expect(animation(page)).toContainText('Election of term');
    await button(page, 'Back to now').click();
    await expect(page.getByText('This is the past')).toBeHidden();
});

test('the log is followed and filtered, and a record is undone', async ({ page, cluster }) => {
    await cluster.start(3);
    const [leader, follower] = await cluster.byRole();
    await page.goto(`${follower.url}/#log`);
    const rows = page.getByRole('list', { name: 'Records' }).getByRole('listitem');
    const { index } = await leader.put('colour', 'red');
    await expect(rows.first()).toContainText('colour red created');
    await leader.kill();
    await expect(rows.first()).toContainText('leads in term');
    await follower.put('size', 'large');
    await expect(rows.first()).toContainText('size large created');
    const wipe = {
        if: [{ key: 'size', value: 'small' }],
        then: [{ op: 'delete', key: 'size' }],
    };
    await fetch(`${follower.url}/v1/txn`, { method: 'POST', body: JSON.stringify(wipe) });
    await expect(rows.first()).toContainText(
        /system:anonymous.*rejected: precondition_failed\s*size/,
    );
    await expect(headline(page)).toHaveText('2 of 3 nodes are up; writes work');
    await checkPage(page);

    await page.getByLabel('Key prefix').fill('col');
    await follower.put('colours', '3');
    await expect(rows).toHaveText([/colours\s+3/, /colour\s+red/]);
    await link(page, 'colour').click();
    await link(page, 'Open in the log').click();
    const { index: blue } = await follower.put('colour', 'blue');
    await expect(rows).toHaveText([/red → blue/, /red\s+created/]);
    await page.getByLabel('Until').fill(String(index));
    await page.reload();
    await expect(rows).toHaveText([/red\s+created/]);

    await link(page, 'Create colour').click();
    await expect(section(page)).toContainText('has changed "colour" since');
    await expect(section(page)).not.toContainText('bitacora rollback');
    await expect(button(page, 'Undo…')).toBeHidden();
    await page.goto(`${follower.url}/#log?record=${blue}`);
    await expect(changedLines(page)).toHaveText(['-red', '+blue']);
    await button(page, 'Undo…').click();
    await expect(changedLines(dialog(page))).toHaveText(['-blue', '+red']);
    await checkPage(page);
    await confirm(page, 'Undo', 'red sells better');
    await expect(announcement(page)).toContainText('Undone.');
    await expect(button(page, 'Undo…')).toBeHidden();
    await link(announcement(page), /^Record/).click();
    await expect(section(page)).toContainText('red sells better');
    await link(page, 'colour').click();
    await expect(value(page)).toHaveText('red');
    await open(page, 'Log');

    const put = async (body: string) =>
        (await fetch(`${follower.url}/v1/kv/n`, { method: 'PUT', body })).text();
    await Promise.all(Array.from({ length: 499 }, (_, n) => put(`${n}`)));
    await put('499');
    await expect(rows.first()).toContainText('→ 499');
    await link(page, 'Older').click();
    await expect(link(page, 'Newest')).toBeVisible();
    await expect(rows).toHaveCount(30);
});

test('a change shows its fields, folds its lines, and can be filtered', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    const flag = (rollout: string) =>
        `{"about":"a \\"long\\", {odd} text: ${'x'.repeat(300)}","on":[1,2],"rollout":${rollout}}`;
    const lines = Array.from({ length: 200 }, (_, at) => `line ${at + 1}`).join('\n');
    await node!.put('text', lines);
    const { index } = await node!.put('text', lines.replace('line 151', 'changed'));
    await node!.put('flag', flag('10'));
    await node!.put('flag', flag('9007199254740993'));
    await node!.put('status', 'busy');
    await page.goto(`${node!.url}/#log`);
    await page.getByLabel('Exclude prefix').fill('stat');
    await page.getByLabel('Kind').selectOption('write');
    const rows = page.getByRole('list', { name: 'Records' }).getByRole('listitem');
    await expect(rows).toHaveCount(4);
    await expect(rows.first()).toContainText(/flag\s+rollout:\s+10 → 9007199254740993\s*$/);
    await checkPage(page);
    await page.goto(`${node!.url}/#log?record=${index}`);
    await expect(page.locator('.diff')).toContainText(/^147 lines unchanged.*\+changed/s);
});

test('the UI injects faults, also into its own node, and shows them', async ({ page, cluster }) => {
    await cluster.start(3, '--enable-faults');
    const [first] = await cluster.byRole();
    await page.goto(first.url);
    await expect(page.locator('.diagram')).toBeVisible();
    await open(page, 'Break it');
    const row = (name: string) => page.getByRole('row', { name });
    await choose(page, first.name);
    await button(page, 'Disconnect').click();
    await expect(row(first.name)).toContainText('disconnected');
    await expect(animation(page)).toContainText(new RegExp(`(?!${first.name})node\\d wins`));
    await expect(headline(page)).toHaveText(new RegExp(`writes work at (?!${first.name})node`));
    await checkPage(page, 'break');
    await expect(row(first.name)).not.toContainText('disconnected');

    const [second] = await cluster.byRole();
    const third = cluster.nodes.find((it) => it !== first && it !== second)!;
    await choose(page, third.name);
    await button(page, 'Slow the disk').click();
    await expect(row(third.name)).toContainText('slow disk');
    await open(page, 'Cluster');
    await send(page, 'Write', 'The write is safe');
    await expect(animation(page)).toContainText(
        new RegExp(`\\d{3}\\sms ${third.name} has it on disk`),
    );
    await open(page, 'Break it');
    await button(page, `Repair ${third.name} now`).click();
    await expect(row(third.name)).not.toContainText('slow disk');

    await button(page, 'Kill').click();
    await expect(row(second.name)).toContainText('no response');
    await choose(page, first.name);
    await button(page, 'Kill').click();
    await expect(headline(page)).toHaveText('1 of 3 nodes is up; writes fail');
    await expect(page.getByText(`via ${third.name}`)).toBeVisible();
    await open(page, 'Cluster');
    await send(page, 'Write', /Nothing was changed|It may have been applied/);
    await checkPage(page, 'no-majority');
    await third.kill();
    const gone = page.getByRole('alert').filter({ hasText: 'the node of this page' });
    await expect(gone).toContainText(`${third.name}, the node of this page, does not respond`);
    await checkPage(page, 'gone');
    await second.start();
    await first.start();
    await expect(headline(page)).toHaveText('2 of 3 nodes are up; writes work');
});

test('members change after a dry run, as the doctor advises', async ({ page, cluster }) => {
    await cluster.start(3);
    const [leader, own, other] = await cluster.byRole();
    await page.goto(own.url);
    await expect(section(page)).toContainText('There are no keys here');
    await expect(page.getByRole('navigation').getByRole('link')).toHaveText([
        'Keys',
        'Log',
        'Cluster',
        'Operate',
    ]);
    await expect(headline(page)).toBeHidden();
    await open(page, 'Operate');
    await expect(section(page)).toContainText('Healthy:');
    const dryRun = page.getByRole('region', { name: 'Dry run' });
    await button(page, `Make leader… ${other.name}`).click();
    await expect(dryRun).toContainText(`${leader.name} transfers leadership to ${other.name}`);
    expect((await cluster.byRole())[0]).toBe(leader);
    await button(page, 'Confirm').click();
    await expect(summary(page)).toContainText(`${other.name} leads`);

    await other.kill();
    await expect(section(page).locator('code')).toHaveText(`bitacora cluster remove ${other.name}`);
    await button(page, `Remove… ${own.name}`).click();
    await expect(dryRun).toContainText('The cluster refuses this');
    await button(page, `Remove… ${other.name}`).click();
    await expect(dryRun).toContainText('failures tolerated');
    await expect(button(page, 'Confirm')).toBeVisible();
    await checkPage(page);
    await button(page, 'Confirm').click();
    await expect(page.getByRole('row')).toHaveCount(3);

    const [fourth] = await cluster.plan(1, () => ['--join', new URL(page.url()).origin]);
    await fourth!.start();
    await expect(page.getByRole('row', { name: fourth!.name })).toContainText('Writes continue');
});

test('a bootstrapping node reports what it is waiting for', async ({ page, cluster }) => {
    const [first, ...others] = await cluster.planInitialMembers(5);
    await first!.start();
    await page.goto(first!.url);
    await expect(page.getByRole('status').first()).toContainText(
        /not in a cluster yet.*waiting for/,
    );
    await checkPage(page, 'waiting');
    await Promise.all(others.map((node) => node.start()));
    await open(page, 'Cluster');
    await expect(page.getByText('The cluster can tolerate 2 failures')).toBeVisible();
    await checkPage(page);
});

test.describe('on a Spanish phone', () => {
    test.use({ locale: 'es-ES', viewport: { width: 360, height: 740 } });

    test('every section fits, and the keyboard is enough', async ({ page, cluster }) => {
        const [node] = await cluster.start(3, '--enable-faults');
        await page.goto(node!.url);
        await expect(headline(page)).toContainText('se puede escribir');
        const isFocused = () =>
            button(page, 'Enviar').evaluate((it) => it === document.activeElement);
        for (let n = 0; n < 30 && !(await isFocused()); n++) await page.keyboard.press('Tab');
        await page.keyboard.press('Enter');
        await expect(animation(page)).toContainText('confirmada: está en 2 de 3 discos');
        await checkPage(page, 'phone');
        await page.emulateMedia({ colorScheme: 'dark' });
        const sections = {
            Claves: 'greeting',
            Bitácora: 'hello',
            Romper: 'Aislar',
            Operar: 'Bien:',
        };
        for (const [name, expected] of Object.entries(sections)) {
            await open(page, name);
            await expect(section(page)).toContainText(expected);
            await checkPage(page);
        }
        await button(page, 'EN').click();
        await open(page, 'Cluster');
        await expect(animation(page)).toContainText('committed');
        await expect(page.locator('html')).toHaveAttribute('lang', 'en');
    });
});
