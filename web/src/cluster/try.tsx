// Try it: one request of each kind, its curl line, and what its response means.

import { useState } from 'preact/hooks';
import type { Write } from '../lib/types';
import { curl, toProblem, type Request, send, useAction } from '../lib/api';
import { type Bytes, preview, percentEncode, fromText, sanitize, toText } from '../lib/bytes';
import { Choice, Command, Field, Form, ErrorNotice } from '../components/controls';
import { committedMs } from './animation';
import { formatTime, count, formatList, ms, t, type LazyText } from '../lib/i18n';

type Kind = 'write' | 'read' | 'stale' | 'swap' | 'txn' | 'lock';

const RESPONSE_MAX_CHARS = 2000;

const kinds = (): Record<Kind, [name: string, description: string]> => ({
    write: [
        t('Write', 'Escribir'),
        t(
            'Send a write to any node: it goes to the leader. The response is a receipt.',
            'Envía una escritura a cualquier nodo: va al líder. La respuesta es un recibo.',
        ),
    ],
    read: [
        t('Read', 'Leer'),
        t(
            'Always up to date (linearizable): the leader first confirms with a majority that it still leads.',
            'Siempre al día (linealizable): el líder pregunta antes a una mayoría si aún lidera.',
        ),
    ],
    stale: [
        t('Stale read', 'Lectura local'),
        t(
            'This node responds locally, even without a leader. The value may be stale.',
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
            'One client holds the lock at a time. Send twice: the second request times out after 2 s.',
            'Solo un cliente tiene el cerrojo a la vez. Pídelo dos veces: la segunda espera 2 s en vano.',
        ),
    ],
});

/** All keys begin with a prefix that the token may write. */
function initialFields(prefix: string) {
    const tickets = JSON.stringify(`${prefix}tickets`);
    const txn = `{"if":   [{"key":${tickets},"op":"<","number":3}],
 "then": [{"op":"add","key":${tickets},"amount":1}],
 "else": [{"op":"get","key":${tickets}}]}`;
    return { key: `${prefix}greeting`, value: 'hello', index: '', txn, lock: `${prefix}printer` };
}

type Fields = ReturnType<typeof initialFields>;

function buildRequest(kind: Kind, { key, value, index, txn, lock }: Fields): Request {
    const path = `/v1/kv/${percentEncode(fromText(key))}`;
    const condition: Request['headers'] = index
        ? { 'If-Match': `"${index}"` }
        : { 'If-None-Match': '*' };
    const requests: Record<Kind, Request> = {
        write: { method: 'PUT', path, body: value },
        read: { path },
        stale: { path: `${path}?consistency=stale` },
        swap: { method: 'PUT', path, headers: condition, body: value },
        txn: { method: 'POST', path: '/v1/txn', body: txn },
        lock: {
            method: 'POST',
            path: `/v1/locks/${percentEncode(fromText(lock))}?ttl=30s&timeout=2s`,
        },
    };
    return requests[kind];
}

function explainReceipt(receipt: Write & { succeeded?: boolean }): LazyText[] {
    const { index, term, acks, quorum, succeeded } = receipt;
    const names = (isDurable: boolean) =>
        formatList(acks.filter((it) => (it.ms !== undefined) === isDurable).map((it) => it.node));
    const elapsed = () => ms(committedMs(receipt));
    const lines = [
        () =>
            t(
                `The write is safe. After ${elapsed()} it was on a majority (quorum) of the disks: ${quorum} of ${acks.length}.`,
                `La escritura está a salvo. Tras ${elapsed()} estaba en una mayoría (quórum) de los discos: ${quorum} de ${acks.length}.`,
            ),
        () =>
            t(
                `It is entry ${index} of the log (index), from the leader of term ${term}.`,
                `Es la entrada ${index} del registro (index), del líder del término ${term} (term).`,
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
                      'The conditions held, so "then" was applied.',
                      'Las condiciones se cumplían: se hizo "then".',
                  )
                : t(
                      'A condition was false, so "else" was applied.',
                      'Una condición era falsa: se hizo "else".',
                  ),
        );
    }
    return lines;
}

function explainRead(headers: Headers, isStale: boolean): LazyText {
    const [node, age] = [headers.get('Bitacora-Node'), headers.get('Bitacora-Staleness-Ms')];
    const time = Date.now();
    return () => {
        if (!isStale) {
            return t(
                `At ${formatTime(time)} this value was up to date. It came from ${node}:`,
                `A las ${formatTime(time)} este valor estaba al día. Vino de ${node}:`,
            );
        }
        if (age === null) {
            return t(
                `${node} does not know how old its data is.`,
                `${node} no sabe la edad de sus datos.`,
            );
        }
        return t(
            `At ${formatTime(time)} this value of ${node} was at most ${count(Number(age))} ms old:`,
            `A las ${formatTime(time)} este valor de ${node} tenía como mucho ${count(Number(age))} ms:`,
        );
    };
}

export function Try({ prefix, show }: { prefix: Bytes; show: (receipt: Write) => void }) {
    const [kind, setKind] = useState<Kind>('write');
    const [fields, setFields] = useState(initialFields(toText(prefix) ?? ''));
    const [result, setResult] = useState<{ lines: LazyText[]; output: string }>();
    const [lease, setLease] = useState<string>();
    const action = useAction();
    const request = buildRequest(kind, fields);
    const revoke: Request = { method: 'DELETE', path: `/v1/leases/${lease}` };
    const field = (name: keyof Fields) => ({
        value: fields[name],
        set: (text: string) => setFields((all) => ({ ...all, [name]: text })),
    });

    const perform = async (request: Request) => {
        setResult(undefined);
        const response = await send(request);
        const etag = response.headers.get('ETag');
        if (etag) field('index').set(etag.replace(/\D/g, ''));
        if (!request.method) {
            const output = preview(
                new Uint8Array(await response.arrayBuffer()),
                RESPONSE_MAX_CHARS,
            );
            return setResult({ lines: [explainRead(response.headers, kind === 'stale')], output });
        }
        const text = await response.text();
        const [document, output] = [
            JSON.parse(text),
            sanitize(
                text.replace(/(?=\{"node":|"quorum":)/g, '\n').replace(/,"/g, ', "'),
                RESPONSE_MAX_CHARS,
            ),
        ];
        if (document.acks) {
            show(document);
            return setResult({ lines: explainReceipt(document), output });
        }
        setLease(document.lease);
        const got = () =>
            t(
                `You have the lock for 30 s. Each later owner gets a higher token than your ${document.token}.`,
                `Tienes el cerrojo durante 30 s. Cada dueño posterior recibe un token mayor que tu ${document.token}.`,
            );
        setResult({ lines: [got], output });
    };
    const release = async () => {
        try {
            await perform(revoke);
        } catch (error) {
            if (toProblem(error).code === 'lease_not_found') setLease(undefined);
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
                <button class="primary">
                    {action.isBusy ? t('Waiting…', 'Esperando…') : t('Send', 'Enviar')}
                </button>
            </Form>
            <Command line={curl(request)} />
            <ErrorNotice problem={action.problem} isWrite={Boolean(request.method)} />
            <div role="status">
                {result && (
                    <div class="notice good">
                        {result.lines.map((line) => (
                            <p>{line()}</p>
                        ))}
                        <pre dir="auto" translate={false}>
                            {result.output}
                        </pre>
                    </div>
                )}
            </div>
            {kind === 'lock' && lease && (
                <>
                    <button onClick={() => action.run(release)}>
                        {t('Release the lock', 'Devolver el cerrojo')}
                    </button>
                    <Command line={curl(revoke)} />
                </>
            )}
        </>
    );
}
