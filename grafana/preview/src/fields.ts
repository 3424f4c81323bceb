// Field configuration, overrides and transformations. Uses Grafana's own code with the properties
// of our panels.
import {
    applyFieldOverrides,
    cacheFieldDisplayNames,
    DataFrame,
    DataTransformerConfig,
    FieldConfigOptionsRegistry,
    FieldConfigPropertyItem,
    FieldConfigSource,
    getPanelOptionsWithDefaults,
    GrafanaTheme2,
    identityOverrideProcessor,
    PanelPlugin,
    standardTransformers,
    standardTransformersRegistry,
    ThresholdsMode,
    transformDataFrame,
} from '@grafana/data';
import { firstValueFrom } from 'rxjs';
import { Panel } from './dashboard';
import { KINDS, STANDARD } from './supported';

standardTransformersRegistry.setInit(() => {
    const byId = new Map<string, any>(Object.values(standardTransformers).map((t) => [t.id, t]));
    return [...byId].map(
        ([id, t]) => ({ id, name: t.name, transformation: () => Promise.resolve(t) }) as any,
    );
});

const THRESHOLDS = {
    mode: ThresholdsMode.Absolute,
    steps: [
        { value: -Infinity, color: 'green' },
        { value: 80, color: 'red' },
    ],
};

/** The library merges the panel's settings into the defaults, as it does in Grafana. */
export function settingsOf(panel: Panel) {
    const { defaultOptions = {}, defaultCustom = {} } = KINDS[panel.type];
    const plugin = {
        defaults: defaultOptions,
        fieldConfigDefaults: {
            defaults: { thresholds: THRESHOLDS, custom: defaultCustom },
            overrides: [],
        },
        fieldConfigRegistry: registryOf(panel),
    };
    return getPanelOptionsWithDefaults({
        plugin: plugin as unknown as PanelPlugin,
        currentOptions: panel.options,
        currentFieldConfig: structuredClone(panel.fieldConfig!),
        isAfterPluginChange: false,
    });
}

function registryOf(panel: Panel): FieldConfigOptionsRegistry {
    const item = (path: string, isCustom: boolean) =>
        ({
            id: isCustom ? `custom.${path}` : path,
            path,
            name: path,
            isCustom,
            process: identityOverrideProcessor,
            shouldApply: () => true,
        }) as unknown as FieldConfigPropertyItem;
    return new FieldConfigOptionsRegistry(() => [
        ...STANDARD.map((path) => item(path, false)),
        ...KINDS[panel.type].custom.map((path) => item(path, true)),
    ]);
}

export async function transformed(
    frames: DataFrame[],
    configs: DataTransformerConfig[],
): Promise<DataFrame[]> {
    const unknown = configs.find(
        (c) => !c.disabled && !standardTransformersRegistry.getIfExists(c.id),
    );
    if (unknown) throw new Error(`transformation not in the library: ${unknown.id}`);
    return firstValueFrom(transformDataFrame(configs, frames));
}

export function withFieldConfig(
    panel: Panel,
    frames: DataFrame[],
    fieldConfig: FieldConfigSource,
    theme: GrafanaTheme2,
): DataFrame[] {
    const configured = applyFieldOverrides({
        data: frames,
        fieldConfig,
        fieldConfigRegistry: registryOf(panel),
        theme,
        timeZone: 'utc',
        // Only links have variables, and the preview does not follow them.
        replaceVariables: (text) => text,
    });
    // Colours by name and table headers read the names from here.
    cacheFieldDisplayNames(configured);
    return configured;
}
