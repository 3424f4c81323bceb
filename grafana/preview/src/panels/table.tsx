// Table: Grafana's TableNG.
import { TableNG } from '@grafana/ui/unstable';
import { PanelProps } from './common';
import { Message } from './message';

export function TablePanel({ data, page, width, height }: PanelProps) {
    const { options, fieldConfig } = data;
    const frame = data.series[options.frameIndex];
    if (!frame?.fields.length) return <Message text="No data" />;
    return (
        <TableNG
            data={frame}
            width={width}
            height={height}
            noHeader={!options.showHeader}
            sortBy={options.sortBy}
            cellHeight={options.cellHeight}
            timeRange={page.range}
            fieldConfig={fieldConfig}
            structureRev={1}
            enableVirtualization={false}
            disableKeyboardEvents
        />
    );
}
