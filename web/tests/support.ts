// Real nodes, and the checks that all UI tests share.

import { type ChildProcess, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { AxeBuilder } from '@axe-core/playwright';
import { test as base, expect, type Locator, type Page } from '@playwright/test';

export const BINARY = resolve(process.env.BITACORA_PROGRAM ?? '../target/debug/bitacora');
export const PICTURES = process.env.PICTURES ?? 'test-results/pictures';
/** A busy machine must not cause an election. */
const LONG_TIMEOUTS = ['--election-timeout-min', '2s', '--election-timeout-max', '4s'];

const run = (...args: string[]) => execFileSync(BINARY, args).toString().trim();

async function freePorts(count: number) {
    const servers = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'));
    await Promise.all(servers.map((server) => once(server, 'listening')));
    const ports = servers.map((server) => (server.address() as AddressInfo).port);
    await Promise.all(servers.map((server) => once(server.close(), 'close')));
    return ports;
}

/** The first of some free ports below those that the kernel gives to clients. */
async function consecutivePorts(count: number) {
    const isFree = (port: number) =>
        new Promise<boolean>((resolve) => {
            const server = createServer().on('error', () => resolve(false));
            server.listen(port, '127.0.0.1', () => server.close(() => resolve(true)));
        });
    for (let base = 9400; base < 9900; base += count) {
        const ports = Array.from({ length: count }, (_, at) => base + at);
        if ((await Promise.all(ports.map(isFree))).every(Boolean)) return base;
    }
    throw new Error('no free ports');
}

export class Node {
    process?: ChildProcess;
    url: string;
    /** For `command`. */
    token?: string;

    constructor(
        readonly name: string,
        readonly port: number,
        readonly flags: string[],
    ) {
        this.url = `http://127.0.0.1:${port}`;
    }

    async start() {
        const own = ['--node-id', this.name, '--listen', `127.0.0.1:${this.port}`];
        await this.serve([...own, ...this.flags], {});
    }

    async serve(flags: string[], options: { env?: Record<string, string>; cwd?: string }) {
        const parent = ['--exit-with-parent', String(process.pid)];
        this.process = spawn(BINARY, ['serve', ...parent, ...flags], {
            stdio: 'ignore',
            env: {},
            ...options,
        });
        await expect.poll(() => this.status('/livez')).toBe(200);
    }

    async kill() {
        const { process } = this;
        if (process?.kill('SIGKILL')) await once(process, 'exit');
    }

    status = (path: string) =>
        fetch(this.url + path).then(
            (response) => response.status,
            () => 0,
        );

    async put(key: string, body: string | Uint8Array<ArrayBuffer>) {
        const path = `/v1/kv/${encodeURIComponent(key)}?timeout=30s`;
        const response = await fetch(this.url + path, { method: 'PUT', body });
        expect(response.status).toBe(200);
        return response.json();
    }

    /** Applies the operations of a transaction, and returns its index. */
    async apply(operations: object[], token?: string, reason?: string): Promise<number> {
        const headers = {
            ...(token && { Authorization: `Bearer ${token}` }),
            ...(reason && { 'Bitacora-Message': reason }),
        };
        const request = { method: 'POST', headers, body: JSON.stringify({ then: operations }) };
        const response = await fetch(`${this.url}/v1/txn?timeout=30s`, request);
        const receipt = await response.json();
        expect(response.status, receipt.detail).toBe(200);
        return receipt.index;
    }

    command(...args: string[]) {
        const env = { BITACORA_URL: this.url, BITACORA_TOKEN: this.token };
        return execFileSync(BINARY, args, { env, stdio: 'pipe' }).toString().trim();
    }

    createToken = (name: string, ...rights: string[]) =>
        this.command('token', 'create', name, ...rights);

    text = async (key: string) => (await this.get(key)).text();

    get = (key: string) => fetch(`${this.url}/v1/kv/${encodeURIComponent(key)}?timeout=30s`);
}

export class Cluster {
    dir = mkdtempSync(join(tmpdir(), 'bitacora-page-'));
    nodes: Node[] = [];
    supervisor?: ChildProcess;

    /** More nodes, which do not run yet. */
    async plan(count: number, flags: (all: Node[]) => string[]) {
        const first = this.nodes.length + 1;
        const nodes = (await freePorts(count)).map(
            (port, at) => new Node(`node${first + at}`, port, []),
        );
        for (const node of nodes) {
            node.flags.push(
                '--data-dir',
                join(this.dir, node.name),
                ...LONG_TIMEOUTS,
                ...flags(nodes),
            );
        }
        this.nodes.push(...nodes);
        return nodes;
    }

    planInitialMembers(count: number, ...flags: string[]) {
        const peers = (all: Node[]) => all.map((it) => `${it.name}=${it.url}`).join();
        return this.plan(count, (all) => ['--peers', peers(all), ...flags]);
    }

    async start(count: number, ...flags: string[]) {
        const nodes = await this.planInitialMembers(count, ...flags);
        await Promise.all(nodes.map((node) => node.start()));
        for (const node of nodes) await expect.poll(() => node.status('/readyz')).toBe(200);
        return nodes;
    }

    /** Three nodes that require tokens. Returns the first, whose commands then use the token `root`. */
    async startSecure(...flags: string[]) {
        const secret = join(this.dir, 'cluster.secret');
        run('secret', 'new', '--file', secret);
        const [node] = await this.start(3, '--cluster-secret-file', secret, ...flags);
        const root = run('secret', 'admin-token', secret);
        node!.token = root;
        return { node: node!, root };
    }

    /** Three nodes of `bitacora up`, which needs consecutive ports. */
    async up(...flags: string[]) {
        const base = await consecutivePorts(3);
        this.nodes = [0, 1, 2].map((at) => new Node(`node${at + 1}`, base + at, []));
        const options = ['--base-port', `${base}`, '--data-dir', this.dir];
        const args = ['up', ...options, '--', ...LONG_TIMEOUTS, ...flags];
        this.supervisor = spawn(BINARY, args, { stdio: 'ignore', env: {} });
        for (const node of this.nodes) await expect.poll(() => node.status('/readyz')).toBe(200);
    }

    /** The leader first, then the other nodes that run. */
    async byRole() {
        const running = this.nodes.filter(
            ({ process }) => this.supervisor || (process?.exitCode === null && !process.killed),
        );
        let leader: Node | undefined;
        await expect(async () => {
            const view = await (await fetch(`${running[0]!.url}/v1/cluster`)).json();
            expect(view.view).toBe('leader');
            leader = running.find((node) => node.name === view.leader);
            expect(leader).toBeDefined();
        }).toPass();
        return [leader, ...running.filter((node) => node !== leader)] as [Node, Node, Node];
    }
}

/** Collects what no page may do. */
function watchForErrors(page: Page, cluster: Cluster) {
    const errors: string[] = [];
    page.on('pageerror', (error) => errors.push(`an exception: ${error.stack}`));
    page.on('dialog', (dialog) => {
        if (dialog.type() !== 'beforeunload') errors.push('a dialog');
        dialog.accept();
    });
    page.on('console', (line) => {
        // Chromium itself, in no script, tries to give typed text the colour of what it replaces.
        if (line.text().startsWith('Applying inline style') && !line.location().lineNumber) return;
        if (/Content.Security.Policy|Trusted/i.test(line.text())) errors.push(line.text());
    });
    page.on('request', (request) => {
        const isMember = cluster.nodes.some((it) => new URL(request.url()).port === `${it.port}`);
        if (!isMember) errors.push(`a request to ${request.url()}`);
    });
    return errors;
}

export const test = base.extend<{ cluster: Cluster; otherPage: Page }>({
    cluster: async ({}, use) => {
        const cluster = new Cluster();
        await use(cluster);
        if (cluster.supervisor?.kill('SIGINT')) await once(cluster.supervisor, 'exit');
        await Promise.all(cluster.nodes.map((node) => node.kill()));
        rmSync(cluster.dir, { recursive: true });
    },
    page: async ({ page, cluster }, use) => {
        const errors = watchForErrors(page, cluster);
        await use(page);
        expect(errors).toEqual([]);
    },
    /** That of a second person. */
    otherPage: async ({ browser, cluster }, use) => {
        const context = await browser.newContext();
        const page = await context.newPage();
        const errors = watchForErrors(page, cluster);
        await use(page);
        await context.close();
        expect(errors).toEqual([]);
    },
});

type Root = Page | Locator;

export const button = (root: Root, name: string | RegExp) =>
    root.getByRole('button', { name, exact: true });
export const link = (root: Root, name: string | RegExp) =>
    root.getByRole('link', { name, exact: true });
export const dialog = (page: Page) => page.getByRole('dialog');
export const value = (page: Page) => page.getByRole('textbox', { name: 'Value', exact: true });
export const editor = (page: Page) => page.getByRole('textbox', { name: 'New value' });
export const table = (page: Page) => page.locator('.keys tbody');
export const announcement = (page: Page) => page.locator('.announcement');
/** The removed and the added lines of all diffs. */
export const changedLines = (root: Root) => root.locator('.diff :is(del, ins)');

export async function signIn(page: Page, token: string) {
    await page.getByLabel('Token', { exact: true }).fill(token);
    await page.keyboard.press('Enter');
}

/** Types over one line of the editor. Lines count from 1. */
export async function replaceLine(page: Page, line: number, text: string) {
    await page
        .locator('.editor .cm-line')
        .nth(line - 1)
        .click();
    await page.keyboard.press('End');
    await page.keyboard.press('Shift+Home');
    await page.keyboard.insertText(text);
}

export async function replaceText(page: Page, text: string) {
    await editor(page).press('ControlOrMeta+a');
    await page.keyboard.insertText(text);
}

/** Sends the write of the open dialog. */
export async function confirm(page: Page, action: string | RegExp, reason = '') {
    await dialog(page).getByLabel('Reason').fill(reason);
    await button(dialog(page), action).click();
    await expect(dialog(page)).toBeHidden();
}

export async function save(page: Page, reason = '') {
    await button(page, 'Review changes').click();
    await confirm(page, /^(Save|Create)$/, reason);
    await expect(announcement(page)).toContainText('Saved.');
}

export const open = (page: Page, name: string) =>
    page.getByRole('navigation').getByRole('link', { name, exact: true }).click();

export const headline = (page: Page) => page.locator('.summary h2');
export const summary = (page: Page) => page.locator('.summary p');
export const section = (page: Page) => page.getByRole('main');
export const animation = (page: Page) => page.locator('.animation');

export const choose = (page: Page, name: string) =>
    page.getByRole('radio', { name, exact: true }).check();

export async function send(page: Page, kind: string, expected: string | RegExp) {
    await choose(page, kind);
    await button(page, 'Send').click();
    await expect(section(page)).toContainText(expected);
}

/** Checks the page as it is now: axe finds nothing, and nothing is wider than its container. */
export async function checkPage(page: Page, screenshot?: string) {
    // The documents show only the smaller window.
    const dir = test.info().project.name === '1366' ? PICTURES : 'test-results/pictures/large';
    if (screenshot)
        await page.screenshot({ path: `${dir}/page-${screenshot}.png`, fullPage: true });
    const { violations } = await new AxeBuilder({ page }).analyze();
    expect
        .soft(violations.flatMap(({ id, nodes }) => nodes.map((it) => `${id}: ${it.html}`)))
        .toEqual([]);
    const tooWide = await page.evaluate(() =>
        [...document.querySelectorAll('html, .card, .box, .notice, dialog .content, li, td')]
            .filter((it) => it.scrollWidth > it.clientWidth + 1)
            .map((it) => it.outerHTML.slice(0, 200)),
    );
    expect.soft(tooWide).toEqual([]);
}
