// Components shared by several sections.

import type { ComponentChildren } from 'preact';
import { useRef, useState } from 'preact/hooks';
import type { Problem } from './api';
import { sanitize } from './bytes';
import { t } from './i18n';

const COPIED_MS = 2000;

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
                {line}
            </code>
            <button type="button" onClick={copy}>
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
    if (problem.status === 401) {
        return t('Enter a valid token at the top.', 'Escribe un token válido arriba.');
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
                    {problem.status} {problem.code}: <bdi>{sanitize(problem.detail, 600)}</bdi>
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
}

export function Field({ label, set, rows, pattern, ...rest }: FieldProps) {
    const common = {
        ...rest,
        spellcheck: false,
        autocapitalize: 'off' as const,
        onInput: (event: { currentTarget: { value: string } }) => set(event.currentTarget.value),
    };
    return (
        <label class={rows ? 'field wide' : 'field'}>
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
                <option value="">{t('all', 'todos')}</option>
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
        <form class="row" onSubmit={onSubmit}>
            {children}
        </form>
    );
}

/** The reason for the next write. */
export const MessageField = (props: { value: string; set: (text: string) => void }) => (
    <Field label={t('Reason (optional)', 'Motivo (opcional)')} {...props} />
);

/** The reason that a record gives. */
export const Message = ({ text }: { text?: string }) =>
    text ? (
        <div dir="auto">
            <em>{sanitize(text, Infinity)}</em>
        </div>
    ) : null;
