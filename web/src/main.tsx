// The app: who is signed in, which sections they get, and the page of the URL.

import { KeyRound, Network, ScrollText, Wrench, Zap } from 'lucide';
import { render } from 'preact';
import { useEffect, useLayoutEffect, useReducer, useState } from 'preact/hooks';
import { Account, InvalidTokenNotice, Login } from './app/account';
import { Bar, type Section } from './app/bar';
import { HealthBanner, HealthMark, useReadiness } from './app/health';
import { allowsFaults, useFrames } from './cluster/frames';
import { ClusterPage } from './cluster/page';
import { ErrorNotice, Loading } from './components/controls';
import { Announcements, ErrorBoundary, Title } from './components/page';
import { ComparePage } from './keys/compare';
import { loadDrafts } from './keys/drafts';
import { EditPage } from './keys/edit';
import { AllowedPrefixes, FolderPage } from './keys/folder';
import { KeyPage } from './keys/key';
import { fetchJson, type Problem, setToken, usePolling, withTimeout } from './lib/api';
import { NO_BYTES } from './lib/bytes';
import { language, t } from './lib/i18n';
import { currentParams, currentSection, indexParam, replaceHash, toHash } from './lib/location';
import { type Scope, Session, SessionContext, useSession } from './lib/session';
import type { Token } from './lib/types';
import { Log } from './log/log';
import { RecordPage } from './log/record';

/** How soon the page notices that its token has been revoked. */
const SESSION_POLL_MS = 5000;

interface Props {
    signIn: (token: string) => void;
    redraw: () => void;
}

function sectionsOf(session: Session, hasFaults: boolean) {
    const { readable, maySeeCluster, isAdmin } = session;
    const prefix = readable.length === 1 ? readable[0] : undefined;
    const sections: (Section | false)[] = [
        (readable.length > 0 || !maySeeCluster) && {
            hash: toHash('#keys', { prefix }),
            name: t('Keys', 'Claves'),
            icon: KeyRound,
        },
        readable.length > 0 && { hash: '#log', name: t('Log', 'Bitácora'), icon: ScrollText },
        maySeeCluster && { hash: '#try', name: t('Cluster', 'Clúster'), icon: Network },
        isAdmin && hasFaults && { hash: '#break', name: t('Break it', 'Romper'), icon: Zap },
        maySeeCluster && { hash: '#operate', name: t('Operate', 'Operar'), icon: Wrench },
    ];
    return sections.filter((it) => it !== false);
}

/**
 * A page of keys or of the log. With another `key`, it starts afresh. It gets its parameters as
 * props: while it renders, the URL may be that of the next page already.
 */
function dataPage(section: string, session: Session) {
    const { key, prefix = NO_BYTES, at, search, cursor, from, to, record } = currentParams();
    const scope: Scope = key ? { key } : { prefix };
    const id = toHash(section, { ...scope, at });
    const recordIndex = indexParam(record);
    const fromIndex = indexParam(from);
    if (section === '#log') {
        return recordIndex === undefined ? (
            <Log />
        ) : (
            <RecordPage key={recordIndex} index={recordIndex} />
        );
    }
    const isAllowed =
        section === '#edit' ? session.mayEditSome(scope) : session.mayRead(key ?? prefix);
    const right = section === '#edit' ? 'editable' : 'readable';
    if (!isAllowed) return <AllowedPrefixes scope={scope} right={right} />;
    if (section === '#edit') return <EditPage key={id} scope={scope} />;
    if (section === '#compare' && fromIndex !== undefined) {
        return <ComparePage key={id} scope={scope} from={fromIndex} to={indexParam(to)} />;
    }
    if (key) return <KeyPage key={id} name={key} at={at} />;
    return <FolderPage key={id} {...{ prefix, at, search, cursor }} />;
}

/** Why there is nothing to show yet. */
function Waiting({ problem }: { problem?: Problem }) {
    return (
        <>
            <Title text={t('Connecting', 'Conectando')} isHidden />
            {!problem && <Loading text={t('Querying the nodes…', 'Preguntando a los nodos…')} />}
            {problem?.code === 'not_ready' ? (
                <p class="notice warn" role="status">
                    <strong>
                        {t(
                            'This node is not in a cluster yet.',
                            'Este nodo aún no está en un clúster.',
                        )}
                    </strong>{' '}
                    <span lang="en">{problem.detail}</span>
                </p>
            ) : (
                <ErrorNotice problem={problem} />
            )}
        </>
    );
}

function Console({ signIn, redraw }: Props) {
    const session = useSession();
    const { frames, problem, show } = useFrames(session.maySeeCluster);
    const isReady = useReadiness(!session.maySeeCluster);
    const frame = frames.at(-1);
    const hasFaults = frames.some(allowsFaults);
    const sections = sectionsOf(session, hasFaults);
    const wanted = currentSection();
    const parent = wanted === '#edit' || wanted === '#compare' ? '#keys' : wanted;
    const section = sections.find((it) => it.hash.split('?')[0] === parent);
    const knowsSections = Boolean(!session.maySeeCluster || frame || problem);
    useEffect(() => {
        if (!section && knowsSections) replaceHash(hasFaults ? '#try' : sections[0]!.hash);
    });

    const isAboutCluster = parent === '#try' || parent === '#break' || parent === '#operate';
    const content = () => {
        if (!section || (isAboutCluster && !frame)) return <Waiting problem={problem} />;
        if (isAboutCluster)
            return <ClusterPage section={parent} title={section.name} {...{ frames, show }} />;
        return dataPage(wanted, session);
    };
    return (
        <>
            <Bar
                {...{ sections, redraw }}
                current={parent}
                health={<HealthMark frame={frame} isReady={isReady} />}
                account={<Account signIn={signIn} />}
            />
            <main class={parent === '#try' || parent === '#break' ? 'wide' : undefined}>
                {!isAboutCluster && <HealthBanner frame={frame} isReady={isReady} />}
                <InvalidTokenNotice />
                <Announcements />
                <ErrorBoundary>{content()}</ErrorBoundary>
            </main>
        </>
    );
}

function SignedIn(props: Props) {
    const [session, setSession] = useState<Session>();
    const poll = async (signal: AbortSignal, onSuccess: () => void) => {
        const found = await fetchJson<Token>({ path: '/v1/token' }, withTimeout(signal));
        signal.throwIfAborted();
        loadDrafts(found.name ?? '');
        const isSame = (it?: Session) => JSON.stringify(it?.token) === JSON.stringify(found);
        setSession((known) => (isSame(known) ? known : new Session(found)));
        onSuccess();
    };
    const problem = usePolling(poll, SESSION_POLL_MS, []);
    if (session && problem?.status !== 401) {
        return (
            <SessionContext value={session}>
                <Console {...props} />
            </SessionContext>
        );
    }
    return (
        <>
            <Bar sections={[]} redraw={props.redraw} />
            <main>
                {problem?.status === 401 ? (
                    <Login problem={problem} signIn={props.signIn} />
                ) : (
                    <Waiting problem={problem} />
                )}
            </main>
        </>
    );
}

function App() {
    const [, draw] = useReducer<number, void>((count) => count + 1, 0);
    const [signIns, setSignIns] = useState(0);
    useLayoutEffect(() => addEventListener('hashchange', () => draw()), []);
    useEffect(() => void (document.documentElement.lang = language), [language]);
    const signIn = (text: string) => {
        setToken(text);
        setSignIns(signIns + 1);
    };
    return <SignedIn key={signIns} signIn={signIn} redraw={() => draw()} />;
}

render(<App />, document.body.appendChild(document.createElement('div')));
