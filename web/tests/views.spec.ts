// Every view in both themes and at both widths: axe finds nothing, and nothing is too wide.
// The screenshots go to test-results/views.

import { expect, type Page } from '@playwright/test';
import {
    button,
    changedLines,
    checkPage,
    dialog,
    link,
    type Node,
    open,
    replaceLine,
} from './support';
import { PICTURES, section, signIn, table, test, value } from './support';

const SIZES = { desktop: { width: 1366, height: 768 }, phone: { width: 360, height: 740 } };

/** With `isInDocs`, the documents get the picture of the light desktop. */
async function checkView(page: Page, name: string, isInDocs = false) {
    await expect(page.locator('.loading')).toHaveCount(0);
    await page.mouse.move(0, 0);
    for (const [size, viewport] of Object.entries(SIZES).reverse()) {
        for (const colorScheme of ['dark', 'light'] as const) {
            await page.setViewportSize(viewport);
            await page.emulateMedia({ colorScheme });
            const path = `test-results/views/${name}-${size}-${colorScheme}.png`;
            await page.screenshot({ path, fullPage: !(await dialog(page).isVisible()) });
            await checkPage(page);
        }
    }
    if (isInDocs) await page.screenshot({ path: `${PICTURES}/page-${name}.png` });
}

const database = (pool: number, host = 'db.internal') => `# The main database of the shop.
database:
  host: ${host}
  port: 5432
  pool: ${pool}
  timeout: 5s
  replicas:
    - db-r1.internal
    - db-r2.internal
cache:
  url: "redis://cache.internal:6379"
  ttl: 10m
`;
const yaml = (value: string) => ({
    key: 'shop/database.yaml',
    value,
    content_type: 'application/yaml',
});
const json = (key: string, value: unknown, indent?: number) => ({
    key: `shop/${key}`,
    value: JSON.stringify(value, null, indent),
    content_type: 'application/json',
});

async function fillShop(node: Node, ana: string, luis: string) {
    const release = [
        yaml(database(10)),
        json('flags/checkout', { enabled: true, rollout: 5 }),
        json('flags/search', true),
        json('prices.json', { currency: 'EUR', shipping: 4.9, free_from: 50 }, 2),
        { key: 'shop/motd', value: 'Free shipping from 50 EUR' },
        {
            key: 'shop/nginx/site.conf',
            value: 'server {\n  listen 80;\n}\n',
            content_type: 'text/plain',
        },
    ];
    await node.apply(release, ana, 'First release');
    await node.apply(
        [json('flags/checkout', { enabled: true, rollout: 25 })],
        luis,
        'New checkout for a quarter of the users',
    );
    await node.apply([yaml(database(20))], ana, 'More connections for the weekend');
    const sale = [
        yaml(database(2000)),
        json('prices.json', { currency: 'EUR', shipping: 49, free_from: 50 }, 2),
        { key: 'shop/banner', value: 'Winter sale' },
    ];
    return node.apply(sale, luis, 'Prepare the winter sale');
}

test('every view is accessible and fits', async ({ page, cluster }) => {
    test.slow();
    const { node } = await cluster.startSecure('--enable-faults');
    const [ana, luis] = ['ana', 'luis'].map((name) => node.createToken(name, '--admin'));
    const sale = await fillShop(node, ana!, luis!);
    const go = (hash: string) => page.goto(`${node.url}/${hash}`);

    await go('#keys?prefix=shop/');
    await expect(page.getByLabel('Token')).toBeVisible();
    await checkView(page, 'token', true);
    await signIn(page, ana!);
    await expect(table(page)).toContainText('database.yaml');
    await checkView(page, 'keys', true);
    await page.getByLabel('Search names').fill('ch');
    await expect(table(page).getByRole('row')).toHaveCount(2);
    await checkView(page, 'search');
    await button(page, 'View as of…').click();
    await checkView(page, 'earlier');
    await page.getByLabel('Record, or age').fill(`${sale - 1}`);
    await page.keyboard.press('Enter');
    await expect(table(page)).not.toContainText('banner');
    await expect(link(page.locator('.past'), /^#/)).toBeVisible();
    await checkView(page, 'past', true);
    await link(page, 'Compare with the present').click();
    await expect(changedLines(page)).toHaveCount(5);
    await checkView(page, 'compare', true);
    await button(page, /^Roll back to/).click();
    await page.getByLabel('Reason').fill('The pool exhausts the database');
    await checkView(page, 'rollback', true);

    await go('#keys?key=shop/database.yaml');
    await expect(value(page)).toContainText('pool: 2000');
    await checkView(page, 'key', true);
    await button(page, 'Delete…').click();
    await checkView(page, 'delete');
    await page.keyboard.press('Escape');
    await link(page, 'Compare').first().click();
    await expect(changedLines(page)).toHaveCount(2);
    await checkView(page, 'versions');
    await go('#log');
    await expect(section(page)).toContainText('First release');
    await checkView(page, 'log', true);
    await link(page, 'Prepare the winter sale').click();
    await expect(button(page, 'Undo…')).toBeVisible();
    await checkView(page, 'record');
    await page.setViewportSize({ width: 1040, height: 764 });
    await page.screenshot({ path: `${PICTURES}/page-record.png` });
    await page.setViewportSize(SIZES.desktop);

    await go('#edit?key=shop/database.yaml');
    await replaceLine(page, 5, 'pool: 40: x');
    await expect(section(page)).toContainText('Not valid YAML');
    await checkView(page, 'edit');
    await replaceLine(page, 5, 'pool: 40');
    await node.apply([yaml(database(2000, 'db2.internal'))], luis, 'Move to the new server');
    await expect(page.locator('.conflict')).toContainText('Move to the new server');
    await checkView(page, 'conflict', true);
    await button(page, 'Merge it into my draft').click();
    await button(page, 'Review changes').click();
    await checkView(page, 'review');
    await button(dialog(page), 'Save').click();
    await expect(value(page)).toContainText('pool: 40');
    await checkView(page, 'saved');
    await go('#edit?prefix=shop/');
    await expect(page.getByLabel('Key', { exact: true })).toHaveValue('shop/');
    await checkView(page, 'new');
    await button(page, 'ana').click();
    await checkView(page, 'account');
    await page.keyboard.press('Escape');

    await open(page, 'Cluster');
    await expect(page.locator('.animation')).toBeVisible();
    await checkView(page, 'cluster');
    await open(page, 'Break it');
    await checkView(page, 'faults');
    await open(page, 'Operate');
    await expect(section(page)).toContainText('Next:');
    await checkView(page, 'operate', true);
    await go('#keys?prefix=shop/flags/');
    await cluster.nodes[2]!.kill();
    await expect(section(page)).toContainText('2 of 3 nodes are up; writes work');
    await checkView(page, 'degraded');
});
