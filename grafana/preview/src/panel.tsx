// One panel: Grafana's frame with title and description, and the panel's content.
import { Icon, PanelChrome, useStyles2 } from '@grafana/ui';
import { css } from '@emotion/css';
import { FC } from 'react';
import { Annotation } from './annotations';
import { Box, Panel, PanelData } from './dashboard';
import { Page } from './data';
import { hasValues, PanelProps } from './panels/common';
import { StatPanel } from './panels/stat';
import { StateTimelinePanel } from './panels/stateTimeline';
import { TablePanel } from './panels/table';
import { TimeSeriesPanel } from './panels/timeSeries';

const COMPONENTS: Record<string, FC<PanelProps>> = {
    timeseries: TimeSeriesPanel,
    stat: StatPanel,
    table: TablePanel,
    'state-timeline': StateTimelinePanel,
};

/** Panels without padding, as in Grafana: the colour of a stat fills its whole panel. */
const BARE = ['stat'];

/** A row has neither. */
export type Outcome = { data?: PanelData; error?: string };

export type Finding = { panel: string; state: 'ok' | 'empty' | 'error'; message?: string };

export function findingOf(panel: Panel, outcome: Outcome): Finding {
    const { data, error } = outcome;
    if (error) return { panel: panel.title, state: 'error', message: error };
    return { panel: panel.title, state: data && hasValues(data) ? 'ok' : 'empty' };
}

interface Props {
    panel: Panel;
    box: Box;
    outcome: Outcome;
    page: Page;
    annotations: Annotation[];
}

export function PanelView({ panel, box, outcome, page, annotations }: Props) {
    const styles = useStyles2(getStyles);
    const { data, error } = outcome;
    const at = { position: 'absolute', ...box } as const;
    if (panel.type === 'row') {
        return (
            <div style={at} className={styles.row}>
                <Icon name="angle-down" />
                <span>{panel.title}</span>
            </div>
        );
    }
    const Content = COMPONENTS[panel.type];
    return (
        <div style={at}>
            <PanelChrome
                title={panel.title}
                description={panel.description}
                width={box.width}
                height={box.height}
                padding={BARE.includes(panel.type) ? 'none' : 'md'}
            >
                {(width, height) =>
                    data ? (
                        <Content {...{ data, page, annotations, width, height }} />
                    ) : (
                        <div className={styles.error}>{error}</div>
                    )
                }
            </PanelChrome>
        </div>
    );
}

const getStyles = (theme: Page['theme']) => ({
    row: css({
        display: 'flex',
        alignItems: 'center',
        gap: theme.spacing(1),
        fontSize: theme.typography.h5.fontSize,
        fontWeight: theme.typography.fontWeightMedium,
        color: theme.colors.text.primary,
    }),
    error: css({ color: theme.colors.error.text, overflow: 'hidden' }),
});
