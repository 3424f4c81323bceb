// Web storage, which a browser may forbid or find full.

/** `sessionStorage` lasts as long as the tab. */
type Area = 'localStorage' | 'sessionStorage';

export function readStored<T>(area: Area, name: string): T | undefined {
    try {
        return JSON.parse(window[area].getItem(name) ?? 'null') ?? undefined;
    } catch {
        return undefined;
    }
}

/** If it cannot store the value, the old one is gone too. */
export function store(area: Area, name: string, value: unknown) {
    try {
        window[area].removeItem(name);
        if (value !== undefined) window[area].setItem(name, JSON.stringify(value));
    } catch {
        // The callers also keep the value in memory.
    }
}

export function storedNames(area: Area) {
    try {
        return Object.keys(window[area]);
    } catch {
        return [];
    }
}
