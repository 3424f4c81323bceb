// Modal dialogs. Every write of a key goes through `WriteDialog`.

import { X } from 'lucide';
import type { ComponentChildren } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { IdempotentWrite, type Problem, type Request, toProblem } from '../lib/api';
import { fromText } from '../lib/bytes';
import { formatList, type LazyText, t } from '../lib/i18n';
import { recordHash } from '../lib/location';
import type { Receipt } from '../lib/types';
import { ErrorNotice, Field, Icon } from './controls';
import { announce } from './page';

const REASON_MAX_BYTES = 255;

interface DialogProps {
    title: ComponentChildren;
    isNarrow?: boolean;
    submit: () => void;
    close: () => void;
    children: ComponentChildren;
    footer: ComponentChildren;
}

export function Dialog({ title, isNarrow, submit, close, children, footer }: DialogProps) {
    const dialog = useRef<HTMLDialogElement>(null);
    useLayoutEffect(() => {
        const element = dialog.current!;
        const opener = document.activeElement as HTMLElement | null;
        element.showModal();
        return () => {
            element.close();
            opener?.focus({ preventScroll: true });
        };
    }, []);
    const onSubmit = (event: Event) => {
        event.preventDefault();
        submit();
    };
    return (
        <dialog
            ref={dialog}
            class={isNarrow ? 'narrow' : undefined}
            aria-labelledby="dialog-title"
            onCancel={close}
        >
            <form onSubmit={onSubmit}>
                <div class="top row">
                    <h2 id="dialog-title" class="grow">
                        {title}
                    </h2>
                    <button
                        type="button"
                        class="quiet"
                        aria-label={t('Close', 'Cerrar')}
                        onClick={close}
                    >
                        <Icon of={X} />
                    </button>
                </div>
                <div class="content stack" tabIndex={isNarrow ? undefined : 0}>
                    {children}
                </div>
                <div class="bottom stack">{footer}</div>
            </form>
        </dialog>
    );
}

/** Says what a write has done, and which nodes have it on disk. A `caveat` makes it a warning. */
export function announceWrite(
    { index, acks, quorum }: Receipt,
    effect: LazyText,
    caveat?: LazyText,
) {
    const nodes = acks.filter((it) => it.state === 'durable').map((it) => it.node);
    announce(() => (
        <p class={caveat ? 'notice warn' : 'notice good'}>
            <strong>{effect()}</strong> {caveat?.()}{' '}
            <a href={recordHash(index)}>{t(`Record #${index}`, `El registro #${index}`)}</a>
            {nodes.length >= quorum &&
                `${t(' is on a majority of the disks:', ' está en la mayoría de los discos:')} ${formatList(nodes)}`}
            .
        </p>
    ));
}

interface WriteDialogProps extends Pick<DialogProps, 'title' | 'close' | 'children'> {
    /** The label of the button that writes. */
    action: string;
    isDestructive?: boolean;
    /** Undefined while there is nothing to write. */
    request?: Request;
    initialReason?: string;
    onReason?: (reason: string) => void;
    /** The user may have closed the dialog meanwhile, and gone on with other work. */
    onSuccess: (receipt: Receipt, isOpen: boolean) => void;
    /** The transaction has changed nothing, because one of its keys has another version. */
    onConflict?: () => void;
    onProblem?: (problem: Problem) => void;
}

function useWrite({ request, close, onSuccess, onConflict, onProblem }: WriteDialogProps) {
    const [state, setState] = useState<{ isBusy?: boolean; problem?: Problem }>({});
    const last = useRef<IdempotentWrite>(undefined);
    const isOpen = useRef(true);
    useEffect(() => () => void (isOpen.current = false), []);

    const report = (problem: Problem) => {
        if (!isOpen.current) return announce(() => <ErrorNotice problem={problem} isWrite />);
        setState({ problem });
        onProblem?.(problem);
    };
    const write = async (reason: string) => {
        if (!request || state.isBusy) return;
        const isRetry = last.current?.isInDoubt && last.current.request.body === request.body;
        if (!isRetry) last.current = new IdempotentWrite(request);
        setState({ isBusy: true });
        try {
            const receipt = await last.current!.send<Receipt>(reason);
            setState({});
            if (receipt.succeeded !== false) {
                if (isOpen.current) close();
                onSuccess(receipt, isOpen.current);
            } else if (isOpen.current) onConflict?.();
            else announce(() => <ConflictNotice />);
        } catch (error) {
            report(toProblem(error));
        }
    };
    return { ...state, write };
}

export const ConflictNotice = ({ children }: { children?: ComponentChildren }) => (
    <p class="notice bad" role="alert">
        <strong>{t('Nothing was changed.', 'No se ha cambiado nada.')}</strong>{' '}
        {t(
            'Another client has written in the meantime.',
            'Otro cliente ha escrito mientras tanto.',
        )}{' '}
        {children}
    </p>
);

/** Shows what a write would change, asks for its reason, and sends it. */
export function WriteDialog(props: WriteDialogProps) {
    const { title, action, isDestructive, request, onReason, close, children } = props;
    const [reason, setReason] = useState(props.initialReason ?? '');
    const { isBusy, problem, write } = useWrite(props);
    const changeReason = (text: string) => {
        const line = text.replace(/\p{Cc}/gu, ' ');
        setReason(line);
        onReason?.(line);
    };
    const isTooLong = fromText(reason).length > REASON_MAX_BYTES;
    const footer = (
        <>
            <ErrorNotice problem={problem} isWrite />
            {problem?.outcome === 'unknown' && problem.code !== 'idempotency_key_evicted' && (
                <p class="hint">
                    {t(
                        'You can send it again from this dialog: it takes effect only once.',
                        'Puedes reenviarlo desde este diálogo: solo se aplica una vez.',
                    )}
                </p>
            )}
            {isTooLong && (
                <p class="notice bad" role="alert">
                    {t(
                        `A reason has at most ${REASON_MAX_BYTES} bytes.`,
                        `Un motivo tiene como mucho ${REASON_MAX_BYTES} bytes.`,
                    )}
                </p>
            )}
            <div class="row fields">
                <Field
                    label={t('Reason (optional)', 'Motivo (opcional)')}
                    placeholder={t('Why? The log keeps it', '¿Por qué? La bitácora lo guarda')}
                    autofocus
                    value={reason}
                    // An attempt with the earlier reason may have been applied.
                    readOnly={isBusy || problem?.outcome === 'unknown'}
                    set={changeReason}
                />
                <button type="button" disabled={isBusy} onClick={close}>
                    {t('Cancel', 'Cancelar')}
                </button>
                <button
                    class={isDestructive ? 'primary bad' : 'primary'}
                    disabled={!request || isTooLong || isBusy}
                >
                    {isBusy ? t('Waiting…', 'Esperando…') : action}
                </button>
            </div>
        </>
    );
    return (
        <Dialog title={title} submit={() => write(reason.trim())} close={close} footer={footer}>
            {children}
        </Dialog>
    );
}
