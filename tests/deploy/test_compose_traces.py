"""Checks that Jaeger keeps the traces to which the dashboards link, within its memory limit."""

import json
import re

import yaml

from cluster import ROOT

SERVICES = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
JAEGER = SERVICES["jaeger"]
TRACES_MAX = int(re.search(r"\.max_traces=(\d+)", " ".join(JAEGER["command"]))[1])

# For the user's own requests, and for the time between the refresh of a graph and a click.
HEADROOM = 1.2
# Under the service `load`, a write has up to 18 spans, and a read fewer. test_compose.py checks it.
SPANS_PER_TRACE = 20
# A span takes about 170 bytes in OTLP. Jaeger keeps it decoded, with a copy of its sender's
# attributes for each trace. This size and the next one are estimates.
SPAN_KIB = 1
JAEGER_WITHOUT_TRACES_MIB = 100


def default_range_s(path):
    time = json.loads(path.read_text())["time"]
    assert time["to"] == "now"
    number, unit = re.fullmatch(r"now-(\d+)([smh])", time["from"]).groups()
    return int(number) * {"s": 1, "m": 60, "h": 3600}[unit]


def test_the_traces_of_the_load_cover_the_range_of_every_dashboard():
    requests_per_s = int(re.search(r"\$\{LOAD_RATE:-(\d+)\}", SERVICES["load"]["command"])[1])
    range_s = max(map(default_range_s, ROOT.glob("grafana/dashboards/*.json")))
    assert requests_per_s * range_s * HEADROOM <= TRACES_MAX


def test_the_traces_fit_into_the_memory_of_jaeger():
    traces_mib = TRACES_MAX * SPANS_PER_TRACE * SPAN_KIB / 1024
    go_limit_mib = int(JAEGER["environment"]["GOMEMLIMIT"].removesuffix("MiB"))
    container_mib = int(JAEGER["mem_limit"].removesuffix("m"))
    assert traces_mib + JAEGER_WITHOUT_TRACES_MIB <= go_limit_mib
    # Go's limit is soft, and does not count the binary.
    assert go_limit_mib <= 0.8 * container_mib


def test_the_reference_states_the_number_of_traces():
    assert f"keeps the last {TRACES_MAX:,}." in (ROOT / "docs/deploy.md").read_text()
