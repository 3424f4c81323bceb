// Daily work with keys: browsing, editing, conflicts, the past, and tokens.

import { expect, type Page, type Route } from '@playwright/test';
import { announcement, button, changedLines, checkPage, choose, confirm, dialog } from './support';
import { editor, link, open, replaceLine, replaceText, save, section, signIn } from './support';
import { send, table, test, value } from './support';

const YAML = 'application/yaml';
const JSON_TYPE = 'application/json';
const history = (page: Page) => page.getByRole('region', { name: 'History' }).getByRole('listitem');

test('two people edit one file, and one rolls back the mistake of the other, while the leader is killed', async ({
    page: ana,
    otherPage: luis,
    cluster,
}) => {
    await cluster.start(3);
    const [leader, follower] = await cluster.byRole();
    const file = (pool: number, timeout: number) =>
        `pool: ${pool}\nhost: db\nport: 5432\ntimeout: ${timeout}s\n`;
    await leader.apply([
        { key: 'shop/db.yaml', value: file(10, 5), content_type: YAML },
        { key: 'shop/flags/sale', value: 'false', content_type: JSON_TYPE },
        { key: 'shop/motd', value: 'welcome' },
    ]);
    for (const [page, name, node] of [
        [ana, 'ana', leader],
        [luis, 'luis', follower],
    ] as const) {
        await page.goto(node.url);
        await button(page, 'Sign in').click();
        await signIn(page, leader.createToken(name, '--admin'));
        await expect(button(page, name)).toBeVisible();
        await link(table(page), 'shop').click();
        await link(table(page), 'db.yaml').click();
        await link(page, 'Edit').click();
    }

    // She has her review open when he saves, so only the condition can stop her write.
    await replaceLine(ana, 1, 'pool: 20');
    await button(ana, 'Review changes').click();
    await expect(changedLines(dialog(ana))).toHaveText(['-pool: 10', '+pool: 20']);
    await replaceLine(luis, 4, 'timeout: 9s');
    await save(luis, 'slow queries');
    await confirm(ana, 'Save', 'more connections');
    const conflict = ana.locator('.conflict');
    await expect(conflict).toContainText(/luis.*slow queries/);
    await expect(changedLines(conflict)).toHaveText(['-timeout: 5s', '+timeout: 9s']);
    await expect(button(ana, 'Review changes')).toBeDisabled();
    expect(await leader.text('shop/db.yaml')).toBe(file(10, 9));
    await checkPage(ana);

    await open(ana, 'Log');
    await ana.reload();
    await open(ana, 'Keys');
    await link(ana.locator('.notice.info'), 'shop/db.yaml').click();
    await button(ana, 'Merge it into my draft').click();
    await editor(ana).press('ControlOrMeta+s');
    await expect(dialog(ana).getByLabel('Reason')).toHaveValue('more connections');
    await ana.keyboard.press('Enter');
    await expect(ana.locator('.last-change')).toContainText(/ana.*more connections/);
    expect(await leader.text('shop/db.yaml')).toBe(file(20, 9));

    const mistakes = { 'db.yaml': 'pool: 0', 'flags/sale': 'true', motd: 'closed' };
    for (const [key, text] of Object.entries(mistakes)) {
        await luis.goto(`${follower.url}/#keys?key=shop/${key}`);
        await link(luis, 'Edit').click();
        await replaceLine(luis, 1, text);
        await save(luis, `try ${key}`);
    }

    await link(ana.locator('.breadcrumbs'), 'shop').click();
    const first = ana.getByRole('listitem').filter({ hasText: 'try db.yaml' });
    await expect(first).toContainText('luis');
    await link(first, 'View before this').click();
    await expect(section(ana)).toContainText('This is the past');
    await expect(table(ana)).toContainText('welcome');
    await link(ana, 'Compare with the present').click();
    await expect(changedLines(ana)).toHaveText([
        '-pool: 20',
        '+pool: 0',
        '-false',
        '+true',
        '-welcome',
        '+closed',
    ]);
    await button(ana, /^Roll back to/).click();
    await expect(changedLines(dialog(ana))).toHaveCount(6);
    await checkPage(ana);
    // It is also the node of her page.
    await leader.kill();
    await confirm(ana, 'Roll back 3 keys', 'back to what worked');
    await expect(announcement(ana)).toContainText('3 written, 0 deleted');

    expect(await follower.text('shop/db.yaml')).toBe(file(20, 9));
    expect(await follower.text('shop/flags/sale')).toBe('false');
    await expect(value(luis)).toHaveText('welcome');
    await expect(luis.locator('.last-change')).toContainText(/ana.*back to what worked/);
    await expect(history(luis).first()).toContainText('2 other keys in this write');
});

test('the editor loads on demand, also from another node after a failover', async ({
    page,
    cluster,
}) => {
    await cluster.start(3);
    const [leader, follower] = await cluster.byRole();
    await leader.put('a', 'text');
    const scripts: string[] = [];
    page.on('request', (it) => it.resourceType() === 'script' && scripts.push(it.url()));
    await page.goto(follower.url);
    await expect(link(table(page), 'a')).toBeVisible();
    expect(scripts).toEqual([]);
    await follower.kill();
    await link(table(page), 'a').click();
    await expect(value(page)).toHaveText('text');
});

test('a write whose responses are lost takes effect once, and is not taken for a conflict', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    await node!.put('a', '1');
    await page.goto(`${node!.url}/#edit?key=a`);
    await replaceText(page, '2');
    await page.route('**/v1/txn', (route) => route.fetch().then(() => route.abort()));
    await button(page, 'Review changes').click();
    await button(dialog(page), 'Save').click();
    await expect(dialog(page)).toContainText('It may have been applied');
    await page.unrouteAll({ behavior: 'wait' });
    await button(dialog(page), 'Save').click();
    await expect(announcement(page)).toContainText('Saved.');
    await expect(history(page)).toHaveCount(2);
});

test('a key stays current when the node of its page hangs', async ({ page, cluster }) => {
    await cluster.start(3);
    const [leader, follower] = await cluster.byRole();
    await leader.put('a', 'old');
    const watch = page.waitForResponse('**/v1/watch?*');
    await page.goto(`${follower.url}/#keys?key=a`);
    await watch;
    await expect(value(page)).toHaveText('old');
    await expect(page.getByText(`via ${follower.name}`)).toBeVisible();
    follower.process!.kill('SIGSTOP');
    await leader.put('a', 'new');
    await expect(value(page)).toHaveText('new');
});

test('a write that ends late leaves a newer draft alone', async ({ page, cluster }) => {
    const [node] = await cluster.start(1);
    await node!.put('a', '1');
    await page.goto(`${node!.url}/#edit?key=a`);
    await replaceText(page, '2');
    const held: Route[] = [];
    await page.route('**/v1/txn', (route) => void held.push(route));
    await button(page, 'Review changes').click();
    await button(dialog(page), 'Save').click();
    await expect.poll(() => held.length).toBeGreaterThan(0);
    await page.keyboard.press('Escape');
    await replaceText(page, '3');
    await held.at(-1)!.continue();
    await expect(announcement(page)).toContainText('Saved.');
    await page.reload();
    await expect(editor(page)).toHaveText('3');
});

test('a diff can show every change of a long line', async ({ page, cluster }) => {
    const [node] = await cluster.start(1);
    const line = (first: string, last: string) => `${first} ${'x'.repeat(5000)} ${last} end`;
    await node!.put('a', line('1', 'nobody'));
    const { index } = await node!.put('a', line('2', 'mallory'));
    await page.goto(`${node!.url}/#log?record=${index}`);
    await button(page, 'Show whole lines').click();
    await expect(changedLines(page)).toHaveText([/nobody end$/, /mallory end$/]);
});

test('the editor checks the syntax, and keeps line ends, types and leases', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    await node!.apply([
        {
            key: 'windows.ini',
            value: '\ufeffa=1\r\nb=2\r\n',
            content_type: 'text/x-ini',
            ttl: '1h',
        },
        { key: 'mixed', value: 'a\r\nb\nc\rd' },
    ]);
    const bytesOf = async (key: string) =>
        Buffer.from(await (await node!.get(key)).arrayBuffer()).toString();
    await page.goto(`${node!.url}/#edit?key=windows.ini`);
    await replaceLine(page, 2, 'b=3\nc=4');
    await save(page);
    expect(await bytesOf('windows.ini')).toBe('\ufeffa=1\r\nb=3\r\nc=4\r\n');
    await expect(page.locator('.value .head')).toContainText(/text\/x-ini.*CRLF.*TTL 3,600 s/);
    await link(page, 'Edit').click();
    await replaceText(page, 'a=1');
    await page.reload();
    await replaceText(page, 'a=1\nb=2\nc=3\n');
    await save(page);
    await link(page, 'Edit').click();
    await replaceLine(page, 1, 'a=0');
    await node!.put('windows.ini', 'a=1\r\nb=2\r\nc=3\r\nd=4\n');
    await button(page, 'Merge it into my draft').click();
    await save(page);
    expect(await bytesOf('windows.ini')).toBe('a=0\r\nb=2\r\nc=3\r\nd=4\n');
    await page.goto(`${node!.url}/#edit?key=mixed`);
    await replaceLine(page, 2, 'B');
    await save(page);
    expect(await bytesOf('mixed')).toBe('a\r\nB\nc\rd');

    await open(page, 'Keys');
    await link(page, 'New key').click();
    await page.getByLabel('Key', { exact: true }).fill('mixed');
    await expect(section(page)).toContainText('This key exists already');
    const status = page.locator('.editing .foot');
    await page.getByLabel('Key', { exact: true }).fill('app/db.yml');
    await replaceText(page, 'a: 1\nb: c: d');
    await expect(status).toContainText('Line 2, column 4: Not valid YAML');
    await replaceText(page, `${'- '.repeat(20_000)}a\nb: 1`);
    await expect(status).toContainText(/Line 1, .*Not valid YAML/);
    await page.getByLabel('Key', { exact: true }).fill('app/flags.json');
    await replaceText(page, '{"id":12345678901234567890,\n"on":False}');
    await button(page, 'Review changes').click();
    await expect(status).toContainText('Line 2, column 6: Not valid JSON');
    await expect(dialog(page)).toBeHidden();
    await replaceText(page, '{"id":12345678901234567890,"on":false}');
    await save(page);
    expect((await node!.get('app/flags.json')).headers.get('content-type')).toBe(JSON_TYPE);
    await choose(page, 'Formatted');
    await expect(value(page)).toContainText('"id": 12345678901234567890,');

    await link(page, 'Edit').click();
    await page.getByLabel('Type').selectOption('none');
    await button(page, 'Review changes').click();
    await expect(dialog(page)).toContainText('type: application/json → none');
    await confirm(page, 'Save');
    await expect(page.locator('.value .tag')).toHaveText('no type');
});

test('a merge marks the lines that both have changed, and a deleted key keeps its draft', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    await node!.apply([{ key: 'a', value: 'old\nsame', ttl: '1h' }]);
    await page.goto(`${node!.url}/#edit?key=a`);
    await replaceLine(page, 1, 'mine');
    await node!.apply([{ op: 'update', key: 'a', value: 'theirs\nsame' }]);
    await button(page, 'Merge it into my draft').click();
    await expect(editor(page)).toHaveText(/^<{7} my draftmine={7}theirs>{7} their changesame$/);
    await button(page, 'Review changes').click();
    await expect(page.locator('.editing .foot')).toContainText('You both changed these lines');
    await expect(dialog(page)).toBeHidden();
    await replaceText(page, 'ours');
    await node!.apply([{ op: 'delete', key: 'a' }]);
    await button(page, 'Overwrite it with my draft').click();
    await button(page, 'Review changes').click();
    await expect(dialog(page)).toContainText('Now it will never expire');
    await confirm(page, 'Create');
    expect(await node!.text('a')).toBe('ours');
});

test('the former values of a key are erased, and its changes stay', async ({ page, cluster }) => {
    const [node] = await cluster.start(1);
    await node!.put('db/password', 'hunter2');
    await node!.put('db/password', 'current');
    await page.goto(`${node!.url}/#keys?key=db/password`);
    await expect(history(page).last()).toContainText('hunter2');
    await button(page, 'Erase former values…').click();
    await expect(dialog(page)).toContainText('The current value stays');
    await button(dialog(page), 'Erase for ever').click();

    await expect(history(page).last()).toContainText('(erased)');
    await expect(history(page)).toHaveCount(2);
    await expect(page.locator('body')).not.toContainText('hunter2');
    await expect(button(history(page).last(), 'Restore…')).toHaveCount(0);
    await link(history(page).first(), 'Change db/password').click();
    await expect(changedLines(page)).toHaveText(['+current']);
    await expect(page.locator('main')).toContainText('the former value is erased');
});

test('any two versions are compared, and a key is deleted and restored', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    const indexes = [];
    for (let n = 1; n <= 9; n++) indexes.push((await node!.put('k', `v${n}`)).index);
    await page.goto(`${node!.url}/#keys?key=k`);
    await button(page, 'Show older changes').click();
    await expect(history(page)).toHaveCount(9);
    await link(history(page).last(), 'Compare').click();
    await expect(changedLines(page)).toHaveText(['-v1', '+v9']);
    await page.getByLabel('From').selectOption(`${indexes[2]}`);
    await page.getByLabel(/^To/).selectOption(`${indexes[6]}`);
    await page.reload();
    await expect(changedLines(page)).toHaveText(['-v3', '+v7']);

    await link(page.locator('.breadcrumbs'), 'k').click();
    await button(page, 'Delete…').click();
    await expect(changedLines(dialog(page))).toHaveText(['-v9']);
    await node!.put('k', 'v10');
    await button(dialog(page), 'Delete').click();
    await expect(dialog(page)).toContainText('Nothing was changed');
    await expect(changedLines(dialog(page))).toHaveText(['-v10']);
    await confirm(page, 'Delete');
    await expect(section(page)).toContainText('This key does not exist now');
    await expect(history(page).first()).toContainText('deleted');
    await button(history(page).first(), 'Restore…').click();
    await expect(changedLines(dialog(page))).toHaveText(['+v10']);
    await confirm(page, 'Restore');
    await expect(value(page)).toHaveText('v10');

    await button(page, 'View as of…').click();
    await page.getByLabel('Record, or age').fill(`${indexes[1]}`);
    await page.keyboard.press('Enter');
    await expect(value(page)).toHaveText('v2');
    await fetch(`${node!.url}/v1/log?until=${indexes[5]}`, { method: 'DELETE' });
    await page.reload();
    await expect(section(page)).toContainText('The history no longer has this');
    await expect(button(page.locator('.past'), /^Restore/)).toBeHidden();
});

test('a page that renders while the URL changes leaves the new URL alone', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    await node!.put('old', '1');
    await page.goto(`${node!.url}/#keys?key=old`);
    await expect(button(page, 'Delete…')).toBeVisible();
    const { index } = await node!.put('new/a', 'wanted');
    const hash = `#keys?prefix=new/&at=${index}`;
    await button(page, 'Delete…').evaluate(async (button: HTMLElement, hash) => {
        window.history.replaceState(null, '', hash);
        button.click();
        // Effects run after the next frame.
        for (let frame = 0; frame < 3; frame++) await new Promise(requestAnimationFrame);
        dispatchEvent(new Event('hashchange'));
    }, hash);
    expect(page.url()).toBe(`${node!.url}/${hash}`);
    await expect(table(page)).toContainText('wanted');
});

test.describe('in Madrid', () => {
    test.use({ timezoneId: 'Europe/Madrid' });

    test('a folder is viewed at a local time', async ({ page, cluster }) => {
        const [node] = await cluster.start(1);
        const nextSecond = async () => {
            const next = Math.floor(Date.now() / 1000 + 1) * 1000;
            await expect.poll(Date.now).toBeGreaterThan(next);
            return next;
        };
        const { index } = await node!.put('app/a', 'early');
        const moment = new Date(await nextSecond());
        await node!.put('app/a', 'late');
        await page.goto(`${node!.url}/#keys?prefix=app/`);
        await button(page, 'View as of…').click();
        const local = moment.toLocaleString('sv', { timeZone: 'Europe/Madrid' }).replace(' ', 'T');
        // The field omits seconds that are zero.
        await page.getByLabel('local time').fill(local.replace(/:00$/, ''));
        await button(dialog(page), 'View').click();
        await expect(page).toHaveURL(new RegExp(`at=${index}$`));
        await expect(table(page)).toContainText('early');

        // A time or an age in a link is replaced by the index.
        for (const scope of ['prefix=app/', 'key=app/a']) {
            await page.goto(`${node!.url}/#keys?${scope}&at=${moment.toISOString()}`);
            await expect(page).toHaveURL(new RegExp(`${scope}&at=${index}$`));
            await expect(section(page)).toContainText('early');
        }
    });
});

test('of 100,000 keys, a folder, a search and a history each take a few requests', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    const first = await node!.apply([{ key: 'jobs/new-Checkout', value: 'quiet' }]);
    for (let batch = 0; batch < 25; batch++) {
        await node!.apply(
            Array.from({ length: 4000 }, (_, at) => ({
                key: `jobs/${batch * 4000 + at}`,
                value: 'waits',
            })),
        );
    }
    const lists: string[] = [];
    page.on('request', (it) => it.url().includes('/v1/kv') && lists.push(it.url()));
    await page.goto(node!.url);
    await expect(table(page)).toContainText('100,001 keys');
    await link(table(page), 'jobs').click();
    await link(page, 'Next page').click();
    await expect(link(page, 'First page')).toBeVisible();
    await page.keyboard.press('/');
    await page.keyboard.insertText('checkout');
    await expect(table(page).getByRole('rowheader')).toHaveText(['new-Checkout']);
    await page.reload();
    await link(table(page), 'new-Checkout').click();
    await expect(history(page)).toHaveCount(1);
    expect(lists.length).toBeLessThan(10);

    await page.goto(`${node!.url}/#compare?prefix=jobs/&from=${first}`);
    await expect(page.locator('.comparison')).toContainText('100,000 created');
    await expect(section(page)).toContainText('Not shown: 99,500 keys');
});

test('hostile keys and values are shown as text, and change no layout', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    // A body of bytes gets no type, so the extension of its key chooses the highlighting.
    const pairs: [
        key: string,
        value: string | Uint8Array<ArrayBuffer>,
        name: RegExp,
        shown: string,
    ][] = [
        [
            '<script>alert(1)<\\script>',
            '<img src=x onerror=alert(1)></pre><h1>big</h1>',
            /^<script>/,
            '<h1>big</h1>',
        ],
        ['z large', 'W'.repeat(1 << 20), /^z large/, 'WWWW'],
        ['long'.repeat(1000), 'x', /^longlong/, 'x'],
        ['invoice\u202efdp.exe', 'שלום עולם مرحبا', /^invoice\\u202efdp/, 'שלום'],
        ['a&key=b#%41 \n', '🎉'.repeat(3000), /^a&key=b#%41 \\u000a/, '🎉🎉'],
        ['nested.json', new TextEncoder().encode('['.repeat(500_000)), /^nested/, '[[['],
        ['list.yaml', new TextEncoder().encode('- '.repeat(90_000)), /^list/, '- - -'],
        [
            'spaces.yaml',
            new TextEncoder().encode(`${' '.repeat(248)}a\n`.repeat(500)),
            /^spaces/,
            'a',
        ],
        ['bytes', new Uint8Array([0xff, 0, 0x0d]), /^bytes/, 'ff 00 0d'],
    ];
    const start = await node!.apply([
        { key: '..', value: 'dots' },
        { key: `${'/'.repeat(4000)}deep`, value: 'far' },
    ]);
    for (const [key, value] of pairs) await node!.put(key, value);
    await node!.apply(
        [{ key: '..', value: '<b>' }],
        undefined,
        '<script>alert(1)</script>'.repeat(10),
    );
    await page.goto(`${node!.url}/#log`);
    await expect(section(page)).toContainText('<img src=x onerror=alert(1)>');
    await expect(section(page)).toContainText('invoice\\u202efdp.exe');
    await checkPage(page, 'hostile');
    await page.setViewportSize({ width: 360, height: 740 });
    await checkPage(page);
    await page.goto(`${node!.url}/#compare?from=${start}`);
    await button(page, /^Roll back to/).click();
    await page.getByLabel('Also delete').check();
    await expect(dialog(page).locator('.key-diff')).toHaveCount(10);
    await checkPage(page);
    await page.keyboard.press('Escape');

    await open(page, 'Keys');
    await page.getByLabel('Search names').fill('deep');
    await link(table(page), /^\/+…$/).click();
    await expect(value(page)).toHaveText('far');
    await checkPage(page);
    for (const [, , name, shown] of [['', '', /^\.\.$/, '<b>'] as const, ...pairs]) {
        await open(page, 'Keys');
        await link(table(page), name).click();
        await expect(value(page)).toContainText(shown);
        await expect(history(page).first()).toBeVisible();
        await checkPage(page);
    }
    await link(page, 'Edit').click();
    await replaceText(page, 'fe 0d 0');
    await expect(section(page)).toContainText('Write each byte as two digits');
    await page.keyboard.insertText('a');
    await save(page);
    expect([...new Uint8Array(await (await node!.get('bytes')).arrayBuffer())]).toEqual([
        254, 13, 10,
    ]);
    await open(page, 'Keys');
    await expect(table(page).getByRole('row')).toHaveCount(11);
    await checkPage(page);
    await expect(page.locator('img, script')).toHaveCount(1);
});

test('a token gets only what it may use, and lasts for the tab', async ({ page, cluster }) => {
    const { node, root } = await cluster.startSecure('--enable-faults');
    const both = (value: string) =>
        node.apply(
            ['app/dev/a', 'app/prod/a'].map((key) => ({ key, value })),
            root,
        );
    const index = await both('1');
    await both('2');
    const url = node.url.replace('http', 'https');
    const sections = page.getByRole('navigation').getByRole('link');
    const refused: string[] = [];
    page.on('response', (it) => it.status() === 403 && refused.push(it.url()));

    await page.goto(url);
    await signIn(page, 'wrong');
    await expect(page.getByRole('alert')).toContainText('This token is not valid');
    await signIn(page, node.createToken('ana', '--read', 'app/', '--write', 'app/dev/'));
    await expect(page).toHaveURL(/#keys\?prefix=app\/$/);
    await page.reload();
    await expect(button(page, 'ana')).toBeVisible();
    await expect(sections).toHaveText(['Keys', 'Log']);
    await expect(page.getByText('Node ready')).toBeVisible();
    await link(page.locator('.breadcrumbs'), 'Keys').click();
    await link(table(page), 'app').click();
    await link(table(page), 'prod').click();
    await expect(link(table(page), 'a')).toBeVisible();
    await expect(link(page, 'New key')).toBeHidden();
    await link(table(page), 'a').click();
    await expect(history(page)).toHaveCount(2);
    await expect(section(page).getByText(/^\s*(Edit|Delete…|Restore…)$/)).toHaveCount(0);
    await link(history(page).first(), 'Change 2 keys').click();
    await expect(changedLines(page)).toHaveCount(4);
    await expect(button(page, 'Undo…')).toBeHidden();
    await page.goto(`${url}/#keys?prefix=app/&at=${index}`);
    await button(page, /^Roll back to/).click();
    await expect(dialog(page)).toContainText(/may not write there: 1 key.*app\/prod\/a/);
    await confirm(page, 'Roll back 1 key');
    await expect(announcement(page)).toContainText('Still different: 1 key');

    await page.goto(`${url}/#edit?key=app/dev/a`);
    await replaceText(page, 'my draft');
    node.command('token', 'revoke', 'ana');
    await expect(section(page)).toContainText('Your token is no longer valid');
    await signIn(page, node.createToken('bob', '--read', 'app/', '--write', 'app/'));
    await expect(editor(page)).toHaveText('1');
    node.command('token', 'revoke', 'bob');
    await signIn(page, node.createToken('ana', '--read', 'app/', '--write', 'app/'));
    await expect(editor(page)).toHaveText('my draft');
    await button(page, 'ana').click();
    await button(page, 'Sign out').click();
    expect(await page.evaluate(() => sessionStorage.length + localStorage.length)).toBe(0);

    await signIn(page, node.createToken('monitor', '--metrics'));
    await expect(sections).toHaveText(['Cluster', 'Operate']);
    await expect(page.locator('.diagram')).toBeVisible();
    await expect(button(page, 'Send')).toBeHidden();
    await open(page, 'Operate');
    await expect(page.getByRole('row', { name: 'node3' })).toBeVisible();
    await expect(button(page, /^Remove/)).toHaveCount(0);
    expect(refused).toEqual([]);

    await button(page, 'monitor').click();
    await button(page, 'Sign out').click();
    const admin = node.createToken('luis', '--admin');
    await signIn(page, admin);
    await open(page, 'Cluster');
    await send(page, 'Write', 'The write is safe');
    await open(page, 'Break it');
    await choose(page, 'node3');
    await button(page, 'Slow the disk').click();
    await expect(page.getByRole('row', { name: 'node3' })).toContainText('slow disk');
    await open(page, 'Operate');
    await button(page, 'Clear the fault').click();
    await expect(page.getByRole('row', { name: 'node3' })).not.toContainText('slow disk');
    const kept = await page.evaluate(() => JSON.stringify([localStorage, location]));
    expect(kept + (await page.content())).not.toContain(admin);
    expect(await page.context().cookies()).toEqual([]);
});

test('on an open cluster, the page says when its token no longer names the author', async ({
    page,
    cluster,
}) => {
    const [node] = await cluster.start(1);
    await page.goto(node!.url);
    await button(page, 'Sign in').click();
    await signIn(page, 'wrong');
    await expect(dialog(page)).toContainText('This token is not valid');
    await signIn(page, node!.createToken('ana', '--admin'));
    await expect(button(page, 'ana')).toBeVisible();
    node!.command('token', 'revoke', 'ana');
    await expect(section(page)).toContainText('Your writes are refused');
});
