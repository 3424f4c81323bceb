// Checks a draft while it is typed, and before its review.

import type { RefObject } from 'preact';
import { useEffect, useMemo, useState } from 'preact/hooks';
import type { EditorModule } from '../components/code';
import type { Editor } from '../editor/main';
import type { Mistake, Syntax } from '../editor/text';
import { type Bytes, fromHex } from '../lib/bytes';
import { language, t } from '../lib/i18n';
import type { Item } from '../lib/types';
import { DEBOUNCE_MS } from '../log/records';
import { type Draft, typeOf } from './drafts';
import { syntaxOfName, syntaxOfType } from './formats';

/** A longer text is checked only before its review, because that may take seconds. */
const PARSE_MAX_CHARS = 200_000;
const CONFLICT_MARKER = /^(<{7}|>{7})(?!\S)/m;

/** As in `bitacora edit`: by its type, or by its extension unless the old value is a template. */
function syntaxToCheck(type: string, name: Bytes, base: Item | undefined, module: EditorModule) {
    const syntax = type ? syntaxOfType(type) : base && syntaxOfName(name);
    if (syntax !== 'json' && syntax !== 'yaml') return undefined;
    if (type) return syntax;
    const old = base?.value ?? '';
    return old.length <= PARSE_MAX_CHARS && !module.check(old, syntax) ? syntax : undefined;
}

function findMistake(draft: Draft, syntax: 'json' | 'yaml' | undefined, module: EditorModule) {
    const { text, isHex, base } = draft;
    if (isHex) {
        const message = t(
            'Write each byte as two digits from 0 to f',
            'Escribe cada byte con dos cifras de 0 a f',
        );
        const line = text.split('\n').findIndex((it) => !fromHex(it)) + 1;
        return fromHex(text) ? undefined : { line, column: 1, message };
    }
    const marker = CONFLICT_MARKER.test(base?.value ?? '') ? -1 : text.search(CONFLICT_MARKER);
    if (marker >= 0) {
        const message = t(
            'You both changed these lines. Keep one side, and delete the markers',
            'Ambos cambiasteis estas líneas. Conserva un lado y borra las marcas',
        );
        return { line: text.slice(0, marker).split('\n').length, column: 1, message };
    }
    const mistake = syntax && module.check(text, syntax);
    const invalid = t(
        `Not valid ${syntax?.toUpperCase()}`,
        `No es ${syntax?.toUpperCase()} válido`,
    );
    return mistake && { ...mistake, message: `${invalid}: ${mistake.message}` };
}

interface Verdict {
    mistake?: Mistake;
    /** The syntax that it has been checked for. */
    syntax?: Syntax;
}

/** `check` returns the first mistake now, and underlines it. */
export function useCheck(
    draft: Draft,
    name: Bytes,
    module: EditorModule,
    editor: RefObject<Editor | null>,
) {
    const [verdict, setVerdict] = useState<Verdict>();
    const type = typeOf(draft, name);
    const syntax = useMemo(() => syntaxToCheck(type, name, draft.base, module), [type, draft.base]);
    const check = () => {
        const mistake = findMistake(draft, syntax, module);
        setVerdict({ mistake, syntax });
        editor.current?.mark(mistake);
        return mistake;
    };
    useEffect(() => {
        if (draft.text.length > PARSE_MAX_CHARS) return setVerdict(undefined);
        const timer = setTimeout(check, DEBOUNCE_MS);
        return () => clearTimeout(timer);
    }, [draft.text, syntax, language]);
    return { verdict, check };
}

export function Status({ verdict, isHex }: { verdict?: Verdict; isHex: boolean }) {
    const { mistake, syntax } = verdict ?? {};
    const text = () => {
        if (mistake) {
            const { line, column, message } = mistake;
            return `${t(`Line ${line}, column ${column}`, `Línea ${line}, columna ${column}`)}: ${message}`;
        }
        if (isHex) return t('Not UTF-8, so in hexadecimal', 'No es UTF-8, así que en hexadecimal');
        if (syntax) return t(`Valid ${syntax.toUpperCase()}`, `${syntax.toUpperCase()} válido`);
        return t('The syntax is not checked', 'La sintaxis no se comprueba');
    };
    return (
        <div class={`foot row ${mistake ? 'bad' : syntax ? 'good' : ''}`}>
            <span class="grow" role="status">
                {text()}
            </span>
            <span class="hint desktop">
                {t('Ctrl+S reviews the changes', 'Ctrl+S revisa los cambios')}
            </span>
        </div>
    );
}
