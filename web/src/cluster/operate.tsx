// Operate: doctor findings and membership changes. Each change shows its dry run first.

import { useEffect, useRef, useState } from 'preact/hooks';
import type { Diagnosis, Finding, Plan } from '../lib/types';
import {
    fetchJson,
    curl,
    type Request,
    send,
    useAction,
    usePolling,
    withTimeout,
} from '../lib/api';
import { heal } from './faults';
import type { Frame, Node } from './frames';
import { Command, ErrorNotice } from '../components/controls';
import { Nodes } from './summary';
import { formatList, t } from '../lib/i18n';
import { useSession } from '../lib/session';

const POLL_INTERVAL_MS = 5000;
const MEMBERS = '/v1/cluster/members';
/** A leader with one of these findings slows all writes. */
const SLOW_LEADER_CODES = ['slow_disk', 'low_disk_space', 'disk_full', 'cpu_starvation'];

const transferLeadership = (to?: string): Request => ({
    method: 'POST',
    path: '/v1/cluster/transfer',
    body: JSON.stringify({ to }),
});
const remove = (name: string): Request => ({ method: 'DELETE', path: `${MEMBERS}/${name}` });
const promote = (name: string): Request => ({ method: 'POST', path: `${MEMBERS}/${name}/promote` });

const severities = () => ({
    ok: ['good', t('Healthy', 'Bien')],
    note: ['', t('Note', 'Nota')],
    warning: ['warn', t('Warning', 'Aviso')],
    critical: ['bad', t('Critical', 'Crítico')],
});

/** Merges identical notes of several nodes. */
function mergeNotes(findings: Finding[]) {
    const like = (one: Finding) =>
        findings.filter(
            (it) => it === one || (it.severity === 'note' && it.message === one.message),
        );
    const nodes = (one: Finding) =>
        one.node &&
        like(one)
            .map((it) => it.node)
            .join(', ');
    return findings.filter((it) => like(it)[0] === it).map((it) => ({ ...it, node: nodes(it) }));
}

export function Operate({ frame }: { frame: Frame }) {
    const [diagnosis, setDiagnosis] = useState<Diagnosis>();
    const [planned, setPlanned] = useState<{ request: Request; plan: Plan }>();
    const [done, setDone] = useState<string>();
    const action = useAction();
    const { isAdmin } = useSession();
    const diagnose = async (signal: AbortSignal, onSuccess: () => void) => {
        setDiagnosis(await fetchJson({ path: '/v1/cluster/doctor' }, withTimeout(signal)));
        onSuccess();
    };
    const problem = usePolling(diagnose, POLL_INTERVAL_MS, [done]);
    const dryRun = (request: Request) =>
        action.run(async () => {
            setPlanned(undefined);
            setDone(undefined);
            setPlanned({
                request,
                plan: await fetchJson({ ...request, path: `${request.path}?dry_run=true` }),
            });
        });
    const confirm = (request: Request) =>
        action.run(async () => {
            setPlanned(undefined);
            setDone((await fetchJson<Plan>(request)).change);
        });

    const nextStep = ({ code, node }: Finding) => {
        if (!node || !isAdmin) return null;
        if (code === 'fault_active') {
            const end = async () => {
                await send(heal(node));
                setDiagnosis(await fetchJson({ path: '/v1/cluster/doctor' }));
            };
            return (
                <button onClick={() => action.run(end)}>
                    {t('Clear the fault', 'Terminar el fallo')}
                </button>
            );
        }
        if (SLOW_LEADER_CODES.includes(code) && node === diagnosis?.leader) {
            return (
                <button onClick={() => dryRun(transferLeadership())}>
                    {t('Transfer leadership…', 'Ceder el liderazgo…')}
                </button>
            );
        }
        return null;
    };
    const actions = (node: Node) => {
        const { name, role } = node;
        const button = (text: string, request: Request) => (
            <button class="small" aria-label={`${text} ${name}`} onClick={() => dryRun(request)}>
                {text}
            </button>
        );
        return (
            <>
                {role === 'learner' && button(t('Promote…', 'Ascender…'), promote(name))}
                {role === 'voter' &&
                    node !== frame.leader &&
                    button(t('Make leader…', 'Hacer líder…'), transferLeadership(name))}{' '}
                {button(t('Remove…', 'Eliminar…'), remove(name))}
            </>
        );
    };
    return (
        <div class="stack">
            <div class="card">
                <h2>{t('Members', 'Miembros')}</h2>
                <Nodes frame={frame} actions={isAdmin ? actions : undefined} />
                <ErrorNotice problem={action.problem} isWrite />
                {planned && (
                    <DryRun
                        {...planned}
                        confirm={() => confirm(planned.request)}
                        cancel={() => setPlanned(undefined)}
                    />
                )}
                <div role="status">
                    {action.isBusy && <p class="hint">{t('Waiting…', 'Esperando…')}</p>}
                    {done && (
                        <p class="notice good">
                            <strong>{t('Done:', 'Hecho:')}</strong> <span lang="en">{done}.</span>
                        </p>
                    )}
                </div>
                <p class="hint">
                    {t(
                        'To add a node, start it with --join and the URL of a member.',
                        'Para añadir un nodo, arráncalo con --join y la URL de un miembro.',
                    )}
                </p>
            </div>
            <div class="card">
                <h2>{t('Doctor findings', 'Qué dice el doctor (en inglés)')}</h2>
                <ErrorNotice problem={problem} />
                {!diagnosis && !problem && (
                    <p class="empty">
                        {t('Querying all nodes…', 'Preguntando a todos los nodos…')}
                    </p>
                )}
                {!problem &&
                    mergeNotes(diagnosis?.findings ?? []).map((finding) => {
                        const [tone, severity] = severities()[finding.severity];
                        const commands = finding.action.match(/(?<=`)bitacora [^`]+(?=`)/g) ?? [];
                        return (
                            <div key={`${finding.code} ${finding.node}`} class={`notice ${tone}`}>
                                <p>
                                    <strong>
                                        {severity}
                                        {finding.node && ` (${finding.node})`}:
                                    </strong>{' '}
                                    <span lang="en">{finding.message}.</span>
                                </p>
                                <p>
                                    <strong>{t('Next:', 'Ahora:')}</strong>{' '}
                                    <span lang="en">{finding.action.replaceAll('`', '')}.</span>
                                </p>
                                {commands.map((line) => (
                                    <Command line={line} />
                                ))}
                                {nextStep(finding)}
                            </div>
                        );
                    })}
            </div>
        </div>
    );
}

interface DryRunProps {
    request: Request;
    plan: Plan;
    confirm: () => void;
    cancel: () => void;
}

function DryRun({ request, plan, confirm, cancel }: DryRunProps) {
    const box = useRef<HTMLElement>(null);
    useEffect(() => box.current?.focus(), [plan]);
    const describeMembership = ({ voters, fault_tolerance }: Plan['after']) =>
        t(
            `${formatList(voters)} vote; failures tolerated: ${fault_tolerance}.`,
            `votan ${formatList(voters)}; pueden fallar: ${fault_tolerance}.`,
        );
    return (
        <section
            ref={box}
            tabIndex={-1}
            class={`notice ${plan.allowed ? 'warn' : 'bad'}`}
            aria-labelledby="dry-run"
        >
            <h3 id="dry-run">
                {t('Dry run: nothing has changed yet', 'Ensayo: aún no ha cambiado nada')}
            </h3>
            <p lang="en">
                <strong>{plan.change}.</strong>
            </p>
            <p hidden={describeMembership(plan.before) === describeMembership(plan.after)}>
                {t('Now:', 'Ahora:')} {describeMembership(plan.before)}
                <br />
                {t('Then:', 'Después:')} {describeMembership(plan.after)}
            </p>
            {[...plan.objections.map((it) => it.reason), ...plan.notes].map((text) => (
                <p lang="en">{text}.</p>
            ))}
            {plan.allowed ? (
                <Command line={curl(request)} />
            ) : (
                <p>
                    <strong>{t('The cluster refuses this.', 'El clúster lo rechaza.')}</strong>
                </p>
            )}
            <div class="row">
                {plan.allowed && (
                    <button class="primary" onClick={confirm}>
                        {t('Confirm', 'Hacerlo')}
                    </button>
                )}
                <button onClick={cancel}>{t('Cancel', 'Cancelar')}</button>
            </div>
        </section>
    );
}
