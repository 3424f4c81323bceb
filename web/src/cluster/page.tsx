// The pages about the cluster: the live diagram with Try it or Break it, and Operate.

import { useState } from 'preact/hooks';
import { Title } from '../components/page';
import { formatTime, t } from '../lib/i18n';
import { useSession } from '../lib/session';
import type { Write } from '../lib/types';
import { Diagram } from './diagram';
import { Faults } from './faults';
import type { Frame } from './frames';
import { Operate } from './operate';
import { FailoverNotice, Nodes, Summary } from './summary';
import { Timeline } from './timeline';
import { Try } from './try';

interface Props {
    section: '#try' | '#break' | '#operate';
    title: string;
    /** Not empty. */
    frames: Frame[];
    show: (receipt: Write) => void;
}

const PastNotice = ({ frame, leave }: { frame: Frame; leave: () => void }) => (
    <div class="notice warn row past">
        <strong class="grow">
            {t('This is the past', 'Esto es el pasado')}: {formatTime(frame.time)}.
        </strong>
        <button onClick={leave}>{t('Show the present', 'Ver el presente')}</button>
    </div>
);

export function ClusterPage({ section, title, frames, show }: Props) {
    const [past, setPast] = useState<Frame>();
    const now = frames.at(-1)!;
    const frame = (section !== '#operate' && past) || now;
    const [prefix] = useSession().editable;
    const panel =
        section === '#break' ? (
            <Faults frame={now} />
        ) : (
            prefix && <Try prefix={prefix} show={show} />
        );
    return (
        <>
            <Title text={title} isHidden />
            {frame === past && <PastNotice frame={frame} leave={() => setPast(undefined)} />}
            {!frame.isOffline && <Summary frame={frame} isHeadline />}
            <FailoverNotice frame={now} />
            {section === '#operate' ? (
                <Operate frame={now} />
            ) : (
                <div class={panel ? 'cluster has-panel' : 'cluster'}>
                    {panel && (
                        <section class="card panel" aria-labelledby="panel">
                            <h2 id="panel">
                                {section === '#break' ? title : t('Try it', 'Probar')}
                            </h2>
                            {panel}
                        </section>
                    )}
                    <div class="stack">
                        <section class="card" aria-label={t('The cluster', 'El clúster')}>
                            <h2 class="sr-only">{t('The cluster', 'El clúster')}</h2>
                            <Diagram frame={frame} />
                            <Nodes frame={frame} />
                        </section>
                        <Timeline frames={frames} past={past} setPast={setPast} />
                    </div>
                </div>
            )}
        </>
    );
}
