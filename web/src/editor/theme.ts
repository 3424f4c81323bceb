// CodeMirror in the colours of the page, which are light or dark by themselves.

import { HighlightStyle, syntaxHighlighting } from '@codemirror/language';
import { EditorView } from '@codemirror/view';
import { tags } from '@lezer/highlight';

const highlighting = HighlightStyle.define([
    { tag: tags.string, color: 'var(--good)' },
    // The name of a field in JSON is a string too, and the later rule wins.
    { tag: tags.propertyName, color: 'var(--blue)' },
    { tag: [tags.number, tags.bool, tags.null, tags.atom, tags.keyword], color: 'var(--purple)' },
    { tag: [tags.labelName, tags.typeName], color: 'var(--warn)' },
    { tag: tags.comment, color: 'var(--hint)', fontStyle: 'italic' },
]);

const control = {
    border: '1px solid var(--control)',
    borderRadius: '6px',
    background: 'var(--card)',
    color: 'inherit',
    font: '13px var(--sans)',
};

const layout = EditorView.theme({
    '&': { height: 'var(--editor-height, auto)', maxHeight: 'var(--editor-max-height, none)' },
    '&.cm-focused': { outline: 'none' },
    '.cm-scroller': { font: '13px/21px var(--mono)', fontVariantLigatures: 'none' },
    '.cm-content': { padding: '10px 0', caretColor: 'var(--text)' },
    '.cm-content[aria-readonly]:focus-visible': {
        outline: '2px solid var(--blue)',
        outlineOffset: '-2px',
    },
    '.cm-line': { padding: '0 12px 0 8px' },
    '.cm-gutters': { border: 'none', background: 'var(--card)', color: 'var(--hint)' },
    '.cm-lineNumbers .cm-gutterElement': { minWidth: '40px', padding: '0 8px' },
    '.cm-specialChar': { color: 'var(--bad)' },
    '.cm-panels, .cm-tooltip': { background: 'var(--sunk)', color: 'var(--text)' },
    '.cm-panels.cm-panels-top': { borderColor: 'var(--line)' },
    '.cm-textfield, .cm-button': control,
    '.cm-panel.cm-search [name=close]': { color: 'inherit' },
});

export const theme = [layout, syntaxHighlighting(highlighting)];
