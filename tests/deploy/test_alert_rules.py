"""Checks the Prometheus and Alertmanager files: configuration, rules, rule tests and runbooks."""

import re
import subprocess

import pytest
import yaml

import observability
from cluster import ROOT

TESTS = ROOT / "deploy/prometheus/tests"
SECTIONS = ["Meaning", "Impact", "Diagnosis", "Mitigation"]
SEVERITIES = {"critical", "warning", "info"}
OPEN, SECURE = ROOT / "prometheus.yml", ROOT / "deploy/prometheus/secure.yml"
RULES = observability.rules()
ALERTS = [rule for rule in RULES if "alert" in rule]
RECORDED = {rule["record"]: rule["expr"] for rule in RULES if "record" in rule}
METRICS = observability.Metrics()

each_alert = pytest.mark.parametrize("alert", ALERTS, ids=lambda alert: alert["alert"])
each_rule = pytest.mark.parametrize(
    "rule", RULES, ids=lambda rule: rule.get("alert") or rule["record"]
)


@pytest.mark.parametrize("config", [OPEN, SECURE], ids=lambda path: path.name)
def test_promtool_accepts_config(tools_env, tmp_path, config):
    (tmp_path / "prometheus.token").touch()
    # The configurations name paths inside the Prometheus container.
    text = config.read_text().replace("/etc/prometheus/rules", str(observability.RULES))
    path = tmp_path / config.name
    path.write_text(text.replace("/run/secrets", str(tmp_path)))
    subprocess.check_call(
        ["promtool", "check", "config", "--lint=all", "--lint-fatal", path], env=tools_env
    )


def test_promtool_accepts_rules(tools_env):
    files = sorted(observability.RULES.glob("*.yml"))
    subprocess.check_call(
        ["promtool", "check", "rules", "--lint=all", "--lint-fatal", *files], env=tools_env
    )


def test_amtool_accepts_config(tools_env):
    subprocess.check_call(
        ["amtool", "check-config", ROOT / "deploy/prometheus/alertmanager.yml"], env=tools_env
    )


@pytest.mark.parametrize("name", sorted(path.name for path in TESTS.glob("*.yml")))
def test_rule_unit_tests_pass(tools_env, name):
    subprocess.check_call(["promtool", "test", "rules", name], env=tools_env, cwd=TESTS)


def test_secure_config_differs_only_in_how_it_reaches_the_nodes():
    plain, secure = (yaml.safe_load(path.read_text()) for path in (OPEN, SECURE))
    (job,) = (job for job in secure["scrape_configs"] if job["job_name"] == "bitacora")
    for field in ("scheme", "tls_config", "authorization"):
        assert job.pop(field) is not None
    assert plain == secure


def test_runbooks_match_alerts():
    runbooks = {path.stem for path in observability.RUNBOOKS.glob("*.md")} - {"README"}
    assert runbooks == {alert["alert"] for alert in ALERTS}


@each_alert
def test_runbook_is_listed_and_complete(alert):
    name = alert["alert"]
    assert f"({name}.md)" in (observability.RUNBOOKS / "README.md").read_text()
    lines = (observability.RUNBOOKS / f"{name}.md").read_text().splitlines()
    assert lines[0] == f"# {name}"
    assert [line[3:] for line in lines if line.startswith("## ")] == SECTIONS
    platforms = [any(f"# {it}" in line for line in lines) for it in ("systemd", "Kubernetes")]
    assert all(platforms) or not any("docker" in line for line in lines)


@each_alert
def test_alert_has_severity_and_annotations(alert):
    name, annotations = alert["alert"], alert["annotations"]
    assert re.fullmatch(r"Bitacora[A-Z]\w+", name)
    assert alert["labels"]["severity"] in SEVERITIES
    assert "for" in alert
    assert set(annotations) == {"summary", "description", "runbook"}
    assert annotations["runbook"] == f"docs/runbooks/{name}.md"
    assert "First " in annotations["description"], "the description must give the first action"


@each_alert
def test_thresholds_are_bucket_bounds(alert):
    """Quantiles between two bounds are estimates."""
    for part in re.split(r"\band\b(?!\s+on)|\bor\b|\bunless\b", alert["expr"]):
        resolved = observability.resolve(part, RECORDED)
        metric = re.search(r"histogram_quantile.*?(\w+)_bucket", resolved, re.S)
        limit = re.search(r"[<>]=?\s*([\d.]+)", part)
        if metric and limit and METRICS.kinds.get(metric[1]):
            assert float(limit[1]) in METRICS.bounds[METRICS.kinds[metric[1]][1]]


@pytest.fixture(scope="module")
def coverage():
    """The alerts that fire in a unit test, with their labels, and those that stay silent in one."""
    fires, silent = {}, set()
    tests = [
        test for path in TESTS.glob("*.yml") for test in yaml.safe_load(path.read_text())["tests"]
    ]
    for test in tests:
        series = set(
            re.findall(
                r"(?<![\w:])([a-z_]+)\{",
                " ".join(one["series"] for one in test.get("input_series", [])),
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
                for alert in ALERTS:
                    key = alert["alert"], alert["labels"]["severity"]
                    required = set(
                        re.findall(
                            r"(?<![\w:])(?:bitacora|process)_\w+|\bup\b",
                            observability.resolve(alert["expr"], RECORDED),
                        )
                    )
                    if key not in firing and required <= series:
                        silent.add(key)
    return fires, silent


@each_alert
def test_alert_is_tested_firing_and_silent(coverage, alert):
    fires, silent = coverage
    key = alert["alert"], alert["labels"]["severity"]
    assert key in fires, "no test fires it"
    assert key in silent, "no test has all its series and keeps it silent"


@each_alert
def test_annotations_use_only_labels_of_the_alert(coverage, alert):
    fires, _ = coverage
    used = set(re.findall(r"\$labels\.(\w+)", " ".join(alert["annotations"].values())))
    # Tests may omit cluster and job, because every series has them.
    assert used <= fires[alert["alert"], alert["labels"]["severity"]] | {"cluster", "job"}


def test_every_recorded_series_is_used():
    users = [path.read_text() for path in observability.DASHBOARDS.glob("*.json")]
    users += [rule["expr"] for rule in RULES]
    assert [name for name in RECORDED if not any(name in text for text in users)] == []


@each_rule
def test_rule_reads_only_existing_series(rule):
    assert list(METRICS.errors(rule["expr"])) == []
    assert set(observability.RECORDED.findall(rule["expr"])) <= set(RECORDED)


@each_rule
def test_rule_selects_the_job(rule):
    for name, matchers in observability.SELECTOR.findall(rule["expr"]):
        assert 'job="bitacora"' in matchers, name
    assert re.findall(r"(?<![\w:])bitacora_\w+(?![\w{:])", rule["expr"]) == [], "no selector"
