// Break it: the fault lab.

import { useState } from 'preact/hooks';
import { curl, type Request, send, useAction } from './api';
import { faultsOf, type Frame } from './frames';
import { Choice, Command, Trouble } from './parts';
import { t } from './words';

/** No member can have this name. */
const LEADER = '*';

const faults = (): [body: object, name: string, about: string][] => [
    [
        { kind: 'disconnect', for: '15s' },
        t('Cut off', 'Aislar'),
        t(
            'For 15 s it exchanges no messages with the others. If it leads, they elect another leader.',
            'Durante 15 s no intercambia mensajes con los demás. Si lidera, eligen a otro líder.',
        ),
    ],
    [
        { kind: 'slow-disk', for: '30s', delay: '200ms' },
        t('Slow the disk', 'Frenar el disco'),
        t(
            'For 30 s it needs 200 ms longer to save. Write a key: a fast majority does not wait.',
            'Durante 30 s tarda 200 ms más en guardar. Escribe una clave: una mayoría rápida no espera.',
        ),
    ],
    [
        { kind: 'crash' },
        t('Kill', 'Matar'),
        t(
            'Its process ends at once. It comes back if "bitacora up", Docker or Kubernetes has started it.',
            'Su proceso termina de golpe. Vuelve si lo arrancó "bitacora up", Docker o Kubernetes.',
        ),
    ],
];

export const heal = (node: string): Request => ({
    method: 'DELETE',
    path: `/v1/faults?node=${node}`,
});

export function Faults({ frame }: { frame: Frame }) {
    const [choice, setChoice] = useState(LEADER);
    const [sent, setSent] = useState<Request>();
    const action = useAction();
    const own = frame.nodes.find((it) => it.name === frame.asked)?.activity;
    if (own && !own.report.faults) {
        return (
            <>
                <p class="empty">
                    {t(
                        'The fault lab is off. Start the nodes with it, but only if their data does not matter:',
                        'El laboratorio de fallos está apagado. Arranca los nodos con él, pero solo si sus datos no importan:',
                    )}
                </p>
                <Command line="cargo run --release -- up -- --enable-faults" />
            </>
        );
    }
    const node = choice === LEADER ? frame.leader?.name : choice;
    const names = [...new Set(frame.nodes.map((it) => it.name))];
    const options: [string, string][] = [
        [LEADER, t('The leader', 'El líder')],
        ...names.map((name): [string, string] => [name, name]),
    ];
    const perform = (request: Request) =>
        action.run(async () => {
            setSent(undefined);
            await send(request);
            setSent(request);
        });
    const begin = (fault: object) =>
        perform({ method: 'POST', path: `/v1/faults?node=${node}`, body: JSON.stringify(fault) });
    const other = frame.nodes.find((it) => it.name !== frame.asked && it.activity);
    const disturbed = frame.nodes.filter((it) => faultsOf(it).length);
    return (
        <>
            <Choice label={t('Node', 'Nodo')} options={options} value={choice} set={setChoice} />
            <ul class="rows actions">
                {faults().map(([fault, name, about]) => (
                    <li>
                        <button disabled={!node} onClick={() => begin(fault)}>
                            {name}
                        </button>
                        <span>{about}</span>
                    </li>
                ))}
            </ul>
            {node === frame.asked && other && (
                <p class="notice warn">
                    {t(
                        `This page comes from ${node}. If you kill it, the page sees nothing until it is back. To watch, use the page of`,
                        `Esta página viene de ${node}. Si lo matas, no verá nada hasta que vuelva. Para mirar, usa la página de`,
                    )}{' '}
                    <a href={`${other.url}/#break`}>{other.name}</a>.
                </p>
            )}
            <div class="row">
                {disturbed.map(({ name }) => (
                    <button class="main" onClick={() => perform(heal(name))}>
                        {t(`Repair ${name} now`, `Reparar ${name} ya`)}
                    </button>
                ))}
            </div>
            <Trouble problem={action.problem} isWrite />
            <div role="status">
                {sent && (
                    <p class="hint">
                        {t('Done. The same with curl:', 'Hecho. Lo mismo con curl:')}
                    </p>
                )}
            </div>
            {sent && <Command line={curl(sent)} />}
        </>
    );
}
