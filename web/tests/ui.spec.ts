// Uses every section as a user would, on real nodes, while the leader is killed.

import { execSync } from 'node:child_process';
import { join } from 'node:path';
import { expect } from '@playwright/test';
import { animation, button, checkPage, choose, headline, open, run } from './support';
import { section, send, summary, test } from './support';

test('every request of Try it works, also after the leader is killed', async ({
    page,
    cluster,
}) => {
    await cluster.start(3);
    const [leader, follower] = await cluster.byRole();
    await page.goto(follower.url);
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

test('keys are browsed, edited, deleted and restored', async ({ page, cluster }) => {
    await cluster.start(3);
    const [leader, follower] = await cluster.byRole();
    await page.goto(`${follower.url}/#keys`);
    await expect(section(page)).toContainText('There are no keys yet');
    await checkPage(page, 'empty');
    for (let n = 10; n < 65; n++) await leader.put(`job/${n}`, 'waits');
    await leader.put('app/config', '{"id":12345678901234567890,"tags":["a, b"]}');
    await button(page, 'job/').click();
    await button(page, 'Next').click();
    await expect(button(page, '64')).toBeVisible();
    await page.getByLabel('Key prefix').fill('app/');
    await button(page, 'config').click();
    await choose(page, 'JSON');
    const value = page.getByRole('region', { name: 'Value' });
    await expect(value).toHaveText('{ "id": 12345678901234567890, "tags": [ "a, b" ] }');
    await choose(page, 'Bytes');
    await expect(value).toContainText('7b 22 69 64');
    await choose(page, 'Text');

    await button(page, 'Edit').click();
    await page.getByLabel('New value').fill('mine');
    await leader.kill();
    await follower.put('app/config', 'theirs');
    await button(page, 'Save').click();
    await expect(section(page)).toContainText('another client was faster');
    await button(page, 'Cancel').click();
    await expect(value).toHaveText('theirs');
    await button(page, 'Edit').click();
    await page.getByLabel('New value').fill('mine');
    await page.getByLabel('Reason').fill('¿por qué no?');
    await button(page, 'Save').click();
    await expect(value).toHaveText('mine');
    await expect(page.getByRole('list', { name: 'History' })).toContainText('¿por qué no?');
    await button(page, 'Delete').click();
    await expect(section(page)).toContainText('This key does not exist now');
    expect((await follower.get('app/config')).status).toBe(404);
    await button(page, 'Undo').click();
    await expect(value).toHaveText('mine');
    await button(page, 'Restore').last().click();
    await expect(value).toContainText('12345678901234567890');
    await choose(page, 'JSON');
    await checkPage(page);

    await fetch(`${follower.url}/v1/kv/app/session?ttl=1s`, { method: 'PUT', body: 'short' });
    await expect.poll(async () => (await follower.get('app/session')).status).toBe(404);
    await open(page, 'Try it');
    await follower.put('app/session', 'again');
    await open(page, 'Keys');
    await page.getByLabel('Key prefix').fill('app/');
    await button(page, 'session').click();
    await button(page, 'Delete').click();
    await expect(button(page, 'Undo')).toBeVisible();
    await button(page, 'Restore').last().click();
    await button(page, /without a lease/).click();
    await expect(value).toHaveText('short');
});

test('the log is followed and filtered, and a record is undone', async ({ page, cluster }) => {
    await cluster.start(3);
    const [leader, follower] = await cluster.byRole();
    await page.goto(`${follower.url}/#log`);
    const rows = page.getByRole('list', { name: 'Records' }).getByRole('listitem');
    const { index } = await leader.put('colour', 'red');
    await expect(rows.first()).toContainText('put colour = red');
    await leader.kill();
    await expect(rows.first()).toContainText('leads in term');
    await follower.put('size', 'large');
    await expect(rows.first()).toContainText('put size = large');
    const wipe = {
        if: [{ key: 'size', value: 'small' }],
        then: [{ op: 'delete', key: 'size' }],
    };
    await fetch(`${follower.url}/v1/txn`, { method: 'POST', body: JSON.stringify(wipe) });
    await expect(rows.first()).toContainText(
        /system:anonymous\s*rejected: precondition_failed\s*size/,
    );
    await expect(headline(page)).toHaveText('2 of 3 nodes are up; writes work');
    await checkPage(page);

    await page.getByLabel('Key prefix').fill('col');
    await follower.put('colours', '3');
    await expect(rows).toHaveText([/colours = 3/, /colour = red/]);
    const link = (name: string) => page.getByRole('link', { name, exact: true });
    await link('colour').click();
    const { index: blue } = await follower.put('colour', 'blue');
    await expect(rows).toHaveText([/colour = blue \(was red\)/, /colour = red/]);
    await page.getByLabel('Until').fill(String(index));
    await page.reload();
    await expect(rows).toHaveText([/colour = red/]);

    await link(String(index)).click();
    await button(page, 'Undo').click();
    await expect(section(page)).toContainText('has changed "colour" since');
    await page.goto(`${follower.url}/#log?record=${blue}`);
    await expect(page.locator('.diff')).toHaveText('- red + blue');
    await checkPage(page, 'record');
    await page.getByLabel('Reason').fill('red sells better');
    await button(page, 'Undo').click();
    await page.getByRole('link', { name: 'Undone at index' }).click();
    await expect(section(page)).toContainText('red sells better');
    await page.goto(`${follower.url}/#keys?key=colour`);
    await expect(page.getByRole('region', { name: 'Value' })).toHaveText('red');
    await open(page, 'Log');

    const put = async (body: string) =>
        (await fetch(`${follower.url}/v1/kv/n`, { method: 'PUT', body })).text();
    await Promise.all(Array.from({ length: 499 }, (_, n) => put(`${n}`)));
    await put('499');
    await expect(rows.first()).toContainText('n = 499');
    await link('Older').click();
    await expect(link('Newest')).toBeVisible();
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
    await page.getByLabel('Without the prefix').fill('stat');
    await page.getByLabel('Kind').selectOption('write');
    const rows = page.getByRole('list', { name: 'Records' }).getByRole('listitem');
    await expect(rows).toHaveCount(4);
    await expect(rows.first()).toContainText(/UTC.*flag: rollout: 10 → 9007199254740993$/);
    await checkPage(page);
    await page.goto(`${node!.url}/#log?record=${index}`);
    await expect(page.locator('.diff')).toContainText(/^… 147 unchanged lines.*\+ changed/s);
});

test('hostile keys and values are shown as text, and change no layout', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    const pairs: [string, string | Uint8Array<ArrayBuffer>][] = [
        ['<script>alert(1)<\\script>', '<img src=x onerror=alert(1)></pre><h1>big</h1>'],
        ['z large', 'W'.repeat(1 << 20)],
        ['long'.repeat(1000), 'x'],
        ['invoice\u202efdp.exe', 'שלום עולם مرحبا'],
        ['a 🧑‍🚀/../🇪🇸', '🎉'.repeat(3000)],
        ['bytes', new Uint8Array([0xff, 0, 0x0d])],
    ];
    for (const [key, value] of pairs) await node!.put(key, value);
    await page.goto(`${node!.url}/#log`);
    await expect(section(page)).toContainText('<img src=x onerror=alert(1)>');
    await expect(section(page)).toContainText('invoice\\u202efdp.exe');
    await expect(page.getByText('If its disk is lost, so is the data')).toBeVisible();
    await checkPage(page, 'hostile');
    await open(page, 'Keys');
    const value = page.getByRole('region', { name: 'Value' });
    const shown = [
        [/^<script>/, '<h1>big</h1>'],
        [/^z large/, 'WWWW…'],
        [/^longlong/, 'x'],
        [/^invoice/, 'שלום'],
        [/🇪🇸/, '🎉🎉…', 'a 🧑‍🚀/../'],
        [/^bytes/, 'ff 00 0d'],
    ] as const;
    await page.setViewportSize({ width: 360, height: 740 });
    for (const [key, text, prefix] of shown) {
        await open(page, 'Try it');
        await open(page, 'Keys');
        await expect(button(page, 'bytes')).toBeVisible();
        await checkPage(page);
        await page.getByLabel('Key prefix').fill(prefix ?? '');
        await button(page, key).click();
        await expect(value).toContainText(text);
        await checkPage(page);
    }
    await button(page, 'Edit').click();
    await page.getByLabel('New bytes').fill('fe 0d 0a');
    await button(page, 'Save').click();
    await expect(value).toHaveText('fe 0d 0a');
    expect([...new Uint8Array(await (await node!.get('bytes')).arrayBuffer())]).toEqual([
        254, 13, 10,
    ]);
    await expect(page.locator('img, script')).toHaveCount(1);
});

test('the UI injects faults, also into its own node, and shows them', async ({ page, cluster }) => {
    await cluster.start(3, '--enable-faults');
    const [first] = await cluster.byRole();
    await page.goto(`${first.url}/#break`);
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
    await open(page, 'Try it');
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
    await expect(page.getByText(`Connected to ${third.name}`)).toBeVisible();
    await open(page, 'Try it');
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
    await page.goto(`${own.url}/#break`);
    await expect(section(page)).toContainText('Fault injection is disabled');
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

test('with a secret, the UI prompts for a token and keeps it in memory only', async ({
    page,
    cluster,
}) => {
    const secret = join(cluster.dir, 'cluster.secret');
    run('secret', 'new', '--file', secret);
    const [node] = await cluster.start(3, '--cluster-secret-file', secret, '--enable-faults');
    const root = run('secret', 'admin-token', secret);
    const create = async (rights: object): Promise<string> => {
        const [headers, body] = [{ Authorization: `Bearer ${root}` }, JSON.stringify(rights)];
        const created = await fetch(`${node!.url}/v1/tokens`, { method: 'POST', headers, body });
        return (await created.json()).token;
    };
    const token = await create({ name: 'app', read: ['app/'], write: ['app/'] });
    const admin = await create({ name: 'page', admin: true });
    const enter = async (text: string) => {
        await page.getByLabel('Token', { exact: true }).fill(text);
        await page.keyboard.press('Enter');
    };
    await page.goto(node!.url.replace('http', 'https'));
    await enter('wrong');
    await expect(page.getByRole('heading', { name: 'This token is not valid' })).toBeVisible();
    await checkPage(page, 'token');
    await enter(token);
    await expect(page.getByText('This token may not see the cluster')).toBeVisible();
    await send(page, 'Write', '403 permission_denied');
    await page.getByLabel('Key', { exact: true }).fill('app/a');
    await send(page, 'Write', 'The write is safe');
    await open(page, 'Keys');
    await button(page, 'app/').click();
    await button(page, 'a').click();
    await expect(page.getByRole('region', { name: 'Value' })).toHaveText('hello');

    await button(page, 'Forget the token').click();
    await enter(admin);
    await open(page, 'Break it');
    await choose(page, 'node3');
    await button(page, 'Slow the disk').click();
    await expect(page.getByRole('row', { name: 'node3' })).toContainText('slow disk');
    await open(page, 'Operate');
    await button(page, 'Clear the fault').click();
    await expect(page.getByRole('row', { name: 'node3' })).not.toContainText('slow disk');
    const kept = await page.evaluate(() =>
        JSON.stringify([localStorage, sessionStorage, location]),
    );
    expect(kept + (await page.content())).not.toContain(admin);
    expect(await page.context().cookies()).toEqual([]);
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
        for (let n = 0; n < 20 && !(await isFocused()); n++) await page.keyboard.press('Tab');
        await page.keyboard.press('Enter');
        await expect(animation(page)).toContainText('confirmada: está en 2 de 3 discos');
        await checkPage(page, 'phone');
        await page.emulateMedia({ colorScheme: 'dark' });
        const sections = {
            Claves: 'greeting',
            Registro: 'hello',
            Romper: 'Aislar',
            Operar: 'Bien:',
        };
        for (const [name, expected] of Object.entries(sections)) {
            await open(page, name);
            await expect(section(page)).toContainText(expected);
            await checkPage(page);
        }
        await button(page, 'English').click();
        await open(page, 'Try it');
        await expect(animation(page)).toContainText('committed');
        await expect(page.locator('html')).toHaveAttribute('lang', 'en');
    });
});
