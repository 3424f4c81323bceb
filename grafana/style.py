"""Panel styles and query helpers.

All dashboards use this file, so a legend, a colour or a unit can be changed in one place.
The output is classic dashboard JSON, which Grafana 10 to 13 can read from files.
"""

PROMETHEUS = {"type": "prometheus", "uid": "${datasource}"}
TAG = "bitacora"
COLUMNS = 24
SCHEMA_VERSION = 42
PER_SECOND = "suffix:/s"
# Each node has the same colour on every panel. Green and red are not used, because they mean good and bad.
# Nodes with other names get a colour from Grafana's palette.
NODE_COLOURS = {"node1": "blue", "node2": "yellow", "node3": "purple"}
# Quantiles of all writes or reads together. The slowest has the strongest colour.
QUANTILE_COLOURS = {"p99": "green", "p50": "super-light-green"}
# Quantiles have no points without events. Gaps of up to 30 seconds are drawn as a line.
SPAN_NULLS_MS = 30_000

# Selectors. `instance` and `peer` are names of nodes.
CLUSTER = 'job="bitacora",cluster="$cluster"'
NODE = CLUSTER + ',instance=~"$instance"'
PEER = CLUSTER + ',peer=~"$instance"'

# Selects the values of the current leader. An old leader that is partitioned may still report values.
_ON_LEADER = 'and on (cluster, job, instance) instance:bitacora_leads:bool{cluster="$cluster"} == 1'

RATE = "$__rate_interval"
# In a timeline, the state of a node that Prometheus cannot scrape.
DOWN = -1

# Sorts the series of an instant query by their legends. Prometheus returns them in any order.
SORTED_BY_NAME = [
    {"id": "seriesToRows", "options": {}},
    {"id": "sortBy", "options": {"sort": [{"field": "Metric"}]}},
    {
        "id": "groupingToMatrix",
        "options": {"columnField": "Metric", "rowField": "Time", "valueField": "Value"},
    },
]


# --- expressions ---------------------------------------------------------------------------------


def on_leader(expr):
    """The value of `expr` on the current leader."""
    return f"({expr} {_ON_LEADER})"


def labelled(expr, label, value):
    """`expr` with a constant label, for its legend."""
    return f'label_replace({expr}, "{label}", "{value}", "", "")'


def rate(metric, selector, by, only=""):
    """Events per second of a counter."""
    return f"sum by ({by}) (rate({metric}{{{selector}{only}}}[{RATE}]))"


def leader_rate(metric, by="peer", only="", window=RATE):
    """Events per second for each follower, as counted by the leader."""
    return f"sum by ({by}) ({on_leader(f'rate({metric}{{{PEER}{only}}}[{window}])')})"


def total(series, by):
    """The sum over all processes of the last day, for a series of the rule group bitacora-totals."""
    return f"sum by ({by}) (max_over_time({series}[1d]))"


def leader_value(metric):
    """The leader's value for each follower."""
    return f"max by (peer) ({on_leader(f'{metric}{{{PEER}}}')})"


def events(metric, selector, by, only=""):
    """The number of rare events around each point; no value without events."""
    return f"round(sum by ({by}) (increase({metric}{{{selector}{only}}}[{RATE}]))) > 0"


def quantile(q, metric, selector, by="", leader_only=False, window=RATE):
    """A quantile; no value, instead of NaN, without observations."""
    inner = f"rate({metric}_bucket{{{selector}}}[{window}])"
    inner = on_leader(inner) if leader_only else inner
    groups = f"{by}, le" if by else "le"
    return f"histogram_quantile({q}, sum by ({groups}) ({inner})) >= 0"


def mean(metric, selector, by, window=RATE):
    """The mean of a histogram; no value without observations."""
    total, count = (
        f"sum by ({by}) (rate({metric}_{part}{{{selector}}}[{window}]))"
        for part in ("sum", "count")
    )
    return f"{total} / ({count} > 0)"


def state_or_down(expr):
    """The state of each node, or DOWN while Prometheus cannot scrape it.

    A timeline continues a state until the next value, so a missing sample would not be a clear signal.
    """
    # A pod that is deleted or pending is no target, so it has no `up`. It counts as down for an
    # hour, unless Prometheus did not run or has only just started.
    is_scraping = f"up{{{CLUSTER}}} and up{{{CLUSTER}}} offset 15s"
    vanished = (
        f"(0 * last_over_time(up{{{NODE}}}[1h]) unless up{{{NODE}}}) and on () ({is_scraping})"
    )
    down = f"up{{{NODE}}} == 0 or {vanished}"
    return f"max by (instance) ({DOWN} + ({down})) or max by (instance) ({expr})"


# --- queries, thresholds, mappings, links ---------------------------------------------------------


class Query:
    """One expression of a panel, and the legend of its series."""

    def __init__(self, expr, legend="__auto", exemplar=False):
        self.expr, self.legend, self.exemplar = expr, legend, exemplar


def steps(base, *bounds):
    """Threshold colours: `base` first, then one colour from each bound on."""
    return [{"color": base, "value": None}] + [
        {"color": colour, "value": at} for at, colour in bounds
    ]


def value_mappings(mapping):
    """Value mappings: {value or (from, to): (text, colour)}."""
    mappings, single = [], {}
    for index, (value, (text, colour)) in enumerate(mapping.items()):
        result = {"text": text, "color": colour, "index": index}
        if isinstance(value, tuple):
            mappings.append(
                {"type": "range", "options": {"from": value[0], "to": value[1], "result": result}}
            )
        else:
            single[str(value)] = result
    return ([{"type": "value", "options": single}] if single else []) + mappings


def override(name, **properties):
    """Settings of one series or column; `__` in the name of a property means a dot."""
    return {
        "matcher": {"id": "byName", "options": name},
        "properties": [
            {"id": key.replace("__", "."), "value": value} for key, value in properties.items()
        ],
    }


def matching(pattern, **properties):
    """Settings of all series whose names match the pattern."""
    item = override(f"/{pattern}/", **properties)
    item["matcher"]["id"] = "byRegexp"
    return item


def fixed(colour):
    """One colour for all values."""
    return {"mode": "fixed", "fixedColor": colour}


def node_colours(after="", shade=""):
    """Node colours for series whose names begin with a node; `shade` can be "dark-", for example."""
    return [
        matching(rf"^{node}\b{after}", color=fixed(shade + colour))
        for node, colour in NODE_COLOURS.items()
    ]


def secondary(pattern):
    """Lighter, dashed lines for the secondary series of a node, whose names contain `pattern`."""
    return [
        *node_colours(f".*({pattern})", "light-"),
        matching(
            f"({pattern})", custom__lineStyle={"fill": "dash", "dash": [4, 4]}, custom__lineWidth=1
        ),
    ]


def failures(**by_name):
    """Coloured bars for series whose names end with one of the given words."""
    return [
        matching(
            f"\\b{word}$",
            color=fixed(colour),
            custom__drawStyle="bars",
            custom__fillOpacity=80,
            custom__lineWidth=0,
        )
        for word, colour in by_name.items()
    ]


def column(name, unit, bounds=None, mappings=(), **kwargs):
    """One column of a table. `bounds` sets the cell colours. Cells without a value show a dash."""
    properties = {"unit": unit, **kwargs}
    null_mapping = {
        "type": "special",
        "options": {"match": "null+nan", "result": {"text": "–", "index": 0}},
    }
    if bounds:
        properties["thresholds"] = {"mode": "absolute", "steps": bounds}
        properties["custom__cellOptions"] = {"type": "color-background", "mode": "basic"}
        null_mapping["options"]["result"]["color"] = "transparent"
    return override(name, **properties, mappings=[*mappings, null_mapping])


def dashed(name):
    """A dashed reference line, such as a limit."""
    return override(
        name,
        color=fixed("text"),
        custom__fillOpacity=0,
        custom__showPoints="never",
        custom__lineWidth=1,
        custom__lineStyle={"fill": "dash", "dash": [8, 8]},
    )


def colours(**by_name):
    """Fixed colours for series by name."""
    return [override(name, color=fixed(colour)) for name, colour in by_name.items()]


def _link(title, url, tooltip, kind="link", **kwargs):
    return {
        "title": title,
        "type": kind,
        "url": url,
        "tooltip": tooltip,
        "icon": "external link",
        "tags": [],
        "asDropdown": False,
        "targetBlank": False,
        "includeVars": False,
        "keepTime": False,
        **kwargs,
    }


def dashboard_link(uid, title):
    """A link from a panel to another dashboard, with the same variables and time range.

    In the link of a panel, Grafana ignores `includeVars` and `keepTime`.
    """
    return _link(title, f"/d/{uid}?${{__all_variables}}&${{__url_time_range}}", "")


def node_link():
    """A link from a node's name in a table to the dashboard of that node."""
    return [
        {
            "title": "${__value.raw} on the node dashboard",
            "targetBlank": False,
            "url": "/d/bitacora-node?${datasource:queryparam}&${cluster:queryparam}"
            "&var-instance=${__value.raw}&${__url_time_range}",
        }
    ]


# --- panels ---------------------------------------------------------------------------------------


class Dashboard:
    """One dashboard. Panels are placed from left to right, in rows of equal height."""

    def __init__(self, uid, title, description):
        self.uid, self.title, self.description = uid, title, description
        self.panels, self._x, self._y, self._height = [], 0, 0, 0

    def row(self, title):
        """A heading for the panels that follow."""
        self._break()
        self.panels.append(
            {
                "id": len(self.panels) + 1,
                "type": "row",
                "title": title,
                "collapsed": False,
                "gridPos": {"x": 0, "y": self._y, "w": COLUMNS, "h": 1},
                "panels": [],
            }
        )
        self._y += 1

    def stat(
        self,
        title,
        description,
        queries,
        unit,
        w,
        h=4,
        show="value",
        colour_mode="value",
        thresholds=None,
        **kwargs,
    ):
        """A large number or a few words.

        Without a result, it shows `empty` in the base colour of `thresholds`, or nothing with show="name".
        """
        options = {
            "colorMode": colour_mode,
            "graphMode": "none",
            "justifyMode": "auto" if show == "value_and_name" else "center",
            "orientation": "horizontal",
            "textMode": show,
            "wideLayout": True,
            "showPercentChange": False,
            "percentChangeColorMode": "standard",
            "reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": False},
            "text": {"valueSize": 24, "titleSize": 16},
        }
        self._add(
            "stat",
            title,
            description,
            queries,
            unit,
            w,
            h,
            options,
            instant=True,
            colour={"mode": "thresholds"},
            thresholds=thresholds or steps("text"),
            **kwargs,
        )

    def graph(
        self,
        title,
        description,
        queries,
        unit,
        w=8,
        h=8,
        stack=False,
        bars=False,
        legend="list",
        line_at=None,
        empty=None,
        **kwargs,
    ):
        """Series over time. `line_at` draws threshold lines.

        Use `bars` for rare events. Bars are stacked, except with stack=None, for values without a useful sum.
        Grafana shows `empty` in an empty panel, and in the tooltip for each series that lacks a point.
        """
        # Gauges always have values. Quantiles and queries with "> 0" have values only after events.
        of_events = any("_bucket{" in query.expr or "> 0" in query.expr for query in queries)
        stacked_bars = bars and stack is not None
        quantiles = not (stack or bars) and any(
            "histogram_quantile" in item.expr for item in queries
        )
        custom = {
            "drawStyle": "bars" if bars else "line",
            # With a line width, an empty band would draw a line on top of the band below.
            "lineWidth": 0 if bars or stack else 2,
            "lineInterpolation": "linear",
            "fillOpacity": 80 if stacked_bars else 50 if bars else 65 if stack else 0,
            "gradientMode": "none",
            # Single points without neighbours would be invisible as a line.
            "showPoints": "auto",
            "pointSize": 4,
            "spanNulls": SPAN_NULLS_MS if quantiles else False,
            "stacking": {"mode": "normal" if stack or stacked_bars else "none", "group": "A"},
            "thresholdsStyle": {"mode": "dashed" if line_at else "off"},
            "axisPlacement": "auto",
            "axisLabel": "",
            "axisSoftMin": 0,
        }
        if "soft_max" in kwargs:
            # Without this limit, Grafana chooses bad ranges for small values, such as up to 10000 %.
            custom["axisSoftMax"] = kwargs.pop("soft_max")
        table = legend == "table"
        kwargs["overrides"] = [
            *node_colours(),
            *colours(**QUANTILE_COLOURS),
            *kwargs.get("overrides", ()),
        ]
        options = {
            "legend": {
                "displayMode": legend,
                "placement": "right" if table else "bottom",
                "showLegend": True,
                "calcs": ["lastNotNull", "max"] if table else [],
            },
            "tooltip": {"mode": "multi", "sort": "desc"},
        }
        self._add(
            "timeseries",
            title,
            description,
            queries,
            unit,
            w,
            h,
            options,
            custom=custom,
            colour={"mode": "palette-classic"},
            thresholds=line_at or steps("green"),
            empty=empty or ("no events" if of_events else "no data"),
            **kwargs,
        )

    def timeline(self, title, description, expr, states, w, h):
        """States over time, with one band per node. `states` is {value: (text, colour)}."""
        options = {
            "mergeValues": True,
            "showValue": "auto",
            "alignValue": "left",
            "rowHeight": 0.85,
            "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True},
            "tooltip": {"mode": "single", "sort": "none"},
        }
        self._add(
            "state-timeline",
            title,
            description,
            [Query(expr, "{{instance}}")],
            "none",
            w,
            h,
            options,
            # With colours from thresholds, Grafana would show their ranges and ignore the mappings.
            colour=fixed("text"),
            mappings=value_mappings(states),
            custom={"fillOpacity": 75, "lineWidth": 0},
        )

    def table(
        self,
        title,
        description,
        queries,
        w,
        h,
        columns,
        hide=(),
        overrides=(),
    ):
        """One row for each value of the labels that all queries share.

        All queries must return the same rows. A query without rows can lose its column, or change the
        names of the others.
        """
        options = {
            "cellHeight": "sm",
            "showHeader": True,
            "sortBy": [{"displayName": next(iter(columns.values())), "desc": False}],
        }
        hidden = dict.fromkeys(("Time", "__name__", "job", "cluster", *hide), True)
        order = {name: index for index, name in enumerate(columns)}
        transformations = [
            {"id": "merge", "options": {}},
            {
                "id": "organize",
                "options": {"excludeByName": hidden, "indexByName": order, "renameByName": columns},
            },
        ]
        self._add(
            "table",
            title,
            description,
            queries,
            # With any other unit, a label such as the revision 12e45678 would be shown as a number.
            "string",
            w,
            h,
            options,
            result_format="table",
            instant=True,
            colour={"mode": "thresholds"},
            thresholds=steps("text"),
            custom={
                "align": "auto",
                "minWidth": 70,
                "cellOptions": {"type": "auto"},
                "inspect": False,
            },
            overrides=overrides,
            transformations=transformations,
        )

    def _add(
        self,
        kind,
        title,
        description,
        queries,
        unit,
        w,
        h,
        options,
        *,
        colour,
        instant=False,
        result_format="time_series",
        custom=None,
        thresholds=None,
        mappings=None,
        overrides=(),
        links=(),
        decimals=None,
        low=None,
        high=None,
        empty=None,
        transformations=None,
    ):
        defaults = {"unit": unit, "color": colour, "mappings": mappings or []}
        optional = {
            "thresholds": thresholds and {"mode": "absolute", "steps": thresholds},
            "custom": custom,
            "decimals": decimals,
            "min": low,
            "max": high,
            "noValue": empty,
        }
        defaults.update({name: value for name, value in optional.items() if value is not None})
        panel = {
            "id": len(self.panels) + 1,
            "type": kind,
            "title": title,
            "description": description,
            "datasource": PROMETHEUS,
            "gridPos": self._next_position(w, h),
            "fieldConfig": {"defaults": defaults, "overrides": list(overrides)},
            "options": options,
            "targets": [
                _target(query, chr(ord("A") + index), instant, result_format)
                for index, query in enumerate(queries)
            ],
        }
        if links:
            panel["links"] = list(links)
        if transformations:
            panel["transformations"] = transformations
        self.panels.append(panel)

    def _next_position(self, w, h):
        if self._x + w > COLUMNS:
            self._break()
        position = {"x": self._x, "y": self._y, "w": w, "h": h}
        self._x, self._height = self._x + w, max(self._height, h)
        return position

    def _break(self):
        self._x, self._y, self._height = 0, self._y + self._height, 0

    def json(self):
        """The dashboard in Grafana's JSON format."""
        return {
            "uid": self.uid,
            "title": self.title,
            "description": self.description,
            "tags": [TAG],
            "schemaVersion": SCHEMA_VERSION,
            "version": 1,
            "editable": False,
            "graphTooltip": 1,
            "timezone": "browser",
            "fiscalYearStartMonth": 0,
            "weekStart": "",
            "liveNow": False,
            "preload": False,
            "refresh": "5s",
            "time": {"from": "now-5m", "to": "now"},
            "timepicker": {"refresh_intervals": ["5s", "10s", "30s", "1m", "5m"]},
            "templating": {"list": _variables()},
            "annotations": {"list": _annotations()},
            "links": [
                _link(
                    "bitacora",
                    "",
                    "The other dashboards, with the same nodes and time",
                    kind="dashboards",
                    tags=[TAG],
                    asDropdown=True,
                    includeVars=True,
                    keepTime=True,
                ),
            ],
            "panels": self.panels,
        }


def _target(query, ref, instant, result_format):
    target = {
        "refId": ref,
        "datasource": PROMETHEUS,
        "editorMode": "code",
        "expr": query.expr,
        "legendFormat": query.legend,
        "format": result_format,
        "instant": instant,
        "range": not instant,
    }
    if query.exemplar:
        target["exemplar"] = True
    return target


def _variables():
    def labels(name, label, query, description, multi):
        current = {"text": "All", "value": "$__all"} if multi else {"text": "", "value": ""}
        variable = {
            "name": name,
            "label": label,
            "type": "query",
            "description": description,
            "datasource": PROMETHEUS,
            "definition": query,
            "query": query,
            "regex": "",
            "refresh": 2,
            "sort": 1,
            "hide": 0,
            "multi": multi,
            "includeAll": multi,
            "current": current,
            "options": [],
            "skipUrlSync": False,
        }
        if multi:
            variable["allValue"] = ".+"
        return variable

    return [
        {
            "name": "datasource",
            "label": "Data source",
            "type": "datasource",
            "query": "prometheus",
            "description": "The Prometheus that scrapes the nodes.",
            "regex": "",
            "refresh": 1,
            "hide": 0,
            "multi": False,
            "includeAll": False,
            "current": {"text": "Prometheus", "value": "prometheus"},
            "options": [],
            "skipUrlSync": False,
        },
        labels(
            "cluster",
            "Cluster",
            'label_values(up{job="bitacora"}, cluster)',
            "One deployment.",
            False,
        ),
        labels(
            "instance",
            "Node",
            'label_values(up{job="bitacora",cluster="$cluster"}, instance)',
            "Some of its nodes, or all.",
            True,
        ),
    ]


def _annotations():
    def alerts(critical):
        return (
            f'max by (alertname) (ALERTS{{alertname=~"Bitacora.+",cluster="$cluster",alertstate="firing"'
            f',severity{critical}"critical"}})'
        )

    def annotation(name, colour, expr, title, enable=False, **kwargs):
        return {
            "name": name,
            "datasource": PROMETHEUS,
            # All of them together would hide the small graphs.
            "enable": enable,
            # Above the panels, the switches would take a row of the first screen.
            "placement": "inControlsMenu",
            "iconColor": colour,
            "expr": expr,
            "titleFormat": title,
            "step": "5s",
            **kwargs,
        }

    return [
        {
            "name": "Annotations & Alerts",
            "builtIn": 1,
            "type": "dashboard",
            "enable": True,
            "hide": True,
            "iconColor": "rgba(0, 211, 255, 1)",
            "datasource": {"type": "grafana", "uid": "-- Grafana --"},
        },
        # The values are timestamps in milliseconds, which set the exact positions of the annotations.
        annotation(
            "New leader",
            "green",
            f"bitacora_raft_leader_start_timestamp_seconds{{{CLUSTER}}} * 1000 > 0",
            "{{instance}} elected",
            enable=True,
            useValueForTime=True,
        ),
        annotation(
            "Restart",
            "text",
            f"process_start_time_seconds{{{CLUSTER}}} * 1000",
            "{{instance}} started",
            useValueForTime=True,
        ),
        # Only nodes that were started with fault injection have these metrics. A paused node cannot report
        # its pause, so the start of the pause is known only afterwards.
        annotation(
            "Fault", "purple", f"bitacora_fault_active{{{CLUSTER}}} == 1", "{{instance}}: {{kind}}"
        ),
        annotation(
            "Fault start",
            "purple",
            f"bitacora_fault_start_timestamp_seconds{{{CLUSTER}}} * 1000 > 0",
            "{{instance}}: fault injected",
            useValueForTime=True,
        ),
        annotation("Critical alert", "red", alerts("="), "{{alertname}}"),
        annotation("Other alert", "orange", alerts("!="), "{{alertname}}"),
    ]
