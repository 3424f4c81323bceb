import { execFileSync } from 'node:child_process';
import { defineConfig } from '@playwright/test';

const onPath = () => execFileSync('sh', ['-c', 'command -v chromium']).toString().trim();

export default defineConfig({
    testDir: 'tests',
    workers: 1,
    timeout: 180_000,
    expect: { timeout: 30_000 },
    reporter: 'list',
    projects: [
        { name: '1366', use: { viewport: { width: 1366, height: 768 } } },
        {
            name: '1920',
            use: { viewport: { width: 1920, height: 1080 } },
            testMatch: 'console.spec.ts',
        },
    ],
    use: {
        actionTimeout: 30_000,
        locale: 'en-GB',
        permissions: ['clipboard-read', 'clipboard-write'],
        // One test shows the animation. The others see its end at once.
        contextOptions: { reducedMotion: 'reduce' },
        // The nodes issue their own certificates.
        ignoreHTTPSErrors: true,
        launchOptions: { executablePath: process.env.CHROMIUM ?? onPath() },
    },
});
