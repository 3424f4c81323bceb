// A text in CodeMirror, which is loaded when the first one is shown.

import type { RefObject } from 'preact';
import { useEffect, useLayoutEffect, useRef } from 'preact/hooks';
import type { Editor } from '../editor/main';
import type { Syntax } from '../editor/text';
import { origin, useLoad } from '../lib/api';
import { language, t } from '../lib/i18n';
import { Loading } from './controls';

export type EditorModule = typeof import('../editor/main');

/** The hash of the bundle, from `build.js`. The content security policy allows it by this hash. */
declare const EDITOR_INTEGRITY: string;
/** The bundle defines it. */
declare const bitacoraEditor: EditorModule;
declare const trustedTypes: { createPolicy: <T>(name: string, rules: T) => T } | undefined;

const TIMEOUT_MS = 60_000;
const rules = { createScriptURL: (_: string) => `${origin}/ui/editor.js` };
const policy =
    typeof trustedTypes === 'object' ? trustedTypes.createPolicy('editor', rules) : rules;

let loaded: EditorModule | undefined;

async function loadEditor() {
    if (loaded) return loaded;
    const script = document.createElement('script');
    script.integrity = EDITOR_INTEGRITY;
    script.crossOrigin = 'anonymous';
    script.src = policy.createScriptURL('');
    await new Promise((resolve, reject) => {
        script.onload = resolve;
        script.onerror = reject;
        setTimeout(reject, TIMEOUT_MS);
        document.head.append(script);
    }).finally(() => script.remove());
    loaded = bitacoraEditor;
    return loaded;
}

/** Until it has the module, the `placeholder` says why. */
export function useEditorModule() {
    const { problem } = useLoad(loadEditor, []);
    const failed = t(
        'Cannot load the editor yet. If the node has been upgraded, reload the page.',
        'Aún no se puede cargar el editor. Si el nodo se ha actualizado, recarga la página.',
    );
    return { module: loaded, placeholder: <Loading text={problem && failed} /> };
}

interface CodeProps {
    module: EditorModule;
    /** With `onChange`, only the first text counts. */
    text: string;
    syntax?: Syntax;
    label: string;
    /** Without it, the text is read-only. */
    onChange?: (text: string) => void;
    prefersCrlf?: boolean;
    editorRef?: RefObject<Editor | null>;
}

export function Code({ module, text, syntax, label, onChange, prefersCrlf, editorRef }: CodeProps) {
    const host = useRef<HTMLDivElement>(null);
    const ownRef = useRef<Editor | null>(null);
    const editor = editorRef ?? ownRef;
    const listener = useRef(onChange);
    listener.current = onChange;

    const settings = { syntax, label, language, prefersCrlf };
    useLayoutEffect(() => {
        const notify = onChange && ((text: string) => listener.current?.(text));
        const created = new module.Editor(host.current!, text, settings, notify);
        editor.current = created;
        return () => created.destroy();
    }, [onChange ? undefined : text]);
    useEffect(() => editor.current?.configure(settings), [syntax, label, language]);
    return <div ref={host} class={onChange ? 'editor' : 'viewer'} translate={false} />;
}
