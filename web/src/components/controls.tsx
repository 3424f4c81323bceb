// Small components that all sections use.

import type { IconNode } from 'lucide';
import { type ComponentChildren, h } from 'preact';
import { useRef, useState } from 'preact/hooks';
import type { Problem } from '../lib/api';
import { type Bytes, formatKey, sanitize } from '../lib/bytes';
import { formatDateTime, formatShortDateTime, t } from '../lib/i18n';

const COPIED_MS = 2000;

export const Icon = ({ of }: { of: IconNode }) => (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
        {of.map(([tag, attributes]) => h(tag, attributes))}
    </svg>
);

/** Each name has its own colour. Without a name, it is grey. */
export function Avatar({ name }: { name?: string }) {
    const isPerson = name && !name.startsWith('system:');
    const hue = [...(name ?? '')].reduce((sum, it) => (sum * 67 + it.charCodeAt(0)) % 360, 0);
    const style = isPerson ? { '--hue': hue } : { '--chroma': 0 };
    return (
        <span
            class="avatar"
            aria-hidden="true"
            data-initial={isPerson ? name[0] : '·'}
            style={style}
        />
    );
}

export const KeyName = ({ name }: { name: Bytes }) => (
    <bdi translate={false}>{formatKey(name)}</bdi>
);

export const Time = ({ unixMs }: { unixMs: number }) => (
    <time title={formatDateTime(unixMs)}>{formatShortDateTime(unixMs)}</time>
);

export const Loading = ({ text }: { text?: string }) => (
    <p class="empty loading">{text ?? t('Loading…', 'Cargando…')}</p>
);

export function Command({ line }: { line: string }) {
    const [isCopied, setCopied] = useState(false);
    const code = useRef<HTMLElement>(null);
    const copy = async () => {
        // Browsers give the clipboard only to pages on localhost or with TLS.
        if (navigator.clipboard) await navigator.clipboard.writeText(line);
        else {
            getSelection()?.selectAllChildren(code.current!);
            if (!document.execCommand('copy')) return;
        }
        setCopied(true);
        setTimeout(() => setCopied(false), COPIED_MS);
    };
    return (
        <div class="command">
            <code ref={code} translate={false}>
                {line.split(/( --?\w[\w-]*)/).map((part, at) =>
                    at % 2 ? (
                        <>
                            {' '}
                            <span>{part.slice(1)}</span>
                        </>
                    ) : (
                        part
                    ),
                )}
            </code>
            <button type="button" class="small" onClick={copy}>
                {isCopied ? t('Copied', 'Copiado') : t('Copy', 'Copiar')}
            </button>
        </div>
    );
}

function describeOutcome(problem: Problem, isWrite: boolean) {
    const outcome = isWrite && (problem.status ? problem.outcome : 'unknown');
    if (outcome === 'unknown') {
        return t(
            'It may have been applied. Check before you retry.',
            'Puede haber ocurrido. Compruébalo antes de repetirlo.',
        );
    }
    if (outcome === 'not_applied') return t('Nothing was changed.', 'No se ha cambiado nada.');
    if (problem.code === 'compacted') {
        return t('The history no longer has this.', 'El historial ya no lo conserva.');
    }
    if (problem.status === 403) return t('This is not allowed.', 'Esto no está permitido.');
    return t('This did not work.', 'Esto no ha funcionado.');
}

/** An error, and the outcome of the write. */
export function ErrorNotice({
    problem,
    isWrite = false,
}: {
    problem?: Problem;
    isWrite?: boolean;
}) {
    if (!problem) return null;
    return (
        <p class="notice bad" role="alert">
            <strong>{describeOutcome(problem, isWrite)}</strong>{' '}
            {problem.status ? (
                <span lang="en">
                    {problem.status} {problem.code}: {sanitize(problem.detail, 600)}
                </span>
            ) : (
                t('This node does not respond.', 'Este nodo no responde.')
            )}
        </p>
    );
}

interface FieldProps {
    label: string;
    value: string;
    set: (value: string) => void;
    rows?: number;
    pattern?: string;
    required?: boolean;
    placeholder?: string;
    autofocus?: boolean;
    readOnly?: boolean;
    isWide?: boolean;
}

export function Field({ label, set, rows, pattern, isWide, ...rest }: FieldProps) {
    const common = {
        ...rest,
        spellcheck: false,
        autocapitalize: 'off' as const,
        onInput: (event: { currentTarget: { value: string } }) => set(event.currentTarget.value),
    };
    return (
        <label class={rows || isWide ? 'field wide' : 'field'}>
            <span>{label}</span>
            {rows ? <textarea rows={rows} {...common} /> : <input pattern={pattern} {...common} />}
        </label>
    );
}

interface SelectProps extends Pick<FieldProps, 'label' | 'value' | 'set'> {
    options: string[];
}

/** One of the options, or the empty text for all. */
export function Select({ label, options, value, set }: SelectProps) {
    return (
        <label class="field">
            <span>{label}</span>
            <select value={value} onChange={(event) => set(event.currentTarget.value)}>
                <option value="">{t('all', 'sin filtro')}</option>
                {options.map((option) => (
                    <option>{option}</option>
                ))}
            </select>
        </label>
    );
}

interface ChoiceProps<T> {
    label: string;
    options: [T, string][];
    value: T;
    set: (value: T) => void;
}

export function Choice<T extends string>({ label, options, value, set }: ChoiceProps<T>) {
    return (
        <div class="choice" role="radiogroup" aria-label={label}>
            {options.map(([option, text]) => (
                <label key={option}>
                    <input
                        type="radio"
                        name={label}
                        checked={option === value}
                        onChange={() => set(option)}
                    />
                    {text}
                </label>
            ))}
        </div>
    );
}

export function Form({ submit, children }: { submit: () => void; children: ComponentChildren }) {
    const onSubmit = (event: Event) => {
        event.preventDefault();
        submit();
    };
    return (
        <form class="row fields" onSubmit={onSubmit}>
            {children}
        </form>
    );
}
