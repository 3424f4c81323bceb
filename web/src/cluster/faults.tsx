// Break it: fault injection.

import { useState } from 'preact/hooks';
import { curl, type Request, send, useAction } from '../lib/api';
import { activeFaults, type Frame } from './frames';
import { Choice, Command, ErrorNotice } from '../components/controls';
import { t } from '../lib/i18n';

/** No member can have this name. */
const LEADER = '*';

const faults = (): [body: object, name: string, description: string][] => [
    [
        { kind: 'disconnect', for: '15s' },
        t('Disconnect', 'Aislar'),
        t(
            'For 15 s it exchanges no messages with the others. If it leads, they elect another leader.',
            'Durante 15 s no intercambia mensajes con los demás. Si lidera, eligen a otro líder.',
        ),
    ],
    [
        { kind: 'slow-disk', for: '30s', delay: '200ms' },
        t('Slow the disk', 'Frenar el disco'),
        t(
            'For 30 s each fsync takes 200 ms longer. Write a key: a fast majority does not wait.',
            'Durante 30 s tarda 200 ms más en guardar. Escribe una clave: una mayoría rápida no espera.',
        ),
    ],
    [
        { kind: 'crash' },
        t('Kill', 'Matar'),
        t(
            'Its process exits immediately. It comes back if "bitacora up", Docker or Kubernetes has started it.',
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
    const inject = (fault: object) =>
        perform({ method: 'POST', path: `/v1/faults?node=${node}`, body: JSON.stringify(fault) });
    const other = frame.nodes.find((it) => it.name !== frame.servedBy && it.activity);
    const faulty = frame.nodes.filter((it) => activeFaults(it).length);
    return (
        <>
            <Choice label={t('Node', 'Nodo')} options={options} value={choice} set={setChoice} />
            <ul class="rows actions">
                {faults().map(([fault, name, description]) => (
                    <li>
                        <button
                            class={'for' in fault ? undefined : 'bad'}
                            disabled={!node}
                            onClick={() => inject(fault)}
                        >
                            {name}
                        </button>
                        <span>{description}</span>
                    </li>
                ))}
            </ul>
            {node === frame.servedBy && other && !frame.canFailOver && (
                <p class="notice warn">
                    {t(
                        `This page comes from ${node}. If you kill it, the page sees nothing until it is back. To watch, use the page of`,
                        `Esta página viene de ${node}. Si lo matas, no verá nada hasta que vuelva. Para mirar, usa la página de`,
                    )}{' '}
                    <a href={`${other.url}/#break`}>{other.name}</a>.
                </p>
            )}
            <div class="row">
                {faulty.map(({ name }) => (
                    <button class="primary" onClick={() => perform(heal(name))}>
                        {t(`Repair ${name} now`, `Reparar ${name} ya`)}
                    </button>
                ))}
            </div>
            <ErrorNotice problem={action.problem} isWrite />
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
