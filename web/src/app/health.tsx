// The health of the cluster: a small mark, and a banner while something is wrong.

import { useState } from 'preact/hooks';
import type { Frame } from '../cluster/frames';
import { FailoverNotice, status, Summary } from '../cluster/summary';
import { send, untilAborted, usePolling, withTimeout } from '../lib/api';
import { t } from '../lib/i18n';

const POLL_INTERVAL_MS = 2000;

/** A token without the right `metrics` learns only whether its own node is ready. */
export function useReadiness(isNeeded: boolean) {
    const [hasResponded, setResponded] = useState(false);
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        if (!isNeeded) return void (await untilAborted(signal));
        await send({ path: '/readyz' }, withTimeout(signal, 2 * POLL_INTERVAL_MS));
        setResponded(true);
        onSuccess();
    };
    const problem = usePolling(poll, POLL_INTERVAL_MS, [isNeeded]);
    if (!isNeeded) return undefined;
    return problem ? false : hasResponded || undefined;
}

interface Props {
    frame?: Frame;
    isReady?: boolean;
}

const toneOf = (frame: Frame) => (frame.isOffline ? 'bad' : status(frame)[0]);

export function HealthMark({ frame, isReady }: Props) {
    if (frame) {
        const tone = toneOf(frame);
        const text = {
            good: t('Healthy', 'Operativo'),
            warn: t('Degraded', 'Degradado'),
            bad: t('Unavailable', 'No disponible'),
        }[tone];
        return (
            <a class={`health ${tone}`} href="#operate">
                <span>
                    {text} · {t('via', 'vía')} {frame.servedBy}
                </span>
            </a>
        );
    }
    if (isReady === undefined) return null;
    return (
        <span class={isReady ? 'health good' : 'health bad'}>
            <span>
                {isReady ? t('Node ready', 'Nodo listo') : t('Node not ready', 'Nodo no listo')}
            </span>
        </span>
    );
}

export function HealthBanner({ frame, isReady }: Props) {
    if (frame) {
        return (
            <>
                {!frame.isOffline && toneOf(frame) !== 'good' && <Summary frame={frame} />}
                <FailoverNotice frame={frame} />
            </>
        );
    }
    if (isReady !== false) return null;
    return (
        <p class="notice bad" role="alert">
            <strong>
                {t(
                    'This node is not ready, or does not respond.',
                    'Este nodo no está listo, o no responde.',
                )}
            </strong>{' '}
            {t(
                'Writes may fail. The page resumes when it is back, and another node may work meanwhile.',
                'Las escrituras pueden fallar. La página sigue cuando vuelva, y otro nodo puede funcionar mientras tanto.',
            )}
        </p>
    );
}
