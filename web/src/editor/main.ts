// The second bundle, which the UI loads when it first shows a value: CodeMirror and the parsers.

import { defaultKeymap, history, historyKeymap } from '@codemirror/commands';

import {
    bracketMatching,
    indentOnInput,
    StreamLanguage,
    type StreamParser,
} from '@codemirror/language';
import { json } from '@codemirror/legacy-modes/mode/javascript';
import { toml } from '@codemirror/legacy-modes/mode/toml';
import { yaml } from '@codemirror/legacy-modes/mode/yaml';
import { setDiagnostics } from '@codemirror/lint';
import { search, searchKeymap } from '@codemirror/search';
import { Compartment, EditorState, type Extension } from '@codemirror/state';
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from '@codemirror/view';
import { tags } from '@lezer/highlight';
import { hasCrlf, HIDDEN_CHARS } from '../lib/bytes';
import type { Mistake, Syntax } from './text';
import { theme } from './theme';

export { check, formatJson, merge } from './text';

const HIGHLIGHT_MAX_CHARS = 250;

/** Leaves long lines plain, because the regular expressions of a mode may take polynomial time. */
const forShortLines = (mode: StreamParser<unknown>): StreamParser<unknown> => ({
    ...mode,
    token(stream, state) {
        if (stream.string.length > HIGHLIGHT_MAX_CHARS) {
            stream.skipToEnd();
            return null;
        }
        const style = mode.token(stream, state);
        // Otherwise it would try them all again at each space.
        if (!style) stream.eatSpace();
        return style;
    },
});

/** Tokenizers. With the grammars that build a tree, a deeply nested value overflows the stack. */
const MODES = {
    json,
    toml: forShortLines(toml),
    yaml: forShortLines({ ...yaml, tokenTable: { atom: tags.propertyName } }),
};

const SPANISH = {
    Find: 'Buscar',
    Replace: 'Reemplazar',
    next: 'siguiente',
    previous: 'anterior',
    all: 'todos',
    'match case': 'distinguir mayúsculas',
    'by word': 'palabra entera',
    replace: 'reemplazar',
    'replace all': 'reemplazar todos',
    close: 'cerrar',
    'Go to line': 'Ir a la línea',
    go: 'ir',
    'Control character': 'Carácter de control',
};

export interface Settings {
    syntax?: Syntax;
    label: string;
    language: string;
    /** For a text of one line: whether further lines end as on Windows. */
    prefersCrlf?: boolean;
}

function fromSettings({ syntax, label, language }: Settings): Extension {
    return [
        syntax ? StreamLanguage.define(MODES[syntax]) : [],
        EditorView.contentAttributes.of({ 'aria-label': label, tabindex: '0' }),
        language === 'es' ? EditorState.phrases.of(SPANISH) : [],
    ];
}

export class Editor {
    private readonly view: EditorView;
    private readonly settings = new Compartment();
    /** CodeMirror counts a line end as one character, whatever it is in the text. */
    private readonly lineEnd: string;

    /** Without `onChange`, it is read-only. */
    constructor(host: HTMLElement, text: string, settings: Settings, onChange?: OnChange) {
        const isCrlf = text.includes('\n') ? hasCrlf(text) : settings.prefersCrlf;
        this.lineEnd = isCrlf ? '\r\n' : '\n';
        const hasMixedLineEnds = text.includes('\r') && !hasCrlf(text);
        // In a shadow root, CodeMirror adopts its style sheet. Elsewhere it would add a <style>,
        // which the content security policy forbids.
        const root = host.shadowRoot ?? host.attachShadow({ mode: 'open' });
        this.view = new EditorView({
            root,
            parent: root,
            doc: text,
            extensions: [
                // Then each carriage return stays, as a visible character.
                hasMixedLineEnds ? EditorState.lineSeparator.of('\n') : [],
                this.settings.of(fromSettings(settings)),
                onChange
                    ? this.editing(onChange)
                    : [EditorState.readOnly.of(true), EditorView.editable.of(false)],
                lineNumbers(),
                highlightSpecialChars({ addSpecialChars: HIDDEN_CHARS }),
                search({ top: true }),
                keymap.of(searchKeymap),
                EditorView.lineWrapping,
                theme,
            ],
        });
    }

    private editing(onChange: OnChange): Extension {
        const listener = EditorView.updateListener.of(({ docChanged, state: { doc } }) => {
            if (docChanged) onChange(doc.sliceString(0, doc.length, this.lineEnd));
        });
        const keys = keymap.of([...defaultKeymap, ...historyKeymap]);
        return [listener, keys, history(), indentOnInput(), bracketMatching()];
    }

    configure(settings: Settings) {
        this.view.dispatch({ effects: this.settings.reconfigure(fromSettings(settings)) });
    }

    private positionOf({ line, column }: Mistake) {
        const { doc } = this.view.state;
        const { from, to } = doc.line(Math.min(line, doc.lines));
        return { from: Math.min(from + column - 1, to), to };
    }

    /** Underlines a mistake, or nothing. */
    mark(mistake?: Mistake) {
        const marks = (mistake ? [mistake] : []).map((it) => ({
            ...this.positionOf(it),
            severity: 'error' as const,
            message: it.message,
        }));
        this.view.dispatch(setDiagnostics(this.view.state, marks));
    }

    focus(at?: Mistake) {
        if (at) {
            const selection = { anchor: this.positionOf(at).from };
            this.view.dispatch({ selection, scrollIntoView: true });
        }
        this.view.focus();
    }

    destroy() {
        this.view.destroy();
    }
}

type OnChange = (text: string) => void;
