// Cluster status: three summary cards and a table of the nodes.

import { faultName, activeFaults, type Frame, type Node } from './frames';
import { count, formatList, ms, size, t } from './i18n';

type Card = [tone: 'good' | 'warn' | 'bad', headline: string, why: string];

function leaderCard({ leader, nodes, voters, quorum }: Frame): Card {
    if (leader) {
        const { term } = leader.activity!.report;
        const why = t(
            `It won election round (term) ${term}. It puts all writes in one order and sends them to the followers.`,
            `Ganó la ronda electoral (mandato) ${term}. Ordena todas las escrituras y las envía a los seguidores.`,
        );
        return ['good', leader.name, why];
    }
    const responding = nodes.filter((it) => it.role === 'voter' && it.activity);
    const named = nodes.find(
        (it) => !it.activity && responding.some((other) => other.activity!.view.leader === it.name),
    )?.name;
    if (named) {
        const why = t(
            `Its followers name it, but it does not respond to this node. If it is dead, they elect another one.`,
            `Sus seguidores lo nombran, pero no responde a este nodo. Si ha muerto, elegirán a otro.`,
        );
        return ['warn', t(`Perhaps ${named}`, `Quizá ${named}`), why];
    }
    if (responding.length < quorum) {
        const names = formatList(nodes.filter((it) => !it.activity).map((it) => it.name));
        const silent = () => t(`no response comes from ${names}`, `no llega respuesta de ${names}`);
        const why = t(
            `A leader needs ${quorum} of ${voters} voters, and ${silent()}. If they are down, start them.`,
            `Un líder necesita ${quorum} de ${voters} votantes, y ${silent()}. Si están caídos, arráncalos.`,
        );
        return ['bad', t('No leader is reachable', 'No hay líder al alcance'), why];
    }
    const why = t(
        `The nodes elect one as soon as ${quorum} of them reach each other.`,
        `Los nodos eligen uno en cuanto ${quorum} de ellos se comunican.`,
    );
    return ['bad', t('None', 'Ninguno'), why];
}

function durabilityCard({
    write,
    faultTolerance,
    leader,
    voters,
    quorum,
    isPartitioned,
    asked,
}: Frame): Card {
    if (isPartitioned) {
        const why = t(
            `${asked} has no contact with the leader, so new writes here may fail. Send them to ${leader?.name}.`,
            `${asked} no tiene contacto con el líder, así que aquí las nuevas pueden fallar. Envíalas a ${leader?.name}.`,
        );
        return ['warn', t('Only if it has a receipt', 'Solo si ya tiene recibo'), why];
    }
    if (faultTolerance === undefined) {
        const why = leader
            ? t(
                  'New writes fail: space is low, or too few nodes keep up. See Operate.',
                  'Las nuevas fallan: falta espacio, o pocos nodos van al día. Operar dice qué hacer.',
              )
            : t(
                  'New writes at this node wait for a leader, and fail if none comes.',
                  'Las nuevas en este nodo esperan a un líder, y fallan si no llega.',
              );
        return ['bad', t('Only if it has a receipt', 'Solo si ya tiene recibo'), why];
    }
    const rule = t(
        `The receipt is the response to a write. It comes when ${quorum} of ${voters} disks have the write.`,
        `El recibo es la respuesta a una escritura. Llega cuando está en ${quorum} de ${voters} discos.`,
    );
    const on = formatList(
        write?.acks.filter((it) => it.ms !== undefined).map((it) => it.node) ?? [],
    );
    const last = write
        ? t(
              ` By now, entry ${write.index} is on ${on}.`,
              ` La entrada ${write.index} ya está en ${on}.`,
          )
        : '';
    return ['good', t('Yes, once it has a receipt', 'Sí, en cuanto tiene recibo'), rule + last];
}

/** What happens if a node dies now. */
function failureCard({ leader, faultTolerance, quorum }: Frame, node: Node): Card {
    const kept = t(
        'No write with a receipt is lost.',
        'No se pierde ninguna escritura con recibo.',
    );
    if (faultTolerance === undefined) {
        const why = t(
            `Writes need ${quorum} working nodes.`,
            `Para escribir hacen falta ${quorum} nodos sanos.`,
        );
        return [
            'bad',
            t('Writes here keep failing', 'Aquí se sigue sin escribir'),
            `${why} ${kept}`,
        ];
    }
    if (!node.activity || !node.counts) {
        const why = t('The others already work without it.', 'Los demás ya trabajan sin él.');
        return ['warn', t('Nothing changes', 'Nada cambia'), `${why} ${kept}`];
    }
    if (quorum === 1) {
        const why = t(
            'It is the only voter. Writes wait until it is back. If its disk is lost, so is the data.',
            'Es el único votante. Hay que esperar a que vuelva. Si se pierde su disco, se pierden los datos.',
        );
        return ['warn', t('Writes stop', 'No se puede escribir'), why];
    }
    if (faultTolerance === 0) {
        const why = t(
            `Writes need ${quorum} working nodes, and none is spare. They wait until a node is back. ${kept}`,
            `Hacen falta ${quorum} nodos sanos, y no sobra ninguno. Hay que esperar a que vuelva uno. ${kept}`,
        );
        return ['warn', t('Writes stop', 'No se puede escribir'), why];
    }
    const spare =
        faultTolerance === 1
            ? t('The cluster can tolerate one failure.', 'Puede fallar un nodo cualquiera.')
            : t(
                  `The cluster can tolerate ${faultTolerance} failures.`,
                  `Pueden fallar ${faultTolerance} nodos cualesquiera.`,
              );
    const what =
        node === leader
            ? t('The others elect a leader', 'Los demás eligen un líder')
            : t('Writes continue', 'Se sigue escribiendo');
    return ['good', what, `${kept} ${spare}`];
}

export function Summary({ frame }: { frame: Frame }) {
    const { asked, nodes } = frame;
    const own = nodes.find((it) => it.name === asked && it.activity);
    const cards: [string, Card | undefined][] = [
        [t('Which node leads?', '¿Qué nodo lidera?'), leaderCard(frame)],
        [t('Is my write safe?', '¿Está a salvo mi escritura?'), durabilityCard(frame)],
        [
            t(`What if this node, ${asked}, dies?`, `¿Y si muere este nodo, ${asked}?`),
            own && failureCard(frame, own),
        ],
    ];
    return (
        <dl class="summary">
            {cards.map(
                ([question, card]) =>
                    card && (
                        <div class={`card ${card[0]}`}>
                            <dt>{question}</dt>
                            <dd>
                                <strong>{card[1]}</strong> {card[2]}
                            </dd>
                        </div>
                    ),
            )}
        </dl>
    );
}

/** The role of a node, or what keeps it from having one. */
export function nodeState(frame: Frame, node: Node): [kind: string, text: string] {
    if (frame.isOffline && node.name !== frame.asked)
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

function Row({ frame, node }: { frame: Frame; node: Node }) {
    const report = node.activity?.report;
    const free = report?.disk_free_bytes;
    const disk = [
        free != null && t(`${size(free)} free`, `${size(free)} libres`),
        report?.disk_full && t('full', 'lleno'),
        report?.sync_usual_ms != null &&
            `${t('fsync', 'guarda en')}\u00a0${ms(report.sync_usual_ms)}`,
    ];
    const cells = [
        [nodeState(frame, node)[1], ...activeFaults(node).map(faultName)].join(', '),
        report?.term,
        report?.applied_index,
        node.lagEntries === undefined ? undefined : count(node.lagEntries),
        disk.filter(Boolean).join(', ') || undefined,
        report && failureCard(frame, node)[1],
    ];
    return (
        <tr>
            <th scope="row">{node.name}</th>
            {cells.map((cell, at) => (
                <td data-label={columns()[at]}>{cell ?? '–'}</td>
            ))}
        </tr>
    );
}

const columns = () => [
    t('Role', 'Papel'),
    t('Term', 'Mandato'),
    t('Last entry applied', 'Última entrada aplicada'),
    t('Entries behind', 'Entradas de retraso'),
    t('Disk', 'Disco'),
    t('If it dies', 'Si muere'),
];

export function Nodes({ frame }: { frame: Frame }) {
    return (
        <table class="nodes" aria-label={t('Nodes', 'Nodos')}>
            <thead>
                <tr>
                    {[t('Node', 'Nodo'), ...columns()].map((name) => (
                        <th scope="col">{name}</th>
                    ))}
                </tr>
            </thead>
            <tbody>
                {frame.nodes.map((node) => (
                    <Row key={node.raft_id} frame={frame} node={node} />
                ))}
            </tbody>
        </table>
    );
}

/** Offers the other nodes if the serving node is down, or may be partitioned from them. */
export function FailoverNotice({ frame }: { frame: Frame }) {
    const { asked, nodes, isOffline, problem, quorum } = frame;
    const others = nodes.filter((it) => it.name !== asked);
    const responding = nodes.filter((it) => it.role === 'voter' && it.activity).length;
    if (!isOffline && (responding >= quorum || frame.leader)) return null;
    const headline = () => {
        if (!isOffline) return t('reaches no majority.', 'no alcanza a una mayoría.');
        if (problem?.status)
            return t('cannot show the cluster now.', 'no puede mostrar el clúster ahora.');
        return t('does not respond.', 'no responde.');
    };
    return (
        <div class="notice bad unreachable" role="alert">
            <strong>
                {t(`${asked}, the node of this page,`, `${asked}, el nodo de esta página,`)}{' '}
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
