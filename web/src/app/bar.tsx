// The top bar: the sections, the health of the cluster, the language, the theme and the account.

import { type IconNode, NotebookText, Moon } from 'lucide';
import type { ComponentChildren } from 'preact';
import { Icon } from '../components/controls';
import { switchLanguage, t } from '../lib/i18n';
import { readStored, store } from '../lib/storage';

const root = document.documentElement;
root.style.colorScheme = readStored('localStorage', 'theme') ?? '';

/** A switch back to the theme of the system follows the system again. */
function switchTheme() {
    const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
    const other = (root.style.colorScheme || system) === 'dark' ? 'light' : 'dark';
    root.style.colorScheme = other === system ? '' : other;
    store('localStorage', 'theme', root.style.colorScheme || undefined);
}

export interface Section {
    hash: string;
    name: string;
    icon: IconNode;
}

interface Props {
    sections: Section[];
    current?: string;
    health?: ComponentChildren;
    account?: ComponentChildren;
    redraw: () => void;
}

export const Bar = ({ sections, current, health, account, redraw }: Props) => (
    <header class="bar">
        <span class="brand">
            <Icon of={NotebookText} /> bitacora
        </span>
        {sections.length > 0 && (
            <nav aria-label={t('Sections', 'Secciones')}>
                {sections.map(({ hash, name, icon }) => (
                    <a
                        href={hash}
                        aria-current={hash.split('?')[0] === current ? 'page' : undefined}
                    >
                        <Icon of={icon} /> {name}
                    </a>
                ))}
            </nav>
        )}
        <div class="tools">
            {health}
            <button
                class="quiet"
                lang={t('es', 'en')}
                title={t('Español', 'English')}
                onClick={() => (switchLanguage(), redraw())}
            >
                {t('ES', 'EN')}
            </button>
            <button
                class="quiet"
                title={t('Light or dark', 'Claro u oscuro')}
                aria-label={t('Light or dark', 'Claro u oscuro')}
                onClick={switchTheme}
            >
                <Icon of={Moon} />
            </button>
            {account}
        </div>
    </header>
);
