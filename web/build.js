// Builds the two files that the binary serves: the single-file web UI and its CSP.
import { createHash } from 'node:crypto';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { gzipSync } from 'node:zlib';
import { buildSync } from 'esbuild';

// Nodes serve the file uncompressed.
const PAGE_MAX_BYTES = 150_000;
const OUT = '../src/api/http/web_ui';

function bundle(entry) {
    const options = { entryPoints: [entry], bundle: true, minify: true, write: false };
    return buildSync({ ...options, target: 'es2022', charset: 'utf8' }).outputFiles[0].text;
}

// Cargo rebuilds the binary after each write, even of the same text.
function update(name, text) {
    const path = `${OUT}/${name}`;
    if (!existsSync(path) || readFileSync(path, 'utf8') !== text) writeFileSync(path, text);
}

const hash = (text) => `'sha256-${createHash('sha256').update(text).digest('base64')}'`;
const licence = (name, file) => `${name}:\n${readFileSync(`node_modules/${name}/${file}`, 'utf8')}`;

const [script, style] = [bundle('src/main.tsx'), bundle('src/style.css')];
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
${licence('preact', 'LICENSE')}
${licence('uplot', 'LICENSE')}
${licence('diff', 'LICENSE')}
-->
`;
const policy = [
    "default-src 'none'",
    `script-src ${hash(script)}`,
    `style-src ${hash(style)}`,
    'img-src data:',
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
    "require-trusted-types-for 'script'",
];

const bytes = Buffer.byteLength(page);
if (bytes > PAGE_MAX_BYTES) throw new Error(`the page has ${bytes} bytes`);
update('index.html', page);
update('policy.txt', `${policy.join('; ')}\n`);
console.log(`${bytes} bytes, ${gzipSync(page).length} with gzip`);
