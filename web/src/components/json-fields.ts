// Compares two JSON documents field by field.

/** Deeper fields are compared as a whole. */
const DEPTH_MAX = 16;

export interface FieldChange {
    path: string;
    /** JSON, or undefined where the field is missing. */
    old?: string;
    now?: string;
}

/** Splits valid JSON into its members or elements. A parser would change large numbers. */
function split(json: string) {
    const parts: string[] = [];
    let [depth, start] = [0, 0];
    for (const { 0: token, index } of json.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]/g)) {
        if (token === '{' || token === '[') {
            if (depth++ === 0) start = index + 1;
        } else if (token === '}' || token === ']' ? --depth === 0 : depth === 1 && !token[1]) {
            parts.push(json.slice(start, index).trim());
            start = index + 1;
        }
    }
    return parts.filter(Boolean);
}

function members(json: string) {
    const parts = split(json);
    const found = new Map<string, string>();
    for (let at = 0; at < parts.length; at += 2) found.set(JSON.parse(parts[at]!), parts[at + 1]!);
    return found;
}

/** Undefined unless both values are objects, or both are arrays. */
function children({ path, old, now }: FieldChange): FieldChange[] | undefined {
    if (old?.[0] === '{' && now?.[0] === '{') {
        const [before, after] = [members(old), members(now)];
        return [...new Set([...before.keys(), ...after.keys()])].sort().map((name) => ({
            path: /^[\p{L}\p{N}_-]+$/u.test(name)
                ? `${path}${path && '.'}${name}`
                : `${path}[${JSON.stringify(name)}]`,
            old: before.get(name),
            now: after.get(name),
        }));
    }
    if (old?.[0] !== '[' || now?.[0] !== '[') return undefined;
    const [before, after] = [split(old), split(now)];
    // Without the common end, one inserted or removed element is one change.
    while (before.length && before.at(-1) === after.at(-1)) {
        before.pop();
        after.pop();
    }
    return Array.from({ length: Math.max(before.length, after.length) }, (_, at) => ({
        path: `${path}[${at}]`,
        old: before[at],
        now: after[at],
    }));
}

function collect(field: FieldChange, depth: number): FieldChange[] {
    if (field.old === field.now) return [];
    const inner = depth < DEPTH_MAX ? children(field) : undefined;
    return inner?.flatMap((child) => collect(child, depth + 1)) ?? [field];
}

/** The fields that differ. Empty unless both texts are JSON objects, or both are arrays. */
export function changedFields(old: string, now: string) {
    try {
        JSON.parse(old);
        JSON.parse(now);
    } catch {
        return [];
    }
    return collect({ path: '', old: old.trim(), now: now.trim() }, 0).filter(({ path }) => path);
}
