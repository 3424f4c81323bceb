// Try it: one request of each kind, its curl line, and what its answer means.

import { useState } from 'preact/hooks';
import type { Write } from './answers';
import { curl, problemOf, type Request, send, useAction } from './api';
import { brief, encoded, fromText, visible } from './bytes';
import { Choice, Command, Field, Form, Trouble } from './parts';
import { committedMs } from './story';
import { clock, count, listed, ms, t, type Words } from './words';

type Kind = 'write' | 'read' | 'stale' | 'swap' | 'txn' | 'lock';

const ANSWER_MAX_CHARS = 2000;
const TXN = `{"if":   [{"key":"tickets","op":"<","number":3}],
 "then": [{"op":"add","key":"tickets","amount":1}],
 "else": [{"op":"get","key":"tickets"}]}`;

const kinds = (): Record<Kind, [name: string, about: string]> => ({
    write: [
        t('Write', 'Escribir'),
        t(
            'Send a write to any node: it goes to the leader. The answer is a receipt.',
            'Envía una escritura a cualquier nodo: va al líder. La respuesta es un recibo.',
        ),
    ],
    read: [
        t('Read', 'Leer'),
        t(
            'Always up to date (linearizable): the leader first asks a majority whether it still leads.',
            'Siempre al día (linealizable): el líder pregunta antes a una mayoría si aún lidera.',
        ),
    ],
    stale: [
        t('Stale read', 'Lectura local'),
        t(
            'This node answers alone, also without a leader. The value may be old.',
            'Este nodo responde solo, incluso sin líder. El valor puede ser antiguo.',
        ),
    ],
    swap: [
        t('Compare and set', 'Comparar y escribir'),
        t(
            'Writes only if no client has changed the key since this index. Try an older index too.',
            'Escribe solo si nadie ha cambiado la clave desde este índice. Prueba también uno anterior.',
        ),
    ],
    txn: [
        t('Transaction', 'Transacción'),
        t(
            'A condition and its effects are one entry of the log. This one sells at most three tickets.',
            'Una condición y sus efectos son una sola entrada del registro. Esta vende tres billetes como mucho.',
        ),
    ],
    lock: [
        t('Lock', 'Cerrojo'),
        t(
            'One client has the lock at a time. Ask twice: the second request waits 2 s in vain.',
            'Solo un cliente tiene el cerrojo a la vez. Pídelo dos veces: la segunda espera 2 s en vano.',
        ),
    ],
});

const FIELDS = { key: 'greeting', value: 'hello', index: '', txn: TXN, lock: 'printer' };

function requestOf(kind: Kind, { key, value, index, txn, lock }: typeof FIELDS): Request {
    const path = `/v1/kv/${encoded(fromText(key))}`;
    const condition: Request['headers'] = index
        ? { 'If-Match': `"${index}"` }
        : { 'If-None-Match': '*' };
    const requests: Record<Kind, Request> = {
        write: { method: 'PUT', path, body: value },
        read: { path },
        stale: { path: `${path}?consistency=stale` },
        swap: { method: 'PUT', path, headers: condition, body: value },
        txn: { method: 'POST', path: '/v1/txn', body: txn },
        lock: { method: 'POST', path: `/v1/locks/${encoded(fromText(lock))}?ttl=30s&timeout=2s` },
    };
    return requests[kind];
}

function explainReceipt(receipt: Write & { succeeded?: boolean }): Words[] {
    const { index, term, acks, quorum, succeeded } = receipt;
    const names = (isDurable: boolean) =>
        listed(acks.filter((it) => (it.ms !== undefined) === isDurable).map((it) => it.node));
    const took = () => ms(committedMs(receipt));
    const lines = [
        () =>
            t(
                `The write is safe. After ${took()} it was on a majority (quorum) of the disks: ${quorum} of ${acks.length}.`,
                `La escritura está a salvo. Tras ${took()} estaba en una mayoría (quórum) de los discos: ${quorum} de ${acks.length}.`,
            ),
        () =>
            t(
                `It is entry ${index} of the log (index), from the leader of term ${term}.`,
                `Es la entrada ${index} del registro (index), del líder del mandato ${term} (term).`,
            ),
        () => t(`On disk (durable): ${names(true)}.`, `En disco (durable): ${names(true)}.`),
    ];
    if (names(false)) {
        lines.push(() =>
            t(
                `Not yet at the time of the receipt (pending): ${names(false)}. The leader does not wait for more than a majority.`,
                `Aún no al dar el recibo (pending): ${names(false)}. El líder no espera a más que una mayoría.`,
            ),
        );
    }
    if (succeeded !== undefined) {
        lines.push(() =>
            succeeded
                ? t(
                      'The conditions held, so "then" was done.',
                      'Las condiciones se cumplían: se hizo "then".',
                  )
                : t(
                      'A condition was false, so "else" was done.',
                      'Una condición era falsa: se hizo "else".',
                  ),
        );
    }
    return lines;
}

function explainRead(headers: Headers, isStale: boolean): Words {
    const [node, age] = [headers.get('Bitacora-Node'), headers.get('Bitacora-Staleness-Ms')];
    const time = Date.now();
    return () => {
        if (!isStale) {
            return t(
                `At ${clock(time)} this value was up to date. It came from ${node}, the leader then:`,
                `A las ${clock(time)} este valor estaba al día. Vino de ${node}, el líder entonces:`,
            );
        }
        if (age === null) {
            return t(
                `${node} does not know how old its data is.`,
                `${node} no sabe la edad de sus datos.`,
            );
        }
        return t(
            `At ${clock(time)} this value of ${node} was at most ${count(Number(age))} ms old:`,
            `A las ${clock(time)} este valor de ${node} tenía como mucho ${count(Number(age))} ms:`,
        );
    };
}

export function Try({ show }: { show: (receipt: Write) => void }) {
    const [kind, setKind] = useState<Kind>('write');
    const [fields, setFields] = useState(FIELDS);
    const [result, setResult] = useState<{ lines: Words[]; answer: string }>();
    const [lease, setLease] = useState<string>();
    const action = useAction();
    const request = requestOf(kind, fields);
    const giveBack: Request = { method: 'DELETE', path: `/v1/leases/${lease}` };
    const field = (name: keyof typeof FIELDS) => ({
        value: fields[name],
        set: (text: string) => setFields((all) => ({ ...all, [name]: text })),
    });

    const perform = async (request: Request) => {
        setResult(undefined);
        const response = await send(request);
        const etag = response.headers.get('ETag');
        if (etag) field('index').set(etag.replace(/\D/g, ''));
        if (!request.method) {
            const answer = brief(new Uint8Array(await response.arrayBuffer()), ANSWER_MAX_CHARS);
            return setResult({ lines: [explainRead(response.headers, kind === 'stale')], answer });
        }
        const text = await response.text();
        const [document, answer] = [
            JSON.parse(text),
            visible(
                text.replace(/(?=\{"node":|"quorum":)/g, '\n').replace(/,"/g, ', "'),
                ANSWER_MAX_CHARS,
            ),
        ];
        if (document.acks) {
            show(document);
            return setResult({ lines: explainReceipt(document), answer });
        }
        setLease(document.lease);
        const got = () =>
            t(
                `You have the lock for 30 s. Each later owner gets a higher token than your ${document.token}.`,
                `Tienes el cerrojo durante 30 s. Cada dueño posterior recibe un token mayor que tu ${document.token}.`,
            );
        setResult({ lines: [got], answer });
    };
    const release = async () => {
        try {
            await perform(giveBack);
        } catch (error) {
            if (problemOf(error).code === 'lease_not_found') setLease(undefined);
            throw error;
        }
        setLease(undefined);
    };
    const choose = (kind: Kind) => {
        setKind(kind);
        setResult(undefined);
        action.clear();
    };

    const all = kinds();
    const options = Object.entries(all).map(([kind, [name]]): [Kind, string] => [
        kind as Kind,
        name,
    ]);
    return (
        <>
            <Choice label={t('Request', 'Petición')} options={options} value={kind} set={choose} />
            <p class="hint">{all[kind][1]}</p>
            <Form submit={() => action.run(() => perform(request))}>
                {kind === 'txn' && <Field label="JSON" rows={4} required {...field('txn')} />}
                {kind === 'lock' && (
                    <Field label={t('Name', 'Nombre')} required {...field('lock')} />
                )}
                {kind !== 'txn' && kind !== 'lock' && (
                    <Field label={t('Key', 'Clave')} required {...field('key')} />
                )}
                {request.method === 'PUT' && (
                    <Field label={t('Value', 'Valor')} {...field('value')} />
                )}
                {kind === 'swap' && (
                    <Field
                        label={t('Index of its last change', 'Índice de su último cambio')}
                        pattern="\d*"
                        placeholder={t('none: a new key', 'ninguno: clave nueva')}
                        {...field('index')}
                    />
                )}
                <button class="main">
                    {action.isBusy ? t('Waiting…', 'Esperando…') : t('Send', 'Enviar')}
                </button>
            </Form>
            <Command line={curl(request)} />
            <Trouble problem={action.problem} isWrite={Boolean(request.method)} />
            <div role="status">
                {result && (
                    <div class="notice good">
                        {result.lines.map((line) => (
                            <p>{line()}</p>
                        ))}
                        <pre dir="auto" translate={false}>
                            {result.answer}
                        </pre>
                    </div>
                )}
            </div>
            {kind === 'lock' && lease && (
                <>
                    <button onClick={() => action.run(release)}>
                        {t('Give the lock back', 'Devolver el cerrojo')}
                    </button>
                    <Command line={curl(giveBack)} />
                </>
            )}
        </>
    );
}
