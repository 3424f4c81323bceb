// The content types that the UI knows.

import type { Syntax } from '../editor/text';
import { type Bytes, toText } from '../lib/bytes';
import { t } from '../lib/i18n';

/** As registered with IANA. */
export const TYPES: Record<Syntax, string> = {
    json: 'application/json',
    yaml: 'application/yaml',
    toml: 'application/toml',
};
export const TEXT_TYPE = 'text/plain';

const essence = (type: string) => type.split(';')[0]!.trim().toLowerCase();

export function syntaxOfType(type: string) {
    if (essence(type).endsWith('+json')) return 'json';
    return (Object.keys(TYPES) as Syntax[]).find((it) => TYPES[it] === essence(type));
}

export function syntaxOfName(name: Bytes) {
    const extension = /[^/]\.(json|ya?ml|toml)$/i.exec(toText(name) ?? '')?.[1]?.toLowerCase();
    return extension?.replace('yml', 'yaml') as Syntax | undefined;
}

/** A key's type decides, and without one its name. */
export const syntaxOf = (name: Bytes, type?: string) =>
    type ? syntaxOfType(type) : syntaxOfName(name);

export function typeLabel(type = '') {
    if (!type) return t('none', 'ninguno');
    if (essence(type) === TEXT_TYPE) return t('text', 'texto');
    return syntaxOfType(type)?.toUpperCase() ?? type;
}
