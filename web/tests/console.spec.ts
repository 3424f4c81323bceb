// What must hold in a small and in a large window: the headline and the diagram.

import { expect, type Page } from '@playwright/test';
import { animation, button, checkPage, headline, type Node } from './support';
import { section, send, summary, test } from './support';

test('a write is animated with the timings of its receipt', async ({ page, cluster }) => {
    await cluster.start(3);
    const [leader] = await cluster.byRole();
    await page.emulateMedia({ reducedMotion: 'no-preference' });
    await page.goto(`${leader.url}/#try`);
    await expect(headline(page)).toHaveText('3 of 3 nodes are up; writes work');
    await expect(summary(page)).toContainText(`${leader.name} leads in term`);
    await expect(page.locator('circle.heartbeat')).toHaveCount(2);

    await send(page, 'Write', 'The write is safe');
    const receipt = JSON.parse(await section(page).locator('pre').innerText());
    await expect(animation(page)).toContainText(`A write: entry ${receipt.index}, greeting`);
    await button(page, 'Replay').click();
    const shows = (label: string) =>
        [...document.querySelectorAll('.message')].some((it) => it.textContent === label);
    await page.waitForFunction(shows, `append ${receipt.index}`);
    await page.waitForFunction(shows, 'on disk');
    await expect(page.locator('.badge.done')).toHaveCount(3);
    await expect(animation(page).locator('.pending')).toHaveCount(0);
    for (const { node, ms } of receipt.acks.filter((ack: { ms?: number }) => ack.ms)) {
        const time = ms.toFixed(ms < 100 ? 2 : 0);
        await expect(animation(page)).toContainText(`${time} ms ${node} has it on disk`);
    }
    await expect(animation(page)).toContainText('(fsync:');
    await checkPage(page, 'write');
    const { width, height } = page.viewportSize()!;
    const picture = (await page.locator('.diagram').boundingBox())!;
    expect(picture.width).toBeGreaterThan(width / 3);
    expect(picture.y + picture.height).toBeLessThan(height);

    // The writes of other clients are animated too.
    const { index } = await leader.put('other', 'client');
    await expect(animation(page)).toContainText(`A write: entry ${index}, other`);
});

async function expectElectionAfter(page: Page, leader: Node, kill: () => Promise<void>) {
    await expect(page.getByText(`via ${leader.name}`)).toBeVisible();
    await expect(headline(page)).toHaveText('3 of 3 nodes are up; writes work');
    await kill();
    const other = `(?!${leader.name})node_?\\d`;
    await expect(animation(page)).toContainText(new RegExp(`${other} wins: 2 of 3 votes`));
    await expect(page.getByText(new RegExp(`via ${other}`))).toBeVisible();
    await expect(summary(page)).toContainText(new RegExp(`${other} leads`));
}

test('with `up`, killing the leader from its own page shows the election', async ({
    page,
    cluster,
}) => {
    await cluster.up('--enable-faults');
    const [leader] = await cluster.byRole();
    await page.goto(`${leader.url}/#break`);
    await expectElectionAfter(page, leader, () => button(page, 'Kill').click());
    await expect(headline(page)).toHaveText('3 of 3 nodes are up; writes work');
    await checkPage(page);
});

test('with client URLs, as in Compose, the page fails over too', async ({ page, cluster }) => {
    const nodes = await cluster.planInitialMembers(3);
    for (const { url, flags } of nodes) {
        flags.push('--advertise-client', url.replace('127.0.0.1', 'localhost'));
    }
    await Promise.all(nodes.map((node) => node.start()));
    const [leader] = await cluster.byRole();
    // The client URLs enter the membership just after the first election.
    const members = async () => (await fetch(`${leader.url}/v1/cluster`)).text();
    for (const { port } of nodes) await expect.poll(members).toContain(`localhost:${port}`);
    await page.emulateMedia({ colorScheme: 'dark' });
    await page.goto(`${leader.url.replace('127.0.0.1', 'localhost')}/#try`);
    await expectElectionAfter(page, leader, () => leader.kill());
    await expect(headline(page)).toHaveText('2 of 3 nodes are up; writes work');
    await checkPage(page, 'election');
    const sizes = await page.evaluate(() =>
        [...document.querySelectorAll('main *')].map((it) =>
            parseFloat(getComputedStyle(it).fontSize),
        ),
    );
    await expect(headline(page)).toHaveCSS('font-size', `${Math.max(...sizes)}px`);
    await send(page, 'Write', 'The write is safe');
});

test('with the three terminals of the original program too', async ({ page, cluster }) => {
    const nodes = await cluster.plan(3, () => []);
    const [first, ...others] = nodes.map((it) => `http://localhost:${it.port}`);
    for (const [at, node] of nodes.entries()) {
        const role = at
            ? { ES_LIDER: '0', SEGUIDORES: '[]', URL_LIDER: first! }
            : { ES_LIDER: '1', SEGUIDORES: JSON.stringify(others) };
        const env = { NODE_ID: node.name, PUERTO: `${node.port}`, ...role } as Record<
            string,
            string
        >;
        await node.serve([], { env, cwd: cluster.dir });
    }
    await expect.poll(async () => (await cluster.byRole())[0].name).toBe('node1');
    await page.goto(`${nodes[0]!.url}/#try`);
    await expectElectionAfter(page, nodes[0]!, () => nodes[0]!.kill());
});

test('an old write is not shown with the members of today', async ({ page, cluster }) => {
    await cluster.start(3);
    const [leader] = await cluster.byRole();
    await leader.put('old', 'write');
    await page.goto(`${leader.url}/#try`);
    await expect(animation(page)).toContainText('committed: 2 of 3 disks');
    const [fourth] = await cluster.plan(1, () => ['--join', leader.url]);
    await fourth!.start();
    await expect(summary(page)).toContainText('when 3 of 4 disks');
    await expect(animation(page)).toContainText('committed: 2 of 3 disks');
    await page.reload();
    await expect(summary(page)).toContainText('when 3 of 4 disks');
    await expect(page.getByText(/committed: . of 4/)).toHaveCount(0);
    await send(page, 'Write', 'The write is safe');
    await expect(animation(page)).toContainText('committed: 3 of 4 disks');
});
