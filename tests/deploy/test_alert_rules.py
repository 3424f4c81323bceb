#!/usr/bin/env python3
"""Checks the Prometheus and Alertmanager files: configuration, rules, rule tests and runbooks.

usage: .ci/rules

Runs promtool and amtool. Also checks that:
- every alert has a runbook, and every runbook has an alert;
- every alert has a test in which it fires, and a test with all its series in which it does not;
- the annotations of an alert name only labels that the alert has;
- thresholds for histograms are bucket bounds;
- the two configurations of Prometheus differ only in how it reaches the nodes;
- every metric, label and label value exists, and every recorded series is used.
"""

import pathlib
import re
import subprocess
import sys
import tempfile

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import observability as ours  # noqa: E402

ours.need("yaml")
import yaml  # noqa: E402

TESTS = ours.ROOT / "deploy/prometheus/tests"
SECTIONS = ["Meaning", "Impact", "Diagnosis", "Mitigation"]
SEVERITIES = {"critical", "warning", "info"}
OPEN, SECURE = ours.ROOT / "prometheus.yml", ours.ROOT / "deploy/prometheus/secure.yml"


def run(environment, *command, cwd=None):
    print(f"$ {' '.join(str(word) for word in command)}", flush=True)
    return subprocess.run(command, env=environment, cwd=cwd).returncode == 0


def by_the_tools(environment):
    """Faults that promtool and amtool find."""
    ok = True
    with tempfile.TemporaryDirectory(prefix="bitacora-rules-") as place:
        (pathlib.Path(place) / "prometheus.token").touch()
        for config in (OPEN, SECURE):
            # The configurations name paths inside the Prometheus container.
            text = config.read_text().replace("/etc/prometheus/rules", str(ours.RULES))
            path = pathlib.Path(place) / config.name
            path.write_text(text.replace("/run/secrets", place))
            ok &= run(environment, "promtool", "check", "config", "--lint=all", "--lint-fatal", path)
    files = sorted(ours.RULES.glob("*.yml"))
    ok &= run(environment, "promtool", "check", "rules", "--lint=all", "--lint-fatal", *files)
    ok &= run(environment, "amtool", "check-config", ours.ROOT / "deploy/prometheus/alertmanager.yml")
    ok &= run(
        environment,
        "promtool",
        "test",
        "rules",
        *[path.name for path in sorted(TESTS.glob("*.yml"))],
        cwd=TESTS,
    )
    return [] if ok else ["promtool or amtool: see above"]


def twins():
    """Checks that the configuration for secure nodes says the same as the other one."""
    plain, secure = (yaml.safe_load(path.read_text()) for path in (OPEN, SECURE))
    (job,) = (one for one in secure["scrape_configs"] if one["job_name"] == "bitacora")
    if None in [job.pop(name, None) for name in ("scheme", "tls_config", "authorization")]:
        yield f"{SECURE.name}: the job bitacora has no scheme, tls_config or authorization"
    if plain != secure:
        yield f"{SECURE.name} and {OPEN.name} differ in more than that"


def pages(alerts):
    """Checks that every alert has a complete runbook, and every runbook has an alert."""
    names = {alert["alert"] for alert in alerts}
    there = {path.stem for path in ours.RUNBOOKS.glob("*.md")} - {"README"}
    yield from (f"{name}: no page docs/runbooks/{name}.md" for name in sorted(names - there))
    yield from (f"docs/runbooks/{name}.md: no such alert" for name in sorted(there - names))
    index = ours.RUNBOOKS / "README.md"
    text = index.read_text() if index.exists() else ""
    yield from (
        f"{name} is not in docs/runbooks/README.md" for name in sorted(names) if f"({name}.md)" not in text
    )
    for name in sorted(names & there):
        lines = (ours.RUNBOOKS / f"{name}.md").read_text().splitlines()
        found = [line[3:] for line in lines if line.startswith("## ")]
        if lines[0] != f"# {name}" or found != SECTIONS:
            yield f"docs/runbooks/{name}.md: wants the heading {name} and the sections {', '.join(SECTIONS)}"


def words(alerts):
    """Checks severity, summary, description and the URL of the runbook."""
    for alert in alerts:
        name, notes = alert["alert"], alert.get("annotations", {})
        if not re.fullmatch(r"Bitacora[A-Z]\w+", name):
            yield f"{name}: a name begins with Bitacora"
        if alert["labels"].get("severity") not in SEVERITIES or "for" not in alert:
            yield f"{name}: wants a severity of {sorted(SEVERITIES)}, and for"
        if set(notes) != {"summary", "description", "runbook_url"}:
            yield f"{name}: wants summary, description and runbook_url"
        if notes.get("runbook_url") != f"{ours.RUNBOOK_URL}{name}.md":
            yield f"{name}: runbook_url is not its page"
        if "First " not in notes.get("description", ""):
            yield f"{name}: the description does not say what to do first"


def thresholds(alerts, recorded, table):
    """Checks that thresholds are bucket bounds: quantiles between two bounds are estimates."""
    for alert in alerts:
        for part in re.split(r"\band\b(?!\s+on)|\bor\b|\bunless\b", alert["expr"]):
            whole = ours.resolve(part, recorded)
            metric = re.search(r"histogram_quantile.*?(\w+)_bucket", whole, re.S)
            limit = re.search(r"[<>]=?\s*([\d.]+)", part)
            if metric and limit and table.kinds.get(metric[1]):
                if float(limit[1]) not in table.bounds[table.kinds[metric[1]][1]]:
                    yield f"{alert['alert']}: {limit[1]} is no bound of {metric[1]}"


def tested(alerts, recorded):
    """Checks that each alert has both kinds of test, and that its annotations name its labels."""
    fires, silent = {}, set()
    tests = [test for path in TESTS.glob("*.yml") for test in yaml.safe_load(path.read_text())["tests"]]
    for test in tests:
        series = set(
            re.findall(
                r"(?<![\w:])([a-z_]+)\{", " ".join(one["series"] for one in test.get("input_series", []))
            )
        )
        for case in test.get("promql_expr_test", []):
            if "ALERTS" not in case["expr"]:
                continue
            firing = set()
            for sample in case.get("exp_samples") or []:
                labels = dict(re.findall(r'(\w+)="([^"]*)"', sample["labels"]))
                key = labels["alertname"], labels["severity"]
                firing.add(key)
                fires.setdefault(key, set()).update(labels)
            if 'ALERTS{alertstate="firing"}' in case["expr"]:
                for alert in alerts:
                    key = alert["alert"], alert["labels"]["severity"]
                    wants = set(
                        re.findall(
                            r"(?<![\w:])(?:bitacora|process)_\w+|\bup\b",
                            ours.resolve(alert["expr"], recorded),
                        )
                    )
                    if key not in firing and wants <= series:
                        silent.add(key)
    for alert in alerts:
        key = alert["alert"], alert["labels"]["severity"]
        if key not in fires:
            yield f"{key}: no test fires it"
        if key not in silent:
            yield f"{key}: no test has all its series and keeps it silent"
        named = set(re.findall(r"\$labels\.(\w+)", " ".join(alert["annotations"].values())))
        # Tests may omit cluster and job, because every series has them.
        if unknown := named - fires.get(key, set()) - {"cluster", "job"}:
            yield f"{key}: its words name {', '.join(sorted(unknown))}, which it has not"


def used(recorded):
    """Recorded series that no dashboard or rule uses."""
    boards = " ".join(path.read_text() for path in ours.DASHBOARDS.glob("*.json"))
    everything = boards + " ".join(rule["expr"] for rule in ours.rules())
    return (f"{name} is recorded for nobody" for name in recorded if everything.count(name) == 0)


def main():
    rules = ours.rules()
    alerts = [rule for rule in rules if "alert" in rule]
    recorded = {rule["record"]: rule["expr"] for rule in rules if "record" in rule}
    table = ours.Table()
    faults = by_the_tools(ours.tools())
    faults += [
        *twins(),
        *pages(alerts),
        *words(alerts),
        *thresholds(alerts, recorded, table),
        *tested(alerts, recorded),
        *used(recorded),
    ]
    for rule in rules:
        name = rule.get("alert") or rule["record"]
        faults += [f"{name}: {fault}" for fault in table.faults(rule["expr"])]
        faults += [
            f"{name}: {one} is not recorded"
            for one in ours.RECORDED.findall(rule["expr"])
            if one not in recorded
        ]
        faults += [
            f"{name}: a selector without job: {one}"
            for one, inner in ours.SELECTOR.findall(rule["expr"])
            if 'job="bitacora"' not in inner
        ]
        faults += [
            f"{name}: {one} without a selector"
            for one in re.findall(r"(?<![\w:])bitacora_\w+(?![\w{:])", rule["expr"])
        ]
    return ours.report(f"{len(alerts)} alerts, {len(recorded)} recorded series", faults)


if __name__ == "__main__":
    sys.exit(main())
