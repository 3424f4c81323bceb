// Stat: Grafana's BigValue, laid out by its VizRepeater. They also draw an empty result.
import {
    DisplayValueAlignmentFactors,
    FieldDisplay,
    getDisplayValueAlignmentFactors,
    getFieldDisplayValues,
} from '@grafana/data';
import { BigValue, VizRepeater, VizRepeaterRenderValueProps } from '@grafana/ui';
import { PanelProps } from './common';

type Repeated = VizRepeaterRenderValueProps<FieldDisplay, DisplayValueAlignmentFactors>;

export function StatPanel({ page, data, width, height }: PanelProps) {
    const { options, fieldConfig, series } = data;
    const values = () =>
        getFieldDisplayValues({
            fieldConfig,
            reduceOptions: options.reduceOptions,
            replaceVariables: (text) => text,
            theme: page.theme,
            data: series,
            timeZone: 'utc',
        });
    const one = ({ value, alignmentFactors, count, width, height }: Repeated) => (
        <BigValue
            value={value.display}
            count={count}
            colorMode={options.colorMode}
            graphMode={options.graphMode}
            justifyMode={options.justifyMode}
            textMode={options.textMode}
            disableWideLayout={!options.wideLayout}
            text={options.text}
            alignmentFactors={alignmentFactors}
            width={width}
            height={height}
            theme={page.theme}
        />
    );
    return (
        <VizRepeater
            getValues={values}
            getAlignmentFactors={getDisplayValueAlignmentFactors}
            renderValue={one}
            width={width}
            height={height}
            source={data}
            itemSpacing={3}
            renderCounter={0}
            autoGrid
            orientation={options.orientation}
        />
    );
}
