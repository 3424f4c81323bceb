// Builds the three files that the binary serves: the page, its editor, and their CSP.
import { createHash } from 'node:crypto';
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { gzipSync } from 'node:zlib';
import { buildSync } from 'esbuild';

const OUT = '../src/api/http/web_ui';
// Nodes serve the files uncompressed.
const MAX_BYTES = { 'index.html': 250_000, 'editor.js': 600_000, 'policy.txt': 1000 };

/** The packages that have code in a bundle. */
const packages = new Set();

function bundle(entry, more = {}) {
    const options = { entryPoints: [entry], bundle: true, minify: true, write: false, ...more };
    const built = buildSync({ ...options, target: 'es2022', charset: 'utf8', metafile: true });
    const [{ inputs }] = Object.values(built.metafile.outputs);
    for (const path of Object.keys(inputs)) {
        const name = /^node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1];
        if (name) packages.add(name);
    }
    return built.outputFiles[0].text;
}

function licences() {
    const users = new Map();
    for (const name of [...packages].sort()) {
        const file = readdirSync(`node_modules/${name}`).find((it) => it.startsWith('LICENSE'));
        const text = readFileSync(`node_modules/${name}/${file}`, 'utf8').replaceAll('\r', '');
        users.set(text, [...(users.get(text) ?? []), name]);
    }
    return [...users].map(([text, names]) => `${names.join(', ')}:\n${text}`).join('\n');
}

// Cargo rebuilds the binary after each write, even of the same text.
function update(name, text) {
    const bytes = Buffer.byteLength(text);
    if (bytes > MAX_BYTES[name]) throw new Error(`${name} has ${bytes} bytes`);
    const path = `${OUT}/${name}`;
    if (!existsSync(path) || readFileSync(path, 'utf8') !== text) writeFileSync(path, text);
    console.log(`${name}: ${bytes} bytes, ${gzipSync(text).length} with gzip`);
}

const hash = (text) => `sha256-${createHash('sha256').update(text).digest('base64')}`;

const editor = bundle('src/editor/main.ts', {
    globalName: 'bitacoraEditor',
    banner: { js: '// The licences are at the end of the page.' },
});
const script = bundle('src/main.tsx', {
    define: { EDITOR_INTEGRITY: JSON.stringify(hash(editor)) },
});
const style = bundle('src/style/main.css');
const page = `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="icon" href="data:,">
<title>bitacora</title>
<style>${style}</style>
<body>
<noscript>This page needs JavaScript. With curl, this address returns JSON.</noscript>
<script type="module">${script}</script>
<!--
${licences()}
-->
`;
const policy = [
    "default-src 'none'",
    `script-src '${hash(script)}' '${hash(editor)}'`,
    `style-src '${hash(style)}'`,
    'img-src data:',
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
    "require-trusted-types-for 'script'",
    'trusted-types editor',
];

update('index.html', page);
update('editor.js', editor);
update('policy.txt', `${policy.join('; ')}\n`);
