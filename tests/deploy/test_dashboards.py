#!/usr/bin/env python3
"""Checks the Grafana dashboards without a Prometheus.

usage: .ci/boards

Checks that:
- grafana/dashboards is what the generator writes, and fits grafana/schema;
- every panel has a title, a description, a unit and the selectable data source;
- panels do not overlap, and no panel repeats another one under a new title;
- rates use $__rate_interval, and no quantile can be NaN;
- the first screen of the overview shows the most important panels;
- every metric that dashboards, rules, runbooks or docs name exists;
- the provisioning files for Grafana agree with prometheus.yml.
"""

import json
import pathlib
import re
import subprocess
import sys

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import observability as ours  # noqa: E402

ours.need("yaml", "jsonschema")
import jsonschema  # noqa: E402
import yaml  # noqa: E402

COLUMNS = 24
# The grid rows that fit below Grafana's own bars on a screen of 1080 lines.
FIRST_SCREEN = 21
AT_A_GLANCE = [
    "Safe to lose a node now?",
    "Leader",
    "A write takes",
    "Slowest follower",
    "Where a write spends its time",
    "Acknowledgements",
    "Acknowledgement time",
    "Follower lag",
]
WITH_EXEMPLARS = [
    "bitacora_http_request_duration_seconds",
    "bitacora_write_duration_seconds",
    "bitacora_replication_ack_duration_seconds",
    "bitacora_read_duration_seconds",
]
COUNTED = re.compile(r"\b(?:rate|increase)\(\s*$")


def schema_faults(board):
    """Violations of Grafana's own schema."""
    schema = json.loads((ours.ROOT / "grafana/schema/dashboard.schema.json").read_text())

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
    for error in jsonschema.Draft7Validator(schema).iter_errors(board):
        yield f"schema: {'/'.join(str(step) for step in error.absolute_path)}: {error.message[:200]}"


def board_faults(board):
    """Faults of a dashboard as a whole."""
    for key in ("uid", "title", "description", "tags", "schemaVersion"):
        if not board.get(key):
            yield f"no {key}"
    if board.get("id") is not None or board["editable"]:
        yield "a provisioned board has no id and is not editable"
    variables = {one["name"]: one for one in board["templating"]["list"]}
    if list(variables) != ["datasource", "cluster", "instance"]:
        yield "the variables are datasource, cluster, instance"
    if any(one["refresh"] != 2 for one in variables.values() if one["type"] == "query"):
        yield "a variable does not load again when the time changes"
    if len([one for one in board["annotations"]["list"] if "expr" in one]) < 3:
        yield "wants annotations for leader changes, restarts and alerts"
    menu = [link for link in board["links"] if link["type"] == "dashboards"]
    if not menu or not (menu[0]["asDropdown"] and menu[0]["keepTime"] and menu[0]["includeVars"]):
        yield "wants a menu of the other boards that keeps time and variables"
    panels = board["panels"]
    if len({panel["id"] for panel in panels}) != len(panels):
        yield "panels share an id"
    titles = [panel["title"] for panel in panels]
    yield from (
        f"two panels are called {title}" for title in sorted({one for one in titles if titles.count(one) > 1})
    )
    cells = {}
    for panel in panels:
        place = panel["gridPos"]
        if place["x"] + place["w"] > COLUMNS:
            yield f"{panel['title']}: too wide"
        for x in range(place["x"], place["x"] + place["w"]):
            for y in range(place["y"], place["y"] + place["h"]):
                if other := cells.setdefault((x, y), panel["title"]) != panel["title"] and cells[x, y]:
                    yield f"{panel['title']} overlaps {other}"
                    return
    for y in range(max(y for _, y in cells) + 1):
        if not any((x, y) in cells for x in range(COLUMNS)):
            yield f"nothing in line {y}"


def panel_faults(panel):
    """Faults of one panel."""
    defaults, kind = panel["fieldConfig"]["defaults"], panel["type"]
    if not panel["title"] or len(panel.get("description", "")) < 25:
        yield "wants a title, and a description that says something"
    if not defaults.get("unit"):
        yield "no unit"
    if not defaults.get("noValue"):
        yield "no words for when there is nothing to show"
    if any(one["datasource"].get("uid") != "${datasource}" for one in [panel, *panel["targets"]]):
        yield "a data source that cannot be chosen"
    if not panel["targets"] or len({target["refId"] for target in panel["targets"]}) != len(panel["targets"]):
        yield "no queries, or two with one name"
    if (
        defaults["unit"] == "percentunit"
        and kind == "timeseries"
        and (defaults.get("min"), defaults.get("max")) != (0, 1)
    ):
        yield "an axis of per cents without ends"
    if kind == "timeseries" and panel["gridPos"]["h"] < 7:
        yield "too low: the legend hides the graph"
    if (
        kind == "stat"
        and panel["options"]["colorMode"] == "background"
        and not (
            defaults["mappings"]
            or len(defaults["thresholds"]["steps"]) > 1
            or panel["options"]["textMode"] == "name"
        )
    ):
        yield "painted without a meaning"
    for target in panel["targets"]:
        yield from (f"{target['refId']}: {fault}" for fault in query_faults(panel, target))


def query_faults(panel, target):
    """Faults of one query."""
    expr, instant = target["expr"], target["instant"]
    if not target["legendFormat"]:
        yield "no legend"
    for found in re.finditer(r"\b(?:bitacora|process)_\w+_(?:total|bucket|sum|count)\b(?=\{)", expr):
        if not COUNTED.search(expr[: found.start()]) and "errors_total" not in found[0]:
            yield f"{found[0]} is a counter: it wants rate or increase"
    for window in re.findall(r"\[([^\]]+)\]", expr):
        if window != "$__rate_interval" and not instant:
            # A graph may have a fixed window if its description says so.
            if window != "1h" or "hour" not in panel["description"]:
                yield f"window {window}"
        elif window == "$__rate_interval" and instant and panel["type"] != "stat":
            yield "an instant query has no interval of its own"
    if "histogram_quantile" in expr and not re.search(r"by \((?:[a-z_]+, )*le\)", expr):
        yield "a quantile without le"
    if "histogram_quantile" in expr and ">= 0" not in expr:
        yield "a quantile of nothing is NaN"
    if re.search(r"_(?:sum|count)\{", expr) and "> 0" not in expr:
        yield "a mean of nothing is NaN"
    for name, inner in ours.SELECTOR.findall(expr):
        if 'job="bitacora"' not in inner or 'cluster="$cluster"' not in inner:
            yield f"{name} without job and cluster"
    if re.search(r"(?<![\w:])(?:bitacora|process)_\w+(?![\w{:])", expr):
        yield "a metric without a selector"
    carries = any(f"{metric}_bucket" in expr for metric in WITH_EXEMPLARS)
    if target.get("exemplar") and (not carries or instant):
        yield "exemplars of a metric that has none"
    first = target is panel["targets"][0]
    if carries and first and panel["type"] in ("timeseries", "heatmap") and not target.get("exemplar"):
        yield "wants exemplars"


def copies(boards):
    """Panels that have the same queries under different titles."""
    seen = {}
    for board in boards:
        for panel in board["panels"]:
            if panel["type"] != "row":
                asks = panel["type"], frozenset(target["expr"] for target in panel["targets"])
                other = seen.setdefault(asks, (board["title"], panel["title"]))
                if other != (board["title"], panel["title"]):
                    yield f"{board['title']} / {panel['title']} asks what {' / '.join(other)} asks"


def first_screen(board):
    """Panels that must be visible without scrolling, but are not."""
    bottom = {panel["title"]: panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in board["panels"]}
    for title in AT_A_GLANCE:
        if bottom.get(title, FIRST_SCREEN + 1) > FIRST_SCREEN:
            yield f"{board['title']}: {title!r} is not on the first screen"


def provisioning():
    """Checks that the provisioning files agree with each other and with prometheus.yml."""
    scrape = yaml.safe_load((ours.ROOT / "prometheus.yml").read_text())["global"]["scrape_interval"]
    directory = ours.ROOT / "grafana/provisioning"
    sources = {}
    for path in sorted(directory.glob("*/*.yml")):
        text = path.read_text()
        bare = [
            line
            for line in text.splitlines()
            if re.search(r"(?<!\$)\$(?!\$)", line.replace("$$", "")) and "#" not in line
        ]
        yield from (
            f"{path.name}: a single $ is a variable of the environment: {line.strip()}" for line in bare
        )
        for one in yaml.safe_load(text).get("datasources", []):
            sources[one["uid"]] = one
    if (
        set(sources) < {"prometheus", "jaeger"}
        or sum(bool(one.get("isDefault")) for one in sources.values()) != 1
    ):
        yield "data sources: wants prometheus and jaeger, and one default"
        return
    if sources["prometheus"]["jsonData"]["timeInterval"] != scrape:
        yield "timeInterval is not the scrape interval"
    for one in sources["prometheus"]["jsonData"]["exemplarTraceIdDestinations"]:
        if one["name"] != "trace_id" or one["datasourceUid"] not in sources or not one.get("urlDisplayLabel"):
            yield "exemplars lead nowhere"


def named(table):
    """Checks that every metric named in runbooks, docs and provisioning files exists."""
    paths = [
        *ours.RUNBOOKS.glob("*.md"),
        ours.ROOT / "docs/observability.md",
        ours.ROOT / "README.md",
        ours.ROOT / "docs/api.md",
        ours.ROOT / "docs/configuration.md",
        *(ours.ROOT / "grafana/provisioning").glob("*/*.yml"),
    ]
    for path in paths:
        text = path.read_text() if path.exists() else ""
        text = re.sub(r"\b\w+_?\*", "", text)  # bitacora_wal_* is not one metric
        text = re.sub(r"\b\w+=(debug|trace)\b", "", text)  # a log filter names a crate
        for name in sorted(set(ours.NAME.findall(text))):
            # In prose, the name of a histogram stands for all of its series.
            if name not in table.kinds and table.base(name) is None:
                yield f"{path.relative_to(ours.ROOT)}: {name} is not in {table.path.name}"
        for name, matchers in ours.SELECTOR.findall(text):
            yield from (
                f"{path.relative_to(ours.ROOT)}: {fault}" for fault in table.faults(f"{name}{{{matchers}}}")
            )


def main():
    faults = []
    if subprocess.run([ours.ROOT / "grafana/generate.py", "--check"]).returncode:
        faults.append("grafana/dashboards is not what the generator makes")
    table = ours.Table()
    recorded = {rule["record"] for rule in ours.rules() if "record" in rule}
    boards = [json.loads(path.read_text()) for path in sorted(ours.DASHBOARDS.glob("*.json"))]
    panels = queries = 0
    everything = [rule["expr"] for rule in ours.rules()]
    for board in boards:
        faults += [f"{board['title']}: {fault}" for fault in [*schema_faults(board), *board_faults(board)]]
        exprs = [one["expr"] for one in board["annotations"]["list"] if "expr" in one]
        for panel in board["panels"]:
            if panel["type"] == "row":
                continue
            panels, queries = panels + 1, queries + len(panel["targets"])
            faults += [f"{board['title']} / {panel['title']}: {fault}" for fault in panel_faults(panel)]
            exprs += [target["expr"] for target in panel["targets"]]
        everything += exprs
        for expr in exprs:
            faults += [f"{board['title']}: {fault}" for fault in table.faults(expr)]
            faults += [
                f"{board['title']}: {one} is not recorded"
                for one in ours.RECORDED.findall(expr)
                if one not in recorded
            ]
    overview = [board for board in boards if board["uid"] == "bitacora-overview"]
    faults += [
        *copies(boards),
        *provisioning(),
        *named(table),
        *(fault for one in overview for fault in first_screen(one)),
    ]
    shown = {table.base(name) for expr in everything for name in ours.NAME.findall(expr)}
    unseen = sorted(set(table.kinds) - shown)
    print(
        f"{len(table.kinds) - len(unseen)} of {len(table.kinds)} metrics are on a board or in a rule"
        + (f"; not: {', '.join(unseen)}" if unseen else "")
    )
    return ours.report(f"{len(boards)} boards, {panels} panels, {queries} queries", faults)


if __name__ == "__main__":
    sys.exit(main())
