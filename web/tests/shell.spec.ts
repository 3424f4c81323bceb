import { execFileSync } from 'node:child_process';
import { expect, test } from '@playwright/test';
import { fromText } from '../src/lib/bytes';
import { canPass, isVisible, quote } from '../src/lib/shell';

test('a quoted word arrives in dash and bash, and has no hidden character', () => {
    for (const word of ["\u200b';echo no;#", '-a%s\\n\r\nb', "it's $HOME!", 'ñ\u00a0', '']) {
        const line = `printf %s ${quote(word)}`;
        expect(isVisible(line)).toBe(true);
        for (const shell of ['dash', 'bash'])
            expect(execFileSync(shell, ['-c', line], { encoding: 'utf8' })).toBe(word);
    }
    expect(canPass(fromText('a\n'))).toBe(false);
});
