import { execFileSync } from 'node:child_process';
import { defineConfig } from '@playwright/test';

const onPath = () => execFileSync('sh', ['-c', 'command -v chromium']).toString().trim();

export default defineConfig({
    testDir: 'tests',
    workers: 1,
    timeout: 180_000,
    expect: { timeout: 30_000 },
    reporter: 'list',
    use: {
        actionTimeout: 30_000,
        locale: 'en-GB',
        viewport: { width: 1360, height: 800 },
        permissions: ['clipboard-read', 'clipboard-write'],
        // One test shows the animation. The others see its end at once.
        contextOptions: { reducedMotion: 'reduce' },
        // The nodes issue their own certificates.
        ignoreHTTPSErrors: true,
        launchOptions: { executablePath: process.env.CHROMIUM ?? onPath() },
    },
});
