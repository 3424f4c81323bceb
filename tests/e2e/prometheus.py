"""Runs a real Prometheus, and shows what the dashboards make of its data."""

import json
import os
import pathlib
import shutil
import string
import subprocess
import tempfile
import urllib.error
import urllib.parse
import urllib.request

import yaml

import observability
from cluster import ROOT, Process, eventually, fetch, free_ports


class Prometheus(Process):
    """The Prometheus of the Compose stack, with these nodes as targets."""

    def __init__(self, environment, nodes, directory, interval_s=None):
        (port,) = free_ports(1)
        self.url = f"http://127.0.0.1:{port}"
        config = yaml.safe_load((ROOT / "prometheus.yml").read_text())
        if interval_s:
            for option in ("scrape_interval", "scrape_timeout", "evaluation_interval"):
                config["global"][option] = f"{interval_s}s"
        config["rule_files"] = [f"{observability.RULES}/*.yml"]
        del config["alerting"]
        job = next(one for one in config["scrape_configs"] if one["job_name"] == "bitacora")
        # All nodes have the same address here, so the instance name cannot come from it.
        job["static_configs"] = [
            {
                "targets": [f"127.0.0.1:{node.port}"],
                "labels": {"cluster": "bitacora", "instance": node.name},
            }
            for node in nodes
        ]
        del job["relabel_configs"]
        config["scrape_configs"] = [job]
        pathlib.Path(f"{directory}/prometheus.yml").write_text(yaml.safe_dump(config))
        service = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"][
            "prometheus"
        ]
        command = [
            shutil.which("prometheus", path=environment["PATH"]),
            f"--config.file={directory}/prometheus.yml",
            f"--storage.tsdb.path={directory}/tsdb",
            f"--web.listen-address=127.0.0.1:{port}",
            *(flag for flag in service["command"] if flag.startswith(("--query", "--enable"))),
        ]
        super().__init__(command, directory / "prometheus.log")

    def start(self):
        """Starts Prometheus, and waits until it accepts queries."""
        super().start()
        eventually("Prometheus is ready", lambda: fetch(f"{self.url}/-/ready")[0] == 200)

    def api(self, path, **query):
        """Returns the data of an API response. Raises an exception for an error."""
        body = urllib.parse.urlencode(query, doseq=True).encode()
        url = f"{self.url}/api/v1/{path}"
        request = (
            urllib.request.Request(f"{url}?{body.decode()}")
            if path.startswith(("label/", "alerts"))
            else urllib.request.Request(url, data=body)
        )
        try:
            with urllib.request.urlopen(request, timeout=20) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            raise ValueError(json.load(error).get("error")) from None

    def value(self, query):
        """The value of an instant query, or None."""
        try:
            result = self.api("query", query=query)["result"]
        except (OSError, ValueError):
            return None
        return float(result[0]["value"][1]) if result else None


def dashboard_panel(dashboard, title):
    """The JSON of a panel."""
    panels = observability.dashboards()[dashboard]["panels"]
    (found,) = (panel for panel in panels if panel["title"] == title)
    return found


def overview_panel(title):
    return dashboard_panel("overview", title)


def with_default_variables(expr):
    """A query as Grafana sends it in the Compose stack."""
    variables = {"cluster": "bitacora", "instance": ".+", "__rate_interval": "20s"}
    return string.Template(expr).substitute(variables)


def draw_dashboards(url, directory, first_screen_name=None):
    """Draws all dashboards, or only the first screen of the overview as overview-NAME.png."""
    command = [ROOT / "grafana/preview/shoot", url, directory]
    if not first_screen_name:
        subprocess.check_call(command)
        return
    subprocess.check_call(command, env=os.environ | {"FIRST_SCREEN": "overview"})
    (directory / "overview.png").rename(directory / f"overview-{first_screen_name}.png")


def draw_timelines(url, directory, name):
    """Draws the top row of the overview and the timelines of all dashboards as timelines-NAME.png."""
    dashboards = observability.dashboards()
    tiles = [panel for panel in dashboards["overview"]["panels"] if panel["gridPos"]["y"] == 0]
    panels = [panel for dashboard in dashboards.values() for panel in dashboard["panels"]]
    timelines = [panel for panel in panels if panel["type"] == "state-timeline"]
    top, height = tiles[0]["gridPos"]["h"], 6
    for n, panel in enumerate(timelines):
        panel["id"] = len(panels) + n
        panel["gridPos"] = {"x": 0, "y": top + n * height, "w": 24, "h": height}
    page = dashboards["overview"] | {
        "title": "The timelines of the three dashboards",
        "panels": tiles + timelines,
    }
    with tempfile.TemporaryDirectory() as source:
        pathlib.Path(source, f"timelines-{name}.json").write_text(json.dumps(page))
        command = [ROOT / "grafana/preview/shoot", url, directory]
        subprocess.check_call(command, env=os.environ | {"DASHBOARDS": source})
