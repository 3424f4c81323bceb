// The variables of a dashboard: reads their values and replaces their names in queries.
import { escapeStringForRegex, TimeRange } from '@grafana/data';
import { Dashboard, Variable } from './dashboard';
import { series } from './prometheus';

const ALL = '$__all';

export interface Resolved {
    name: string;
    label: string;
    hidden: boolean;
    multi: boolean;
    all: boolean;
    allValue?: string;
    options: string[];
    values: string[];
}

export class Variables {
    readonly list: Resolved[] = [];

    /**
     * Resolves the variables in order, because later ones use earlier ones. `chosen` comes from the
     * page's URL.
     */
    static async of(
        dashboard: Dashboard,
        range: TimeRange,
        chosen: URLSearchParams,
    ): Promise<Variables> {
        const variables = new Variables();
        for (const variable of dashboard.templating?.list ?? []) {
            const options = await variables.optionsOf(variable, range);
            variables.list.push(resolve(variable, options, chosen.getAll(`var-${variable.name}`)));
        }
        return variables;
    }

    /** Replaces `$name` and `${name}`. `builtIn` has the values of variables such as `$__rate_interval`. */
    inQuery(text: string, builtIn: Record<string, string> = {}): string {
        return text.replace(/\$(\w+)|\$\{([^}]*)\}/g, (whole, plain, inBraces) => {
            const name = plain ?? inBraces;
            if (name in builtIn) return builtIn[name];
            const variable = this.list.find((v) => v.name === name);
            if (!variable) throw new Error(`the preview does not know the variable ${whole}`);
            return forQuery(variable);
        });
    }

    private async optionsOf(variable: Variable, range: TimeRange): Promise<string[]> {
        if (variable.type === 'datasource') return ['Prometheus'];
        const query = /^label_values\((.+),\s*(\w+)\s*\)$/s.exec(variable.query);
        if (variable.type !== 'query' || !query || variable.regex || variable.sort !== 1)
            throw new Error(`the preview does not implement the variable ${variable.name}`);
        const [, selector, label] = query;
        const found = await series(this.inQuery(selector), range.from.valueOf(), range.to.valueOf());
        return [...new Set(found.map((labels) => labels[label]).filter(Boolean))].sort();
    }
}

function resolve(variable: Variable, options: string[], chosen: string[]): Resolved {
    const current = [variable.current?.value ?? []].flat().filter((v) => v !== '');
    let values = chosen.length > 0 ? chosen : current;
    const all =
        variable.includeAll === true &&
        (values.length === 0 || values.includes(ALL) || values.includes('All'));
    if (all) values = options;
    else if (variable.type === 'datasource') values = options;
    else if (values.length === 0 || (variable.type === 'query' && chosen.length === 0)) {
        values = values.filter((v) => options.includes(v));
        if (values.length === 0) values = options.slice(0, 1);
    }
    return {
        name: variable.name,
        label: variable.label || variable.name,
        hidden: variable.hide === 2,
        multi: variable.multi === true || variable.includeAll === true,
        all,
        allValue: variable.allValue ?? undefined,
        options,
        values,
    };
}

function forQuery(v: Resolved): string {
    if (v.all && v.allValue !== undefined) return v.allValue;
    if (!v.multi) return (v.values[0] ?? '').replace(/\\/g, '\\\\').replace(/'/g, "\\\\'");
    const escaped = v.values.map((s) => escapeStringForRegex(s).replace(/\\/g, '\\\\'));
    return escaped.length === 1 ? escaped[0] : `(${escaped.join('|')})`;
}
