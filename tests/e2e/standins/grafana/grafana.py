#!/usr/bin/env python3
"""A stand-in for Grafana: reads the same provisioning files and rejects what Grafana rejects.

Supported:
- provisioned data sources and dashboards, with Grafana's rules for variables ($NAME, ${NAME},
  $__env{NAME}, $__file{path}, and $$ for a dollar sign);
- errors for two default data sources, duplicate uids, duplicate titles in a folder, and references
  to data sources that do not exist;
- instant queries of Prometheus;
- the home dashboard, behind a redirect as in Grafana 13.2;
- anonymous access, and the first administrator with the default password.
Not supported: web pages, panels, alerts, other users, and everything that Grafana computes itself.
"""

import base64
import glob
import http.server
import json
import os
import re
import signal
import sys
import urllib.parse
import urllib.request

import yaml

PROVISIONING = os.environ.get("GF_PATHS_PROVISIONING", "/etc/grafana/provisioning")
HOME = os.environ.get("GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH", "")
# Grafana serves the file HOME under this name, whatever its uid.
HOME_NAME = "default-home-dashboard"
DASHBOARDS_API = "/apis/dashboard.grafana.app/v1/namespaces/default/dashboards"
QUERY_SECONDS_MAX = 30
VARIABLE = re.compile(r"\$\$|\$__(env|file)\{([^}]*)\}|\$\{(\w+)\}|\$(\w+)")
# Data sources that every Grafana has.
BUILT_IN = {"grafana", "-- Grafana --", "-- Mixed --", "-- Dashboard --"}


class Refused(Exception):
    """Grafana would not start with these files."""


def check(holds, why):
    if not holds:
        raise Refused(why)


def expand(value):
    if isinstance(value, dict):
        return {key: expand(item) for key, item in value.items()}
    if isinstance(value, list):
        return [expand(item) for item in value]
    if not isinstance(value, str):
        return value

    def one(match):
        if match[0] == "$$":
            return "$"
        if match[1] == "file":
            with open(match[2], encoding="utf-8") as file:
                return file.read().strip()
        return os.environ.get(match[2] or match[3] or match[4], "")

    return VARIABLE.sub(one, value)


def configurations(kind):
    for path in sorted(glob.glob(f"{PROVISIONING}/{kind}/*.y*ml")):
        with open(path, encoding="utf-8") as file:
            content = yaml.safe_load(file)
        check(
            isinstance(content, dict) and content.get("apiVersion") == 1,
            f"{path}: apiVersion is not 1",
        )
        yield path, content


def read_data_sources():
    sources = {}
    for path, content in configurations("datasources"):
        for source in expand(content).get("datasources") or []:
            for key in ("name", "type", "uid", "url", "access"):
                check(source.get(key), f"{path}: a data source without {key}: {source}")
            check(source["uid"] not in sources, f"{path}: uid {source['uid']} twice")
            names = {other["name"] for other in sources.values()}
            check(source["name"] not in names, f"{path}: name {source['name']} twice")
            sources[source["uid"]] = source
    check(sources, f"no data source in {PROVISIONING}/datasources")
    defaults = [uid for uid, source in sources.items() if source.get("isDefault")]
    check(len(defaults) <= 1, f"only one data source can be the default: {defaults}")
    for source in sources.values():
        for uid in uids_of_data_sources(source.get("jsonData") or {}):
            check(uid in sources, f"data source {source['uid']} names {uid}, which is not there")
    return sources


def uids_of_data_sources(value):
    if isinstance(value, list):
        for item in value:
            yield from uids_of_data_sources(item)
    elif isinstance(value, dict):
        for key, item in value.items():
            if key == "datasourceUid" and isinstance(item, str):
                yield item
            else:
                yield from uids_of_data_sources(item)


def read_dashboards(sources):
    dashboards, titles = {}, set()
    for path, content in configurations("dashboards"):
        for provider in content.get("providers") or []:
            directory = expand(provider["options"]["path"])
            check(os.path.isdir(directory), f"{path}: {directory} is not a directory")
            folder = provider.get("folder", "")
            for file in sorted(glob.glob(f"{directory}/**/*.json", recursive=True)):
                dashboard = read_dashboard(file, sources)
                check(dashboard["uid"] not in dashboards, f"{file}: uid {dashboard['uid']} twice")
                check(
                    (folder, dashboard["title"]) not in titles,
                    f"{file}: title {dashboard['title']} twice",
                )
                titles.add((folder, dashboard["title"]))
                dashboards[dashboard["uid"]] = {
                    "dashboard": dashboard,
                    "folder": folder,
                    "file": file,
                }
    check(dashboards, "no dashboard is provisioned")
    return dashboards


def read_dashboard(file, sources):
    with open(file, encoding="utf-8") as text:
        dashboard = json.load(text)
    check(dashboard.get("title"), f"{file}: no title")
    check(dashboard.get("uid"), f"{file}: no uid: its address would change with every start")
    check(
        re.fullmatch(r"[A-Za-z0-9_-]{1,40}", dashboard["uid"]),
        f"{file}: {dashboard['uid']!r} cannot be a uid",
    )
    check(
        "__inputs" not in dashboard, f"{file}: exported for sharing: its inputs are never requested"
    )
    variables = {item["name"] for item in (dashboard.get("templating") or {}).get("list", [])}
    for uid in references(dashboard):
        variable = re.fullmatch(r"\$\{?(\w+)\}?", uid)
        known = variable[1] in variables if variable else uid in sources or uid in BUILT_IN
        check(known, f"{file}: data source {uid} is not there")
    return dashboard


def references(value):
    """The uids in every `datasource` of a dashboard."""
    if isinstance(value, list):
        for item in value:
            yield from references(item)
    elif isinstance(value, dict):
        source = value.get("datasource")
        if isinstance(source, dict) and isinstance(source.get("uid"), str):
            yield source["uid"]
        for item in value.values():
            yield from references(item)


def is_set(variable, default="false"):
    return os.environ.get(variable, default) == "true"


def is_administrator(user, password):
    exists = not is_set("GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION")
    return exists and (user, password) == ("admin", "admin")


class Grafana(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    sources, dashboards, home = {}, {}, None

    def log_message(self, *_):
        pass

    def respond(self, status, body, kind="application/json"):
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        self.route(body)

    def do_GET(self):
        self.route(None)

    def route(self, body):
        url = urllib.parse.urlparse(self.path)
        if url.path == "/api/health":
            return self.respond(200, {"database": "ok", "version": "stand-in"})
        if url.path == "/login" and body is not None:
            return self.log_in(json.loads(body))
        role = self.role()
        if role is None:
            return self.respond(401, {"message": "unauthorized"})
        if url.path == "/api/admin/settings":
            if role == "server administrator":
                return self.respond(200, {})
            return self.respond(403, {"message": "this needs the permission settings:read"})
        if url.path == "/api/ds/query" and body is not None:
            return self.query(json.loads(body)["queries"])
        if body is not None:
            return self.respond(403, {"message": "this stand-in changes nothing"})
        if url.path == "/":
            text = "A stand-in for Grafana: it reads and checks what is provisioned, and draws nothing.\n\n"
            text += "".join(f"{item['dashboard']['title']}\n" for item in self.dashboards.values())
            return self.respond(200, text.encode(), "text/plain; charset=utf-8")
        if url.path == "/api/search":
            return self.respond(
                200,
                [
                    {
                        "uid": uid,
                        "title": item["dashboard"]["title"],
                        "type": "dash-db",
                        "folderTitle": item["folder"],
                        "url": f"/d/{uid}",
                        "tags": item["dashboard"].get("tags", []),
                    }
                    for uid, item in self.dashboards.items()
                ],
            )
        if url.path == "/api/dashboards/home" and self.home:
            slug = re.sub(r"\W+", "-", self.home["title"].lower())
            return self.respond(200, {"redirectUri": f"/d/{HOME_NAME}/{slug}"})
        if url.path == f"{DASHBOARDS_API}/{HOME_NAME}" and self.home:
            return self.respond(200, {"metadata": {"name": HOME_NAME}, "spec": self.home})
        return self.respond(404, {"message": "not in this stand-in"})

    def role(self):
        """Without basic authentication, Grafana ignores a password: the request is anonymous."""
        scheme, _, encoded = self.headers.get("Authorization", "").partition(" ")
        if scheme == "Basic" and is_set("GF_AUTH_BASIC_ENABLED", "true"):
            user, _, password = base64.b64decode(encoded).decode().partition(":")
            return "server administrator" if is_administrator(user, password) else None
        return "anonymous" if is_set("GF_AUTH_ANONYMOUS_ENABLED") else None

    def log_in(self, form):
        if is_set("GF_AUTH_DISABLE_LOGIN_FORM"):
            return self.respond(400, {"messageId": "auth.client.notConfigured"})
        if is_administrator(form["user"], form["password"]):
            return self.respond(200, {"message": "logged in"})
        return self.respond(401, {"message": "invalid username or password"})

    def query(self, queries):
        """Responds with one frame for each series: a column of times, and one of values."""
        results = {}
        for query in queries:
            source = self.sources.get(query["datasource"]["uid"])
            if not source or source["type"] != "prometheus" or not query.get("instant"):
                return self.respond(404, {"message": "not an instant query of a Prometheus"})
            form = urllib.parse.urlencode({"query": query["expr"]}).encode()
            address = f"{source['url']}/api/v1/query"
            try:
                with urllib.request.urlopen(address, form, QUERY_SECONDS_MAX) as response:
                    samples = [series["value"] for series in json.load(response)["data"]["result"]]
            except OSError as error:
                return self.respond(400, {"results": {query["refId"]: {"error": str(error)}}})
            columns = [[[int(time * 1000)], [float(value)]] for time, value in samples]
            # An empty result is one frame without columns.
            frames = [{"data": {"values": values}} for values in columns or [[]]]
            results[query["refId"]] = {"frames": frames}
        return self.respond(200, {"results": results})


def main():
    # Process 1 ignores SIGTERM unless it has a handler.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    try:
        Grafana.sources = read_data_sources()
        Grafana.dashboards = read_dashboards(Grafana.sources)
        if HOME:
            check(os.path.isfile(HOME), f"the home dashboard {HOME} is not there")
            with open(HOME, encoding="utf-8") as file:
                Grafana.home = json.load(file)
    except (Refused, KeyError, ValueError, OSError, yaml.YAMLError) as error:
        sys.exit(f"stand-in for grafana: {type(error).__name__}: {error}")
    print(
        f"stand-in for grafana: data sources {sorted(Grafana.sources)}, "
        f"dashboards {sorted(Grafana.dashboards)}",
        flush=True,
    )
    http.server.ThreadingHTTPServer(("0.0.0.0", 3000), Grafana).serve_forever()


if __name__ == "__main__":
    main()
