// The app: the headline, and one of five sections. Two of them are beside the diagram.

import { render } from 'preact';
import { useEffect, useReducer, useState } from 'preact/hooks';
import { isAuthError, type Problem, setToken, token } from './api';
import { Faults } from './faults';
import { type Frame, useFrames } from './frames';
import { Keys } from './keys';
import { currentSection } from './location';
import { Log } from './log';
import { Operate } from './operate';
import { Command, Form, ErrorNotice } from './components';
import { Diagram } from './diagram';
import { Timeline, type TimelineProps } from './timeline';
import { Try } from './try';
import { Summary, FailoverNotice, Nodes } from './summary';
import { formatTime, language, switchLanguage, t } from './i18n';

const sections = () => ({
    '#try': t('Try it', 'Probar'),
    '#break': t('Break it', 'Romper'),
    '#keys': t('Keys', 'Claves'),
    '#log': t('Log', 'Registro'),
    '#operate': t('Operate', 'Operar'),
});

function Login({ problem, enter }: { problem?: Problem; enter: (token: string) => void }) {
    const [text, setText] = useState('');
    return (
        <section class="card login" aria-labelledby="login">
            <h2 id="login">
                {token
                    ? t(
                          'This token is not valid, or has expired',
                          'Este token no es válido o ha caducado',
                      )
                    : t('This cluster needs a token', 'Este clúster pide un token')}
            </h2>
            <Form submit={() => enter(text.trim())}>
                <label class="field">
                    <span>Token</span>
                    <input
                        type="password"
                        autocomplete="off"
                        required
                        pattern="\s*[!-~]+\s*"
                        onInput={(event) => setText(event.currentTarget.value)}
                    />
                </label>
                <button class="main">{t('Use the token', 'Usar el token')}</button>
            </Form>
            {token && <ErrorNotice problem={problem} />}
            <p class="hint">
                {t(
                    'The page keeps it in memory only. An administrator creates one that allows everything for an hour:',
                    'La página solo lo guarda en memoria. Un administrador crea uno que lo permite todo durante una hora:',
                )}
            </p>
            <Command line="bitacora token create page --admin --ttl 1h" />
        </section>
    );
}

/** Why there is no diagram. */
function NoCluster({ problem }: { problem?: Problem }) {
    if (!problem)
        return <p class="empty">{t('Querying the nodes…', 'Preguntando a los nodos…')}</p>;
    if (!isAuthError(problem) && problem.code !== 'not_ready')
        return <ErrorNotice problem={problem} />;
    return (
        <p class="notice warn" role="status">
            <strong>
                {isAuthError(problem)
                    ? t(
                          'This token may not see the cluster.',
                          'Este token no puede ver el clúster.',
                      )
                    : t(
                          'This node is not in a cluster yet.',
                          'Este nodo aún no está en un clúster.',
                      )}
            </strong>{' '}
            <span lang="en">{problem.detail}</span>
        </p>
    );
}

function Headline({ frames, past, setPast }: TimelineProps) {
    const frame = past ?? frames.at(-1)!;
    return (
        <div class="top">
            {past && (
                <p class="notice warn past">
                    <strong>
                        {t(
                            `This is the past: ${formatTime(past.time)}.`,
                            `Esto es el pasado: ${formatTime(past.time)}.`,
                        )}
                    </strong>{' '}
                    <button onClick={() => setPast(undefined)}>
                        {t('Show the present', 'Ver el presente')}
                    </button>
                </p>
            )}
            {!frame.isOffline && <Summary frame={frame} />}
            <FailoverNotice frame={frames.at(-1)!} />
        </div>
    );
}

function Cluster(props: TimelineProps) {
    const frame = props.past ?? props.frames.at(-1)!;
    return (
        <div class="left">
            <section class="card" aria-label={t('The cluster', 'El clúster')}>
                <h2 class="sr-only">{t('The cluster', 'El clúster')}</h2>
                <Diagram frame={frame} />
                <Nodes frame={frame} />
            </section>
            <Timeline {...props} />
        </div>
    );
}

function App() {
    const [, draw] = useReducer<number, void>((count) => count + 1, 0);
    const { frames, problem, show } = useFrames();
    const now = frames.at(-1);
    useEffect(() => addEventListener('hashchange', () => draw()), []);
    useEffect(() => {
        document.documentElement.lang = language;
        document.title = now ? `${now.servedBy} · bitacora` : 'bitacora';
    }, [language, now?.servedBy]);
    const enter = (text: string) => (setToken(text), draw());
    const names = sections();
    const open = (currentSection() in names ? currentSection() : '#try') as keyof typeof names;
    const hasDiagram = open === '#try' || open === '#break';
    const [past, setPast] = useState<Frame>();
    const timeline = { frames, past: hasDiagram ? past : undefined, setPast };
    const needsToken = problem?.status === 401;
    const content = {
        '#try': <Try show={show} />,
        '#keys': <Keys show={show} />,
        '#log': <Log show={show} />,
        '#break': now ? <Faults frame={now} /> : <NoCluster problem={problem} />,
        '#operate': now ? <Operate frame={now} /> : <NoCluster problem={problem} />,
    };
    return (
        <>
            <header>
                <h1>bitacora</h1>
                {!needsToken && (
                    <nav aria-label={t('Sections', 'Secciones')}>
                        {Object.entries(names).map(([hash, name]) => (
                            <a href={hash} aria-current={hash === open ? 'page' : undefined}>
                                {name}
                            </a>
                        ))}
                    </nav>
                )}
                <span class="hint grow connection">
                    {now &&
                        !now.isOffline &&
                        t(`Connected to ${now.servedBy}`, `Conectado a ${now.servedBy}`)}
                </span>
                {token && !needsToken && (
                    <button onClick={() => location.reload()}>
                        {t('Forget the token', 'Olvidar el token')}
                    </button>
                )}
                <button lang={t('es', 'en')} onClick={() => (switchLanguage(), draw())}>
                    {t('Español', 'English')}
                </button>
            </header>
            <main>
                {needsToken ? (
                    <Login problem={problem} enter={enter} />
                ) : (
                    <>
                        {now && <Headline {...timeline} />}
                        {hasDiagram && now && <Cluster {...timeline} />}
                        {open === '#try' && !now && (
                            <div class="left">
                                <NoCluster problem={problem} />
                            </div>
                        )}
                        {(now || problem) && (
                            <section
                                class={hasDiagram ? 'card section' : 'card section full'}
                                aria-labelledby="section"
                            >
                                <h2 id="section" class="sr-only">
                                    {names[open]}
                                </h2>
                                {content[open]}
                            </section>
                        )}
                    </>
                )}
            </main>
        </>
    );
}

render(<App />, document.body.appendChild(document.createElement('div')));
