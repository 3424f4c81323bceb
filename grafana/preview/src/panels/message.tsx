// The text in a graph, timeline or table that has no data.
import { useTheme2 } from '@grafana/ui';

export function Message({ text }: { text: string }) {
    const theme = useTheme2();
    const style = {
        height: '100%',
        display: 'grid',
        placeItems: 'center',
        color: theme.colors.text.secondary,
        fontSize: theme.typography.h5.fontSize,
    };
    return <div style={style}>{text}</div>;
}
