// The cluster in words: three answers, and a table of the nodes.

import { faultName, faultsOf, type Frame, type Node } from './frames';
import { count, listed, ms, size, t } from './words';

type Answer = [mood: 'good' | 'warn' | 'bad', headline: string, why: string];

function whoLeads({ leader, nodes, voters, quorum }: Frame): Answer {
    if (leader) {
        const { term } = leader.activity!.report;
        const why = t(
            `It won election round (term) ${term}. It puts all writes in one order and sends them to the followers.`,
            `Ganó la ronda electoral (mandato) ${term}. Ordena todas las escrituras y las envía a los seguidores.`,
        );
        return ['good', leader.name, why];
    }
    const answering = nodes.filter((it) => it.role === 'voter' && it.activity);
    const named = nodes.find(
        (it) => !it.activity && answering.some((other) => other.activity!.view.leader === it.name),
    )?.name;
    if (named) {
        const why = t(
            `Its followers name it, but it does not answer this node. If it is dead, they elect another one.`,
            `Sus seguidores lo nombran, pero no responde a este nodo. Si ha muerto, elegirán a otro.`,
        );
        return ['warn', t(`Perhaps ${named}`, `Quizá ${named}`), why];
    }
    if (answering.length < quorum) {
        const names = listed(nodes.filter((it) => !it.activity).map((it) => it.name));
        const silent = () => t(`no answer comes from ${names}`, `no llega respuesta de ${names}`);
        const why = t(
            `A leader needs ${quorum} of ${voters} voters, and ${silent()}. If they are down, start them.`,
            `Un líder necesita ${quorum} de ${voters} votantes, y ${silent()}. Si están caídos, arráncalos.`,
        );
        return ['bad', t('No leader is in reach', 'No hay líder al alcance'), why];
    }
    const why = t(
        `The nodes elect one as soon as ${quorum} of them reach each other.`,
        `Los nodos eligen uno en cuanto ${quorum} de ellos se comunican.`,
    );
    return ['bad', t('None', 'Ninguno'), why];
}

function isItSafe({ write, mayFail, leader, voters, quorum, isApart, asked }: Frame): Answer {
    if (isApart) {
        const why = t(
            `${asked} is not in touch with the leader, so new writes here may fail. Send them to ${leader?.name}.`,
            `${asked} no tiene contacto con el líder, así que aquí las nuevas pueden fallar. Envíalas a ${leader?.name}.`,
        );
        return ['warn', t('Only if it has a receipt', 'Solo si ya tiene recibo'), why];
    }
    if (mayFail === undefined) {
        const why = leader
            ? t(
                  'New writes fail: space is short, or too few nodes keep up. Operate says what to do.',
                  'Las nuevas fallan: falta espacio, o pocos nodos van al día. Operar dice qué hacer.',
              )
            : t(
                  'New writes at this node wait for a leader, and fail if none comes.',
                  'Las nuevas en este nodo esperan a un líder, y fallan si no llega.',
              );
        return ['bad', t('Only if it has a receipt', 'Solo si ya tiene recibo'), why];
    }
    const rule = t(
        `The receipt is the answer to a write. It comes when ${quorum} of ${voters} disks have the write.`,
        `El recibo es la respuesta a una escritura. Llega cuando está en ${quorum} de ${voters} discos.`,
    );
    const on = listed(write?.acks.filter((it) => it.ms !== undefined).map((it) => it.node) ?? []);
    const last = write
        ? t(
              ` By now, entry ${write.index} is on ${on}.`,
              ` La entrada ${write.index} ya está en ${on}.`,
          )
        : '';
    return ['good', t('Yes, once it has a receipt', 'Sí, en cuanto tiene recibo'), rule + last];
}

/** What happens if a node dies now. */
function ifItDies({ leader, mayFail, quorum }: Frame, node: Node): Answer {
    const kept = t(
        'No write with a receipt is lost.',
        'No se pierde ninguna escritura con recibo.',
    );
    if (mayFail === undefined) {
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
    if (mayFail === 0) {
        const why = t(
            `Writes need ${quorum} working nodes, and none is spare. They wait until a node is back. ${kept}`,
            `Hacen falta ${quorum} nodos sanos, y no sobra ninguno. Hay que esperar a que vuelva uno. ${kept}`,
        );
        return ['warn', t('Writes stop', 'No se puede escribir'), why];
    }
    const spare =
        mayFail === 1
            ? t('Any one node may fail.', 'Puede fallar un nodo cualquiera.')
            : t(`Any ${mayFail} nodes may fail.`, `Pueden fallar ${mayFail} nodos cualesquiera.`);
    const what =
        node === leader
            ? t('The others elect a leader', 'Los demás eligen un líder')
            : t('Writes go on', 'Se sigue escribiendo');
    return ['good', what, `${kept} ${spare}`];
}

export function Answers({ frame }: { frame: Frame }) {
    const { asked, nodes } = frame;
    const own = nodes.find((it) => it.name === asked && it.activity);
    const answers: [string, Answer | undefined][] = [
        [t('Which node leads?', '¿Qué nodo lidera?'), whoLeads(frame)],
        [t('Is my write safe?', '¿Está a salvo mi escritura?'), isItSafe(frame)],
        [
            t(`What if this node, ${asked}, dies?`, `¿Y si muere este nodo, ${asked}?`),
            own && ifItDies(frame, own),
        ],
    ];
    return (
        <dl class="answers">
            {answers.map(
                ([question, answer]) =>
                    answer && (
                        <div class={`card ${answer[0]}`}>
                            <dt>{question}</dt>
                            <dd>
                                <strong>{answer[1]}</strong> {answer[2]}
                            </dd>
                        </div>
                    ),
            )}
        </dl>
    );
}

/** The role of a node, or what keeps it from having one. */
export function stateOf(frame: Frame, node: Node): [kind: string, text: string] {
    if (frame.isBlind && node.name !== frame.asked) return ['unknown', t('unknown', 'desconocido')];
    if (!node.activity) return ['down', t('no answer', 'no responde')];
    if (node === frame.leader) return ['leader', t('leader', 'líder')];
    const roles = {
        leader: t('lost its majority', 'sin mayoría'),
        follower: node.activity.view.leader
            ? t('follower', 'seguidor')
            : t('has no leader', 'sin líder'),
        candidate: t('candidate', 'candidato'),
        learner: t('learner', 'aprendiz'),
    };
    return [node.isFollowing ? 'follower' : 'alone', roles[node.activity.report.role]];
}

function Row({ frame, node }: { frame: Frame; node: Node }) {
    const report = node.activity?.report;
    const free = report?.disk_free_bytes;
    const disk = [
        free != null && t(`${size(free)} free`, `${size(free)} libres`),
        report?.disk_full && t('full', 'lleno'),
        report?.sync_usual_ms != null &&
            `${t('saves in', 'guarda en')}\u00a0${ms(report.sync_usual_ms)}`,
    ];
    const cells = [
        [stateOf(frame, node)[1], ...faultsOf(node).map(faultName)].join(', '),
        report?.term,
        report?.applied_index,
        node.lagEntries === undefined ? undefined : count(node.lagEntries),
        disk.filter(Boolean).join(', ') || undefined,
        report && ifItDies(frame, node)[1],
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

/** Offers the other nodes if the node of this page is dead, or may be cut off from them. */
export function Elsewhere({ frame }: { frame: Frame }) {
    const { asked, nodes, isBlind, problem, quorum } = frame;
    const others = nodes.filter((it) => it.name !== asked);
    const answering = nodes.filter((it) => it.role === 'voter' && it.activity).length;
    if (!isBlind && (answering >= quorum || frame.leader)) return null;
    const headline = () => {
        if (!isBlind) return t('reaches no majority.', 'no alcanza a una mayoría.');
        if (problem?.status)
            return t('cannot show the cluster now.', 'no puede mostrar el clúster ahora.');
        return t('does not answer.', 'no responde.');
    };
    return (
        <div class="notice bad gone" role="alert">
            <strong>
                {t(`${asked}, the node of this page,`, `${asked}, el nodo de esta página,`)}{' '}
                {headline()}
            </strong>{' '}
            {Boolean(problem?.status) && <span lang="en">{problem?.detail}. </span>}
            {isBlind &&
                t(
                    'The page goes on when the node is back. ',
                    'La página sigue cuando el nodo vuelva. ',
                )}
            {others.length > 0 &&
                t(
                    'The other nodes may be well. Browsers and other clients can try them:',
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
