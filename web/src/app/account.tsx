// Signing in and out.

import { useState } from 'preact/hooks';
import { Avatar, Command, ErrorNotice } from '../components/controls';
import { Dialog } from '../components/dialog';
import { Title } from '../components/page';
import { discardDrafts, drafts } from '../keys/drafts';
import { fetchJson, type Problem, token, useAction } from '../lib/api';
import { sanitize } from '../lib/bytes';
import { count, formatDateTime, t } from '../lib/i18n';
import { useSession } from '../lib/session';
import type { Token } from '../lib/types';
import { describeRights } from '../log/entry';

/** An empty token signs out. */
type SignIn = (token: string) => void;

const invalid = () =>
    t('This token is not valid, or has expired.', 'Este token no es válido o ha caducado.');

/** Checks a token before the page uses it. */
function useTokenForm(signIn: SignIn) {
    const [text, setText] = useState('');
    const [isUnknown, setUnknown] = useState(false);
    const action = useAction();
    const submit = async () => {
        setUnknown(false);
        const found = await fetchJson<Token>({ path: '/v1/token', token: text.trim() });
        // A node that requires no token ignores an invalid one.
        if (found.name ?? found.author) signIn(text.trim());
        else setUnknown(true);
    };
    const isInvalid = isUnknown || action.problem?.status === 401;
    const fields = (
        <>
            <label class="field">
                <span>Token</span>
                <input
                    type="password"
                    autocomplete="off"
                    autofocus
                    required
                    pattern="\s*[!-~]+\s*"
                    placeholder="bita_…"
                    onInput={(event) => setText(event.currentTarget.value)}
                />
            </label>
            {isInvalid ? (
                <p class="notice bad" role="alert">
                    {invalid()}
                </p>
            ) : (
                <ErrorNotice problem={action.problem} />
            )}
        </>
    );
    return { fields, submit: () => action.run(submit) };
}

const HowToGetOne = () => (
    <>
        <p class="hint">
            {t(
                'The log shows the name of your token as the author, so each person needs their own. An administrator creates it:',
                'La bitácora muestra el nombre de tu token como autor, así que cada persona necesita el suyo. Lo crea un administrador:',
            )}
        </p>
        <Command line="bitacora token create ana --read config/ --write config/" />
    </>
);

export function Login({ problem, signIn }: { problem?: Problem; signIn: SignIn }) {
    const { fields, submit } = useTokenForm(signIn);
    return (
        <form class="card login" onSubmit={(event) => (event.preventDefault(), submit())}>
            <Title text={t('Sign in', 'Iniciar sesión')} />
            {token && problem && (
                <p class="notice warn">
                    {t('Your token is no longer valid:', 'Tu token ya no es válido:')}{' '}
                    <span lang="en">{sanitize(problem.detail.split('. ')[0]!, 200)}.</span>
                </p>
            )}
            {fields}
            <button class="primary">{t('Sign in', 'Iniciar sesión')}</button>
            <p class="hint">
                {t('You stay signed in for this tab.', 'La sesión dura lo que esta pestaña.')}
            </p>
            <HowToGetOne />
        </form>
    );
}

function SignInDialog({ signIn, close }: { signIn: SignIn; close: () => void }) {
    const { fields, submit } = useTokenForm((text) => (close(), signIn(text)));
    const footer = (
        <div class="row">
            {token && (
                <button type="button" onClick={() => (close(), signIn(''))}>
                    {t('Stay anonymous', 'Seguir como anónimo')}
                </button>
            )}
            <button class="primary">{t('Sign in', 'Iniciar sesión')}</button>
        </div>
    );
    return (
        <Dialog title={t('Sign in', 'Iniciar sesión')} isNarrow {...{ submit, close, footer }}>
            <p>
                {t(
                    'This cluster needs no token. Without one, your writes are anonymous.',
                    'Este clúster no pide token. Sin uno, tus escrituras son anónimas.',
                )}
            </p>
            {fields}
            <HowToGetOne />
        </Dialog>
    );
}

function AccountDialog({ signIn, close }: { signIn: SignIn; close: () => void }) {
    const { name, isOpen, token: details } = useSession();
    const signOut = () => {
        close();
        discardDrafts();
        signIn('');
    };
    const footer = (
        <div class="row">
            <button>{t('Sign out', 'Cerrar sesión')}</button>
        </div>
    );
    return (
        <Dialog title={name} isNarrow submit={signOut} {...{ close, footer }}>
            {isOpen ? (
                <p>
                    {t(
                        'This cluster needs no token. Yours only names the author of your writes.',
                        'Este clúster no pide token. El tuyo solo da nombre al autor de tus escrituras.',
                    )}
                </p>
            ) : (
                <p>
                    {t('Rights:', 'Permisos:')}{' '}
                    <code>{sanitize(describeRights(details), 2000) || '–'}</code>
                </p>
            )}
            {details.expires_ms && (
                <p>
                    {t('Expires:', 'Caduca:')} {formatDateTime(details.expires_ms)}
                </p>
            )}
            {drafts.size > 0 && (
                <p class="notice warn">
                    {t(
                        `Signing out discards your unsaved drafts: ${count(drafts.size)}.`,
                        `Al cerrar la sesión se descartan tus borradores: ${count(drafts.size)}.`,
                    )}
                </p>
            )}
        </Dialog>
    );
}

export function Account({ signIn }: { signIn: SignIn }) {
    const { name } = useSession();
    const [isShown, setShown] = useState(false);
    const Content = name ? AccountDialog : SignInDialog;
    return (
        <>
            <button class="quiet account" aria-haspopup="dialog" onClick={() => setShown(true)}>
                <Avatar name={name} />
                <bdi>{name ?? t('Sign in', 'Entrar')}</bdi>
            </button>
            {isShown && <Content signIn={signIn} close={() => setShown(false)} />}
        </>
    );
}

/** On a cluster that needs no token, a revoked one still reads, but cannot write. */
export function InvalidTokenNotice() {
    if (!token || useSession().name) return null;
    return (
        <p class="notice warn" role="status">
            <strong>{invalid()}</strong>{' '}
            {t(
                'Your writes are refused until you sign in again, or stay anonymous.',
                'Tus escrituras se rechazan hasta que vuelvas a entrar o sigas como anónimo.',
            )}
        </p>
    );
}
