// The logbook: who changed what, when and why, the newest first.

import { Field, KeyName, Loading, Select } from '../components/controls';
import { Title } from '../components/page';
import { ReadNotices } from '../keys/parts';
import { send, useLoad } from '../lib/api';
import { t } from '../lib/i18n';
import { currentParams, indexParam, type Params, replaceHash } from '../lib/location';
import { textParam, toHash } from '../lib/location';
import { Entry } from './entry';
import { useFollowedRecords } from './records';

const KINDS =
    'write undo expiry lease compaction discard erase retention cancel upgrade token leader membership restore';
const OUTCOMES = 'applied rejected duplicate';

export function Log() {
    const { from, key, prefix, exclude, author, kind, outcome, since, until } = currentParams();
    const keys = key ? { key } : { prefix, exclude };
    const filter: Params = { ...keys, author, kind, outcome, since, until };
    const bind = (name: string) => ({
        value: textParam(filter[name]) ?? '',
        set: (text: string) => replaceHash(toHash('#log', { ...filter, [name]: text })),
    });
    const field = (name: string, label: string, placeholder?: string) => (
        <Field label={label} placeholder={placeholder} {...bind(name)} />
    );
    const heading = key && (
        <>
            {t('Log of', 'Bitácora de')}{' '}
            <a href={toHash('#keys', { key })}>
                <KeyName name={key} />
            </a>
        </>
    );
    return (
        <>
            <Title text={t('Log', 'Bitácora')} heading={heading} />
            <div class="columns log">
                <Records key={location.hash} filter={filter} from={indexParam(from)} />
                <details class="box filters" open={matchMedia('(min-width: 1001px)').matches}>
                    <summary class="head">{t('Filters', 'Filtros')}</summary>
                    <div class="row fields foot">
                        {!key && field('prefix', t('Key prefix', 'Con el prefijo'))}
                        {!key && field('exclude', t('Exclude prefix', 'Excluir el prefijo'))}
                        <Field label={t('Author', 'Autor')} isWide {...bind('author')} />
                        <Select
                            label={t('Kind', 'Clase')}
                            options={KINDS.split(' ')}
                            {...bind('kind')}
                        />
                        <Select
                            label={t('Outcome', 'Resultado')}
                            options={OUTCOMES.split(' ')}
                            {...bind('outcome')}
                        />
                        {field('since', t('Since', 'Desde'), t('any time', 'siempre'))}
                        {field('until', t('Until', 'Hasta'), t('now', 'ahora'))}
                        <p class="hint">
                            {t(
                                'Since and Until take a record (42), an age (1h) or a date in UTC (2026-12-31).',
                                'Desde y Hasta admiten un registro (42), una antigüedad (1h) o una fecha en UTC (2026-12-31).',
                            )}
                        </p>
                    </div>
                </details>
            </div>
        </>
    );
}

function Records({ filter, from }: { filter: Params; from?: number }) {
    const { records, older, problem, isStale } = useFollowedRecords({ ...filter, from });
    return (
        <div class="stack">
            <ReadNotices problem={problem} isStale={isStale} />
            <div class="box" hidden={!records && Boolean(problem)}>
                {!records && <Loading />}
                {records?.length === 0 && (
                    <p class="empty">
                        {older === undefined
                            ? t('No record matches.', 'Ningún registro coincide.')
                            : t(
                                  `None after record ${older}.`,
                                  `Ninguno tras el registro ${older}.`,
                              )}
                    </p>
                )}
                {Boolean(records?.length) && (
                    <ol class="rows history" aria-label={t('Records', 'Registros')}>
                        {records?.map((record) => (
                            <Entry key={record.index} record={record} />
                        ))}
                    </ol>
                )}
                {records && older === undefined && <HistoryStart />}
            </div>
            <div class="row">
                {from !== undefined && (
                    <a class="button" href={toHash('#log', filter)}>
                        {t('Newest', 'Más recientes')}
                    </a>
                )}
                {older !== undefined && (
                    <a class="button" href={toHash('#log', { ...filter, from: older })}>
                        {t('Older', 'Más antiguos')}
                    </a>
                )}
            </div>
        </div>
    );
}

/** Says so if older records are gone. */
export function HistoryStart() {
    const { problem } = useLoad(() => send({ path: '/v1/log?since=0&until=0&summary=true' }), []);
    if (problem?.code !== 'compacted') return null;
    return (
        <p class="foot hint">
            {t(
                `Before record ${problem.first_index}, at most the last ten changes of each key are kept.`,
                `Antes del registro ${problem.first_index} se conservan, como mucho, los diez últimos cambios de cada clave.`,
            )}
        </p>
    );
}
