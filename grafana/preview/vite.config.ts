// Builds the page into dist/. Not minified: only this machine reads it, and the build is faster.
import { defineConfig } from 'vite';

export default defineConfig({
    define: { 'process.env': {}, global: 'globalThis' },
    logLevel: 'error',
    build: { target: 'esnext', minify: false, chunkSizeWarningLimit: 50_000 },
});
