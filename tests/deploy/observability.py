"""Shared by the checks of alert rules and dashboards: metrics, rules and expressions."""

import json
import os
import pathlib
import re

import yaml

from cluster import ROOT

RULES = ROOT / "deploy/prometheus/rules"
RUNBOOKS = ROOT / "docs/runbooks"
DASHBOARDS = ROOT / "grafana/dashboards"
# Labels that the scrape adds to every series.
SCRAPE_LABELS = {"job", "instance", "cluster"}
NAME = re.compile(r"(?<![A-Za-z0-9_:])(?:bitacora|process)_[a-z0-9_]+(?![A-Za-z0-9_:(])")
SELECTOR = re.compile(r"(?<![A-Za-z0-9_:])((?:bitacora|process)_[a-z0-9_]+)\s*\{([^{}]*)\}")
MATCHER = re.compile(r'([a-z_]+)\s*(=~|!~|!=|=)\s*"([^"]*)"')
RECORDED = re.compile(r"(?<![A-Za-z0-9_:])[a-z_]+:bitacora_[a-z0-9_]+:[a-z0-9_]+")


class Metrics:
    """The metrics that docs/reference/metrics.md lists."""

    def __init__(self, path=None):
        self.path = pathlib.Path(
            path or os.environ.get("BITACORA_METRICS_MD", ROOT / "docs/reference/metrics.md")
        )
        self.kinds, self.labels, self.values, self.bounds = {}, {}, {}, {}
        for line in self.path.read_text().splitlines():
            cells = [cell.strip() for cell in line.strip().strip("|").split("|")]
            if row := re.fullmatch(r"`((?:bitacora|process)_\w+)`", cells[0]):
                kind = re.match(r"counter|gauge|histogram(?: \((\w+)\))?", cells[1])
                self.kinds[row[1]] = (kind[0].split()[0], kind[1])
                self.labels[row[1]] = set(re.findall(r"`(\w+)`", cells[2]))
            elif bounds := re.fullmatch(r"- (\w+): ([\d., ]+)", line):
                self.bounds[bounds[1]] = [float(one) for one in bounds[2].split(",")]
            elif values := re.fullmatch(r"- `(\w+)` `(\w+)`: (.+)", line):
                self.values[values[1], values[2]] = set(re.findall(r"`([^`]+)`", values[3]))
        assert self.kinds, f"{self.path} has no table of metrics"

    def base(self, name):
        """The metric that a series belongs to, or None."""
        if name in self.kinds:
            return name if self.kinds[name][0] != "histogram" else None
        base = re.sub(r"_(bucket|sum|count)$", "", name)
        return base if base != name and self.kinds.get(base, ("",))[0] == "histogram" else None

    def errors(self, expr):
        """Metrics, labels and label values in an expression that the table does not contain."""
        for name in sorted(set(NAME.findall(expr))):
            if self.base(name) is None:
                hint = " by itself: it is a histogram" if name in self.kinds else ""
                yield f"{name} is not in {self.path.name}{hint}"
        for name, matchers in SELECTOR.findall(expr):
            base = self.base(name)
            for label, operator, value in MATCHER.findall(matchers) if base else ():
                known = (
                    self.labels[base]
                    | SCRAPE_LABELS
                    | ({"le"} if name.endswith("_bucket") else set())
                )
                if label not in known:
                    yield f"{base} has no label {label}"
                allowed = self.values.get((base, label))
                if allowed and "$" not in value:
                    for one in value.split("|") if "~" in operator else [value]:
                        if re.fullmatch(r"\w+", one) and one not in allowed:
                            yield f"{base} has no {label}={one}"


def rules():
    """All rules in order, as dicts with `alert` or `record`."""
    return [
        rule
        for path in sorted(RULES.glob("*.yml"), reverse=True)
        for group in yaml.safe_load(path.read_text())["groups"]
        for rule in group["rules"]
    ]


def resolve(expr, recorded):
    """Replaces the names of recorded series in an expression by their own expressions."""
    while found := [name for name in RECORDED.findall(expr) if name in recorded]:
        expr = re.sub(
            rf"(?<![\w:]){re.escape(found[0])}(?![\w:])", lambda _: f"({recorded[found[0]]})", expr
        )
    return expr


def dashboards():
    """All dashboards, by the stem of their file."""
    return {path.stem: json.loads(path.read_text()) for path in sorted(DASHBOARDS.glob("*.json"))}
