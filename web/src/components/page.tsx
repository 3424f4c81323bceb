// What every page has: a title, and the result of the last write.

import type { ComponentChildren } from 'preact';
import { useEffect, useErrorBoundary, useReducer, useRef } from 'preact/hooks';
import { t } from '../lib/i18n';

interface Announcement {
    /** It is shown until the user leaves this URL. */
    hash: string;
    content: () => ComponentChildren;
}

const EVENT = 'announcement';
let announcement: Announcement | undefined;

/** Shows a result at the top of the current page. */
export function announce(content: Announcement['content']) {
    announcement = { hash: location.hash, content };
    dispatchEvent(new Event(EVENT));
    scrollTo(0, 0);
}

export function Announcements() {
    const [, draw] = useReducer<number, void>((count) => count + 1, 0);
    useEffect(() => {
        const listener = () => draw();
        addEventListener(EVENT, listener);
        return () => removeEventListener(EVENT, listener);
    }, []);
    if (announcement?.hash !== location.hash) announcement = undefined;
    return (
        <div role="status" class="announcement">
            {announcement?.content()}
        </div>
    );
}

interface TitleProps {
    /** For the tab and the browser's history. */
    text: string;
    /** By default the text. */
    heading?: ComponentChildren;
    /** The actions of the page. */
    children?: ComponentChildren;
    isHidden?: boolean;
}

/** Takes the focus if the element that has led to this page is gone. */
export function Title({ text, heading = text, children, isHidden }: TitleProps) {
    const element = useRef<HTMLHeadingElement>(null);
    useEffect(() => {
        document.title = `${text} · bitacora`;
    }, [text]);
    useEffect(() => {
        if (document.activeElement === document.body) element.current?.focus();
    }, []);
    return (
        <div class={isHidden ? 'sr-only' : 'row title'}>
            <h1 ref={element} tabIndex={-1}>
                {heading}
            </h1>
            {children}
        </div>
    );
}

/** If a page fails, the bar and the other pages still work. */
export function ErrorBoundary({ children }: { children: ComponentChildren }) {
    const [error, reset] = useErrorBoundary((error) => reportError(error));
    useEffect(() => void (error && reset()), [location.hash]);
    if (!error) return <>{children}</>;
    return (
        <p class="notice bad" role="alert">
            {t('This page cannot be shown:', 'No se puede mostrar esta página:')} {String(error)}
        </p>
    );
}
