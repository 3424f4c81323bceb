// Operate: what the doctor says, and changes of the members. Each change shows its dry run first.

import { useEffect, useRef, useState } from 'preact/hooks';
import type { Diagnosis, Finding, Plan } from './answers';
import { ask, curl, type Request, send, useAction, useRounds, within } from './api';
import { heal } from './faults';
import type { Frame } from './frames';
import { Command, Field, Form, Trouble } from './parts';
import { stateOf } from './verdict';
import { listed, t } from './words';

const EVERY_MS = 5000;
const MEMBERS = '/v1/cluster/members';
/** A leader with one of these findings slows all writes. */
const BAD_FOR_A_LEADER = ['slow_disk', 'disk_space', 'disk_full', 'cpu'];

const handOver = (to?: string): Request => ({
    method: 'POST',
    path: '/v1/cluster/transfer',
    body: JSON.stringify({ to }),
});
const remove = (name: string): Request => ({ method: 'DELETE', path: `${MEMBERS}/${name}` });
const promote = (name: string): Request => ({ method: 'POST', path: `${MEMBERS}/${name}/promote` });

const severities = () => ({
    ok: ['good', t('Well', 'Bien')],
    note: ['', t('Note', 'Nota')],
    warning: ['warn', t('Warning', 'Aviso')],
    critical: ['bad', t('Critical', 'Crítico')],
});

/** One note for all nodes of which it is true. */
function joined(findings: Finding[]) {
    const like = (one: Finding) =>
        findings.filter((it) => it === one || (it.severity === 'note' && it.what === one.what));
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
    const [url, setUrl] = useState('');
    const action = useAction();
    const examine = async (signal: AbortSignal, isWell: () => void) => {
        setDiagnosis(await ask({ path: '/v1/cluster/doctor' }, within(signal)));
        isWell();
    };
    const problem = useRounds(examine, EVERY_MS, [done]);
    const tryOut = (request: Request) =>
        action.run(async () => {
            setPlanned(undefined);
            setDone(undefined);
            setPlanned({
                request,
                plan: await ask({ ...request, path: `${request.path}?dry_run=true` }),
            });
        });
    const confirm = (request: Request) =>
        action.run(async () => {
            setPlanned(undefined);
            setDone((await ask<Plan>(request)).change);
        });

    const nextStep = ({ code, node }: Finding) => {
        if (!node) return null;
        if (code === 'fault') {
            const end = async () => {
                await send(heal(node));
                setDiagnosis(await ask({ path: '/v1/cluster/doctor' }));
            };
            return (
                <button onClick={() => action.run(end)}>
                    {t('End the fault', 'Terminar el fallo')}
                </button>
            );
        }
        if (BAD_FOR_A_LEADER.includes(code) && node === diagnosis?.leader) {
            return (
                <button onClick={() => tryOut(handOver())}>
                    {t('Hand leadership over…', 'Ceder el liderazgo…')}
                </button>
            );
        }
        return null;
    };
    return (
        <>
            <h3>{t('What the doctor says', 'Qué dice el doctor (en inglés)')}</h3>
            <Trouble problem={problem} />
            {!diagnosis && !problem && (
                <p class="empty">{t('Asking all nodes…', 'Preguntando a todos los nodos…')}</p>
            )}
            {!problem &&
                joined(diagnosis?.findings ?? []).map((finding) => {
                    const [mood, severity] = severities()[finding.severity];
                    const commands = finding.next.match(/(?<=`)bitacora [^`]+(?=`)/g) ?? [];
                    return (
                        <div key={`${finding.code} ${finding.node}`} class={`notice ${mood}`}>
                            <p>
                                <strong>
                                    {[severity, finding.node].filter(Boolean).join(', ')}:
                                </strong>{' '}
                                <span lang="en">{finding.what}.</span>
                            </p>
                            <p>
                                <strong>{t('Next:', 'Ahora:')}</strong>{' '}
                                <span lang="en">{finding.next.replaceAll('`', '')}.</span>
                            </p>
                            {commands.map((line) => (
                                <Command line={line} />
                            ))}
                            {nextStep(finding)}
                        </div>
                    );
                })}
            <h3>{t('Members', 'Miembros')}</h3>
            <p class="hint">
                {t(
                    'Each button first shows what would happen.',
                    'Cada botón muestra antes qué pasaría.',
                )}
            </p>
            <ul class="rows">
                {frame.nodes.map((node) => {
                    const { name } = node;
                    const button = (text: string, request: Request) => (
                        <button aria-label={`${text} ${name}`} onClick={() => tryOut(request)}>
                            {text}
                        </button>
                    );
                    return (
                        <li key={node.raft_id}>
                            <span class="grow">
                                <strong>{name}</strong>{' '}
                                <span class="hint">{stateOf(frame, node)[1]}</span>
                            </span>
                            {node.role === 'learner' &&
                                button(t('Promote…', 'Ascender…'), promote(name))}
                            {node.role === 'voter' &&
                                node !== frame.leader &&
                                button(t('Make leader…', 'Hacer líder…'), handOver(name))}
                            {button(t('Remove…', 'Eliminar…'), remove(name))}
                        </li>
                    );
                })}
            </ul>
            <Trouble problem={action.problem} isWrite />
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
            <Form
                submit={() =>
                    tryOut({ method: 'POST', path: MEMBERS, body: JSON.stringify({ url }) })
                }
            >
                <Field
                    label={t(
                        'A new node, started with --join wait',
                        'Un nodo nuevo, arrancado con --join wait',
                    )}
                    placeholder="http://host4:5000"
                    required
                    value={url}
                    set={setUrl}
                />
                <button>{t('Add…', 'Añadir…')}</button>
            </Form>
        </>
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
    const shape = ({ voters, may_fail }: Plan['after']) =>
        t(
            `${listed(voters)} vote; ${may_fail} may fail.`,
            `votan ${listed(voters)}; pueden fallar: ${may_fail}.`,
        );
    return (
        <section
            ref={box}
            tabIndex={-1}
            class={`notice ${plan.allowed ? 'warn' : 'bad'}`}
            aria-labelledby="dry-run"
        >
            <h4 id="dry-run">
                {t('Dry run: nothing has changed yet', 'Ensayo: aún no ha cambiado nada')}
            </h4>
            <p lang="en">
                <strong>{plan.change}.</strong>
            </p>
            <p hidden={shape(plan.before) === shape(plan.after)}>
                {t('Now:', 'Ahora:')} {shape(plan.before)}
                <br />
                {t('Then:', 'Después:')} {shape(plan.after)}
            </p>
            {[...plan.objections.map((it) => it.why), ...plan.notes].map((text) => (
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
                    <button class="main" onClick={confirm}>
                        {t('Do it', 'Hacerlo')}
                    </button>
                )}
                <button onClick={cancel}>{t('Cancel', 'Cancelar')}</button>
            </div>
        </section>
    );
}
