"""Checks the Grafana dashboards without a Prometheus."""

import json
import logging
import re
import subprocess

import jsonschema
import pytest
import yaml

import observability
from cluster import ROOT

COLUMNS = 24
# The grid rows that fit below the bars of a browser and of Grafana, on a screen of 1366×768.
FIRST_SCREEN = 12
# On that screen, beside Grafana's menu: a grid column, a letter, and a title's padding and icons.
COLUMN_PX, LETTER_PX, TITLE_MARGIN_PX = 43, 7, 80
AT_A_GLANCE = [
    "Leader",
    "Writes",
    "Replication acks",
    "Heartbeat misses",
    "Write latency",
    "Writes per second",
    "Acks per second",
    "Misses per second",
]
WITH_EXEMPLARS = [
    "bitacora_write_duration_seconds",
    "bitacora_replication_ack_duration_seconds",
    "bitacora_read_duration_seconds",
]
COUNTED = re.compile(r"\b(?:rate|increase|resets)\(\s*$")
# True for one series at one time, and for an empty graph.
TEXTS_FOR_A_MISSING_POINT = {"no data", "no events", "no reads", "no writes"}
METRICS = observability.Metrics()
DASHBOARDS = observability.dashboards()
PANELS = [
    (f"{name}: {panel['title']}", panel)
    for name, dashboard in DASHBOARDS.items()
    for panel in dashboard["panels"]
    if panel["type"] != "row"
]

each_dashboard = pytest.mark.parametrize("dashboard", DASHBOARDS.values(), ids=list(DASHBOARDS))


def each_panel(*kinds):
    found = [pytest.param(panel, id=name) for name, panel in PANELS if panel["type"] in kinds]
    return pytest.mark.parametrize("panel", found)


def overrides(panel):
    """The properties of each override, as dicts."""
    return [
        {item["id"]: item["value"] for item in override["properties"]}
        for override in panel["fieldConfig"]["overrides"]
    ]


def test_dashboards_match_the_generator():
    subprocess.check_call([ROOT / "grafana/generate.py", "--check"])


@each_dashboard
def test_dashboard_fits_the_grafana_schema(dashboard):
    schema = json.loads((ROOT / "grafana/schema/dashboard.schema.json").read_text())

    def relax(part):
        # The schema writes "any value" as an object without properties.
        if isinstance(part, dict):
            if part.get("type") == "object" and part.get("additionalProperties") == {}:
                del part["type"], part["additionalProperties"]
            for value in part.values():
                relax(value)
        elif isinstance(part, list):
            for value in part:
                relax(value)

    relax(schema)
    jsonschema.Draft7Validator(schema).validate(dashboard)


@each_dashboard
def test_dashboard_has_metadata_variables_and_links(dashboard):
    for key in ("uid", "title", "description", "tags", "schemaVersion"):
        assert dashboard.get(key), f"no {key}"
    assert dashboard.get("id") is None and not dashboard["editable"], (
        "a provisioned dashboard has no id and is not editable"
    )
    variables = {one["name"]: one for one in dashboard["templating"]["list"]}
    assert list(variables) == ["datasource", "cluster", "instance"], (
        "the variables are datasource, cluster, instance"
    )
    assert all(one["refresh"] == 2 for one in variables.values() if one["type"] == "query"), (
        "a variable does not reload when the time changes"
    )
    annotations = [one for one in dashboard["annotations"]["list"] if "expr" in one]
    assert len(annotations) >= 3, "needs annotations for leader changes, restarts and alerts"
    assert [one["name"] for one in annotations if one["enable"]] == ["New leader"]
    assert not any(one.get("hide") for one in annotations), "an annotation has no switch"
    menu = [link for link in dashboard["links"] if link["type"] == "dashboards"]
    assert menu and menu[0]["asDropdown"] and menu[0]["keepTime"] and menu[0]["includeVars"], (
        "needs a menu of the other dashboards that keeps time and variables"
    )


@each_dashboard
def test_panels_have_unique_ids_and_titles(dashboard):
    panels = dashboard["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels), "panels share an id"
    titles = [panel["title"] for panel in panels]
    assert {title for title in titles if titles.count(title) > 1} == set()


@each_dashboard
def test_panels_fit_the_grid(dashboard):
    cells = {}
    for panel in dashboard["panels"]:
        position = panel["gridPos"]
        assert position["x"] + position["w"] <= COLUMNS, f"{panel['title']}: too wide"
        for x in range(position["x"], position["x"] + position["w"]):
            for y in range(position["y"], position["y"] + position["h"]):
                assert (x, y) not in cells, f"{panel['title']} overlaps {cells[x, y]}"
                cells[x, y] = panel["title"]
    for y in range(max(y for _, y in cells) + 1):
        assert any((x, y) in cells for x in range(COLUMNS)), f"empty grid row {y}"


@pytest.mark.parametrize("panel", [pytest.param(panel, id=name) for name, panel in PANELS])
def test_panel_is_complete(panel):
    defaults, kind = panel["fieldConfig"]["defaults"], panel["type"]
    assert panel["title"] and len(panel.get("description", "")) >= 25, (
        "needs a title, and a meaningful description"
    )
    title_px = LETTER_PX * len(panel["title"]) + TITLE_MARGIN_PX
    assert title_px <= COLUMN_PX * panel["gridPos"]["w"], "the title is cut off"
    assert defaults.get("unit"), "no unit"
    if kind == "timeseries" or (kind == "stat" and panel["options"]["textMode"] != "name"):
        assert defaults.get("noValue"), "no text for an empty result"
    assert all(
        one["datasource"].get("uid") == "${datasource}" for one in [panel, *panel["targets"]]
    ), "a data source that cannot be chosen"
    assert panel["targets"] and len({target["refId"] for target in panel["targets"]}) == len(
        panel["targets"]
    ), "no queries, or two with one name"
    if defaults["unit"] == "percentunit" and kind == "timeseries":
        assert (defaults.get("min"), defaults.get("max")) == (0, 1), (
            "a percent axis without min and max"
        )
    if kind == "timeseries":
        assert panel["gridPos"]["h"] >= 7, "too low: the legend hides the graph"
    if kind == "stat" and panel["options"]["colorMode"] == "background":
        assert (
            defaults["mappings"]
            or len(defaults["thresholds"]["steps"]) > 1
            or panel["options"]["textMode"] == "name"
        ), "a background colour without a meaning"


def test_only_checked_kinds_of_panels_are_used():
    """Check a new kind against Grafana's documentation and issues, and add its pitfalls below."""
    kinds = {
        (
            panel["type"],
            panel["fieldConfig"]["defaults"]["color"]["mode"],
            target["format"],
            "instant" if target["instant"] else "range",
            *(step["id"] for step in panel.get("transformations", ())),
        )
        for _, panel in PANELS
        for target in panel["targets"]
    }
    sorted_by_name = ("seriesToRows", "sortBy", "groupingToMatrix")
    assert kinds == {
        ("stat", "thresholds", "time_series", "instant"),
        ("stat", "thresholds", "time_series", "instant", *sorted_by_name),
        ("state-timeline", "fixed", "time_series", "range"),
        ("table", "thresholds", "table", "instant", "merge", "organize"),
        ("timeseries", "palette-classic", "time_series", "range"),
    }


@each_panel("state-timeline")
def test_timeline_takes_its_states_from_value_mappings(panel):
    defaults = panel["fieldConfig"]["defaults"]
    assert defaults["color"]["mode"] == "fixed" and not overrides(panel), (
        "with thresholds, Grafana ignores the mappings (grafana/grafana#71804)"
    )
    assert [mapping["type"] for mapping in defaults["mappings"]] == ["value"], (
        "Grafana merges equal values, not equal texts (grafana/grafana#99402)"
    )


@each_panel("state-timeline")
def test_timeline_shows_a_stopped_node_as_down(panel):
    """In some releases, the last state continues through a gap (grafana/grafana#52449)."""
    (target,) = panel["targets"]
    states = panel["fieldConfig"]["defaults"]["mappings"][0]["options"].values()
    assert "up{" in target["expr"] and "down" in {state["text"] for state in states}


@each_panel("stat")
def test_tile_that_shows_a_name_always_has_a_series(panel):
    if panel["options"]["textMode"] == "name":
        assert re.search(r" or on \(\) label_replace\(vector\(", panel["targets"][0]["expr"]), (
            "without a series, the tile is blank, whatever its noValue"
        )


@each_panel("state-timeline", "table")
def test_panel_does_not_rely_on_a_text_for_empty_results(panel):
    """These panels may ignore it (grafana/grafana#88004, grafana/grafana#118900)."""
    assert "noValue" not in panel["fieldConfig"]["defaults"]


@each_panel("timeseries")
def test_text_of_an_empty_graph_also_fits_a_missing_point(panel):
    """The tooltip shows it for each series that lacks a point. A number would fill the gaps."""
    assert panel["fieldConfig"]["defaults"]["noValue"] in TEXTS_FOR_A_MISSING_POINT


@each_panel("table")
def test_table_shows_labels_as_text(panel):
    assert panel["fieldConfig"]["defaults"]["unit"] == "string", "0123 would become 123"


@each_panel("table")
def test_table_shows_the_colours_of_its_columns(panel):
    for column in overrides(panel):
        if "thresholds" in column or '"color"' in json.dumps(column.get("mappings")):
            assert column.get("custom.cellOptions", {}).get("type") == "color-background", (
                "a plain cell has no colour"
            )


@each_panel("table")
def test_table_keeps_its_columns_without_events(panel):
    """An empty query can change the names of the other columns (grafana/grafana#57855)."""
    for target in panel["targets"]:
        if re.search(r">=? 0", target["expr"]):
            assert target["expr"].endswith(" * NaN"), f"{target['refId']} may return no rows"


@pytest.mark.parametrize(
    ("panel", "target"),
    [
        pytest.param(panel, target, id=f"{name} {target['refId']}")
        for name, panel in PANELS
        for target in panel["targets"]
    ],
)
def test_query_follows_the_conventions(panel, target):
    expr, instant = target["expr"], target["instant"]
    assert target["legendFormat"], "no legend"
    for found in re.finditer(
        r"\b(?:bitacora|process)_\w+_(?:total|bucket|sum|count)\b(?=\{)", expr
    ):
        if panel["type"] != "stat":
            assert COUNTED.search(expr[: found.start()]), (
                f"{found[0]} is a counter: it needs rate or increase"
            )
    for window in re.findall(r"\[([^\]]+)\]", expr):
        if window != "$__rate_interval" and not instant:
            # A graph may have a fixed window if its description says so.
            assert window == "1h" and "hour" in panel["description"], f"window {window}"
        elif window == "$__rate_interval" and instant:
            assert panel["type"] == "stat", "an instant query has no interval of its own"
    if "histogram_quantile" in expr:
        assert re.search(r"by \((?:[a-z_]+, )*le\)", expr), "a quantile without le"
        assert ">= 0" in expr, "a quantile of nothing is NaN"
    if re.search(r"_(?:sum|count)\{", expr):
        assert "> 0" in expr, "a mean of nothing is NaN"
    for name, matchers in observability.SELECTOR.findall(expr):
        assert 'job="bitacora"' in matchers and 'cluster="$cluster"' in matchers, (
            f"{name} without job and cluster"
        )
    assert not re.search(r"(?<![\w:])(?:bitacora|process)_\w+(?![\w{:])", expr), (
        "a metric without a selector"
    )
    has_exemplars = any(f"{metric}_bucket" in expr for metric in WITH_EXEMPLARS)
    if target.get("exemplar"):
        assert has_exemplars and not instant, "exemplars of a metric that has none"
    first = target is panel["targets"][0]
    if has_exemplars and first and panel["type"] == "timeseries":
        assert target.get("exemplar"), "needs exemplars"


FOLLOWER = {"up": 1, "is_leader": 0, "has_leader": 1}
LEADER = FOLLOWER | {"is_leader": 1}
# After a restart of Prometheus, the last samples of a stopped node are still visible.
STOPPED_LEADER = LEADER | {"up": 0}


@pytest.mark.parametrize(
    ("title", "nodes", "shown"),
    [
        ("overview: Leader", [LEADER, FOLLOWER], {"node1": 1}),
        ("overview: Leader", [LEADER | {"has_leader": 0}, {"up": 0}], {"none": 0}),
        ("overview: Leader", [STOPPED_LEADER, {"up": 0}], {"none": 0}),
        ("overview: Leader", [{"up": 0}, FOLLOWER], {"unknown": 0}),
        ("overview: Leader", [], {"unknown": 0}),
        ("node: Ready to serve", [STOPPED_LEADER, FOLLOWER], {"node1": -1, "node2": 1}),
    ],
)
def test_panel_shows_the_state_of_the_nodes(tools_env, tmp_path, title, nodes, shown):
    series = [
        {
            "series": f"{name if name == 'up' else f'bitacora_raft_{name}'}"
            f'{{job="bitacora",cluster="c",instance="node{n}"}}',
            "values": str(value),
        }
        for n, node in enumerate(nodes, 1)
        for name, value in (node | ({"term": 1} if "is_leader" in node else {})).items()
    ]
    check_panel(tools_env, tmp_path, title, series, "0s", shown)


@pytest.mark.parametrize(
    ("node1", "node2", "shown"),
    [
        ("1x12", "1x6 stale", {"node1": 1, "node2": -1}),
        ("1x2 stale", "1x2 stale", {}),
        ("1x2 stale _x8 1", "1x2 stale", {"node1": 1}),
    ],
    ids=["a deleted pod", "Prometheus is stopped", "Prometheus has just started"],
)
def test_node_that_is_no_target_is_down(tools_env, tmp_path, node1, node2, shown):
    series = [
        {"series": f'up{{job="bitacora",cluster="c",instance="{name}"}}', "values": values}
        for name, values in {"node1": node1, "node2": node2}.items()
    ]
    check_panel(tools_env, tmp_path, "overview: Nodes", series, "60s", shown)


def check_panel(tools_env, tmp_path, title, series, time, shown):
    """Checks the value that the panel's query gives for each instance at this time."""
    expr = dict(PANELS)[title]["targets"][0]["expr"]
    expr = expr.replace("$cluster", "c").replace("$instance", ".+")
    samples = [
        {"labels": f'{{instance="{name}"}}', "value": value} for name, value in shown.items()
    ]
    check = {"expr": f"sum by (instance) ({expr})", "eval_time": time, "exp_samples": samples}
    test = {
        "rule_files": [str(observability.RULES / "recording.yml")],
        "tests": [{"interval": "5s", "input_series": series, "promql_expr_test": [check]}],
    }
    (tmp_path / "test.yml").write_text(yaml.safe_dump(test))
    subprocess.check_call(["promtool", "test", "rules", tmp_path / "test.yml"], env=tools_env)


def test_no_panel_repeats_another():
    seen = {}
    for name, panel in PANELS:
        queries = panel["type"], frozenset(target["expr"] for target in panel["targets"])
        assert seen.setdefault(queries, name) == name, "the same queries under two titles"


@pytest.mark.parametrize("title", AT_A_GLANCE)
def test_overview_shows_panel_without_scrolling(title):
    positions = {panel["title"]: panel["gridPos"] for panel in DASHBOARDS["overview"]["panels"]}
    assert positions[title]["y"] + positions[title]["h"] <= FIRST_SCREEN


def test_provisioning_matches_the_prometheus_config():
    scrape = yaml.safe_load((ROOT / "prometheus.yml").read_text())["global"]["scrape_interval"]
    directory = ROOT / "grafana/provisioning"
    sources = {}
    for path in sorted(directory.glob("*/*.yml")):
        text = path.read_text().replace("${JAEGER_URL}", "http://jaeger")
        bare = [
            line
            for line in text.splitlines()
            if re.search(r"(?<!\$)\$(?!\$)", line.replace("$$", "")) and "#" not in line
        ]
        assert not bare, f"{path.name}: a single $ is an environment variable"
        for one in yaml.safe_load(text).get("datasources", []):
            sources[one["uid"]] = one
    assert sum(bool(source.get("isDefault")) for source in sources.values()) == 1
    assert sources["prometheus"]["jsonData"]["timeInterval"] == scrape, (
        "timeInterval is not the scrape interval"
    )
    for one in sources["prometheus"]["jsonData"]["exemplarTraceIdDestinations"]:
        assert (
            one["name"] == "trace_id"
            and one["url"].endswith("/trace/$${__value.raw}")
            and one.get("urlDisplayLabel")
        ), "exemplars lead nowhere"


@pytest.mark.parametrize(
    "path",
    [
        *sorted(observability.RUNBOOKS.glob("*.md")),
        ROOT / "docs/monitoring.md",
        ROOT / "README.md",
        ROOT / "docs/reference/api.md",
        ROOT / "docs/reference/options.md",
        *sorted((ROOT / "grafana/provisioning").glob("*/*.yml")),
    ],
    ids=lambda path: str(path.relative_to(ROOT)),
)
def test_document_names_only_existing_metrics(path):
    text = re.sub(r"\b\w+_?\*", "", path.read_text())  # bitacora_wal_* is not one metric
    text = re.sub(r"\b\w+=(debug|trace)\b", "", text)  # a log filter names a crate
    # In prose, the name of a histogram stands for all of its series.
    names = set(observability.NAME.findall(text)) - set(METRICS.kinds)
    assert {name for name in names if METRICS.base(name) is None} == set()
    for name, matchers in observability.SELECTOR.findall(text):
        assert list(METRICS.errors(f"{name}{{{matchers}}}")) == []


def test_dashboards_read_only_existing_series():
    rules = observability.rules()
    recorded = {rule["record"] for rule in rules if "record" in rule}
    exprs = [target["expr"] for _, panel in PANELS for target in panel["targets"]]
    for dashboard in DASHBOARDS.values():
        exprs += [one["expr"] for one in dashboard["annotations"]["list"] if "expr" in one]
    for expr in exprs:
        assert list(METRICS.errors(expr)) == [], expr
        assert set(observability.RECORDED.findall(expr)) <= recorded, expr
    exprs += [rule["expr"] for rule in rules]
    used = {METRICS.base(name) for expr in exprs for name in observability.NAME.findall(expr)}
    logging.info(f"metrics on no dashboard and in no rule: {sorted(set(METRICS.kinds) - used)}")
