// Cluster status: a headline and a table of the nodes.

import type { ComponentChildren } from 'preact';
import { faultName, activeFaults, type Frame, type Node } from './frames';
import { count, formatList, ms, size, t } from '../lib/i18n';

type Status = [tone: 'good' | 'warn' | 'bad', writes: string, why: string];

function withoutLeader({ nodes, voters, quorum }: Frame): Status {
    const silent = nodes.filter((it) => it.role === 'voter' && !it.activity);
    if (voters - silent.length < quorum) {
        const names = formatList(silent.map((it) => it.name));
        const why = t(
            `A write needs ${quorum} of ${voters} voters, and no response comes from ${names}. If they are down, start them.`,
            `Una escritura necesita ${quorum} de ${voters} votantes, y no llega respuesta de ${names}. Si están caídos, arráncalos.`,
        );
        return ['bad', t('writes fail', 'no se puede escribir'), why];
    }
    const named = silent.find((it) =>
        nodes.some((other) => other.activity?.view.leader === it.name),
    );
    const why = named
        ? t(
              `The followers name ${named.name} as their leader, but it does not respond. If it is dead, they elect another one.`,
              `Los seguidores nombran líder a ${named.name}, pero no responde. Si ha muerto, elegirán a otro.`,
          )
        : t(
              `The nodes elect one as soon as ${quorum} of them reach each other.`,
              `Los nodos eligen uno en cuanto ${quorum} de ellos se comunican.`,
          );
    return ['bad', t('writes wait for a leader', 'las escrituras esperan a un líder'), why];
}

export function status(frame: Frame): Status {
    const { leader, servedBy, voters, quorum, faultTolerance, nodes } = frame;
    const up = nodes.filter((it) => it.role === 'voter' && it.activity).length;
    if (!leader || up < quorum) return withoutLeader(frame);
    const { term } = leader.activity!.report;
    const leads = t(
        `${leader.name} leads in term ${term}.`,
        `${leader.name} lidera en el término ${term}.`,
    );
    if (faultTolerance === undefined) {
        const why = t(
            'Space is low, or too few nodes keep up. Operate says what to do.',
            'Falta espacio, o pocos nodos van al día. Operar dice qué hacer.',
        );
        return ['bad', t('writes fail', 'no se puede escribir'), `${leads} ${why}`];
    }
    if (frame.isPartitioned) {
        const why = t(
            `${servedBy} has no contact with it, so writes there may fail.`,
            `${servedBy} no tiene contacto con él, así que allí las escrituras pueden fallar.`,
        );
        return [
            'warn',
            t(`writes work at ${leader.name}`, `se puede escribir en ${leader.name}`),
            `${leads} ${why}`,
        ];
    }
    const receipt = t(
        `A write gets its receipt when ${quorum} of ${voters} disks have it.`,
        `Una escritura obtiene su recibo cuando está en ${quorum} de ${voters} discos.`,
    );
    const spare = [
        voters === 1
            ? t(
                  'If its disk is lost, so is the data.',
                  'Si se pierde su disco, se pierden los datos.',
              )
            : t('The next failure stops writes.', 'El siguiente fallo detiene las escrituras.'),
        t('The cluster can tolerate one failure.', 'Puede fallar un nodo cualquiera.'),
        t(
            `The cluster can tolerate ${faultTolerance} failures.`,
            `Pueden fallar ${faultTolerance} nodos cualesquiera.`,
        ),
    ][Math.min(faultTolerance, 2)];
    const isComplete = faultTolerance === voters - quorum && nodes.every((it) => it.activity);
    const tone = isComplete ? 'good' : 'warn';
    const silent = formatList(nodes.filter((it) => !it.activity).map((it) => it.name));
    const absent = silent && t(`No response from ${silent}. `, `Sin respuesta de ${silent}. `);
    return [tone, t('writes work', 'se puede escribir'), `${absent}${leads} ${receipt} ${spare}`];
}

/** The present state in one line. */
export function Summary({ frame, isHeadline }: { frame: Frame; isHeadline?: boolean }) {
    const [tone, writes, why] = status(frame);
    const [up, all] = [frame.nodes.filter((it) => it.activity).length, frame.nodes.length];
    const nodes = t(
        `${up} of ${all} ${all === 1 ? 'node' : 'nodes'} ${up === 1 ? 'is' : 'are'} up`,
        `${up} de ${all} ${all === 1 ? 'nodo' : 'nodos'} ${up === 1 ? 'responde' : 'responden'}`,
    );
    return (
        <div class={`notice summary ${tone} ${isHeadline ? 'headline' : ''}`}>
            <h2>
                {nodes}; {writes}
            </h2>
            <p>{why}</p>
        </div>
    );
}

/** What happens if a node dies now. */
function effectOfFailure({ leader, faultTolerance }: Frame, node: Node) {
    if (faultTolerance === undefined) return undefined;
    if (!node.healthy) return t('Nothing changes', 'Nada cambia');
    if (faultTolerance === 0) return t('Writes stop', 'No se puede escribir');
    return node === leader
        ? t('The others elect a leader', 'Los demás eligen un líder')
        : t('Writes continue', 'Se sigue escribiendo');
}

/** The role of a node, or what keeps it from having one. */
export function nodeState(frame: Frame, node: Node): [kind: string, text: string] {
    if (frame.isOffline && node.name !== frame.servedBy)
        return ['unknown', t('unknown', 'desconocido')];
    if (!node.activity) return ['down', t('no response', 'no responde')];
    if (node === frame.leader) return ['leader', t('leader', 'líder')];
    const roles = {
        leader: t('lost its majority', 'sin mayoría'),
        follower: node.activity.view.leader
            ? t('follower', 'seguidor')
            : t('has no leader', 'sin líder'),
        candidate: t('candidate', 'candidato'),
        learner: t('learner', 'aprendiz'),
    };
    return [node.isFollowing ? 'follower' : 'isolated', roles[node.activity.report.role]];
}

interface NodesProps {
    frame: Frame;
    /** Adds a column of buttons. */
    actions?: (node: Node) => ComponentChildren;
}

function Row({ frame, node, actions }: NodesProps & { node: Node }) {
    const report = node.activity?.report;
    const free = report?.disk_free_bytes;
    const disk = [
        free != null && t(`${size(free)} free`, `${size(free)} libres`),
        report?.disk_full && t('full', 'lleno'),
        report?.fsync_p50_ms != null &&
            `${t('fsync', 'guarda en')}\u00a0${ms(report.fsync_p50_ms)}`,
    ];
    const cells = [
        [nodeState(frame, node)[1], ...activeFaults(node).map(faultName)].join(', '),
        report?.term,
        report?.applied_index,
        node.lagEntries === undefined ? undefined : count(node.lagEntries),
        disk.filter(Boolean).join(', ') || undefined,
        report && effectOfFailure(frame, node),
    ];
    return (
        <tr>
            <th scope="row">{node.name}</th>
            {cells.map((cell, at) => (
                <td data-label={columns()[at]}>{cell ?? '–'}</td>
            ))}
            {actions && <td class="buttons">{actions(node)}</td>}
        </tr>
    );
}

const columns = () => [
    t('Role', 'Rol'),
    t('Term', 'Término'),
    t('Last entry applied', 'Última entrada aplicada'),
    t('Entries behind', 'Entradas de retraso'),
    t('Disk', 'Disco'),
    t('If it dies', 'Si muere'),
];

export function Nodes({ frame, actions }: NodesProps) {
    return (
        <table class="nodes" aria-label={t('Nodes', 'Nodos')}>
            <thead>
                <tr>
                    {[t('Node', 'Nodo'), ...columns()].map((name) => (
                        <th scope="col">{name}</th>
                    ))}
                    {actions && (
                        <th scope="col">
                            <span class="sr-only">{t('Actions', 'Acciones')}</span>
                        </th>
                    )}
                </tr>
            </thead>
            <tbody>
                {frame.nodes.map((node) => (
                    <Row key={node.raft_id} {...{ frame, node, actions }} />
                ))}
            </tbody>
        </table>
    );
}

/** Offers the other nodes if the UI reaches none, or its node may be partitioned from them. */
export function FailoverNotice({ frame }: { frame: Frame }) {
    const { servedBy, nodes, isOffline, problem, quorum } = frame;
    const others = nodes.filter((it) => it.name !== servedBy);
    const responding = nodes.filter((it) => it.role === 'voter' && it.activity).length;
    if (!isOffline && (responding >= quorum || frame.leader || !others.length)) return null;
    const headline = () => {
        if (!isOffline) return t('reaches no majority.', 'no alcanza a una mayoría.');
        if (problem?.status)
            return t('cannot show the cluster now.', 'no puede mostrar el clúster ahora.');
        return t('does not respond.', 'no responde.');
    };
    return (
        <div class="notice bad unreachable" role="alert">
            <strong>
                {t(`${servedBy}, the node of this page,`, `${servedBy}, el nodo de esta página,`)}{' '}
                {headline()}
            </strong>{' '}
            {Boolean(problem?.status) && <span lang="en">{problem?.detail}. </span>}
            {isOffline &&
                t(
                    'The page resumes when the node is back. ',
                    'La página sigue cuando el nodo vuelva. ',
                )}
            {others.length > 0 &&
                t(
                    'The other nodes may be healthy. Browsers and other clients can try them:',
                    'Los demás nodos pueden estar bien. Los navegadores y otros clientes pueden probarlos:',
                )}
            <ul>
                {others.map(({ name, url }) => (
                    <li>
                        {name}: <a href={url}>{url}</a>
                    </li>
                ))}
            </ul>
        </div>
    );
}
