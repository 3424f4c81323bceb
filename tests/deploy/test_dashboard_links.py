"""Expands each link of the dashboards as Grafana does, and checks where it leads.

The rules are those of Grafana's documentation, on the pages "Variable syntax" and "Configure data
links". Panel links and data links get no variables and no time range unless their URL has them.
"""

import re
import urllib.parse

import pytest

import observability

DASHBOARDS = {dashboard["uid"]: dashboard for dashboard in observability.dashboards().values()}
# What the user has selected. A value may have characters that a URL must escape.
VARIABLES = {"datasource": "prometheus", "cluster": "a&b c", "instance": "node1"}
TIME_RANGE = {"from": "now-5m", "to": "now"}
CLICKED_CELL = "node2"
REFERENCE = re.compile(r"\$\{([\w.]+)(?::(\w+))?\}|\$(\w+)")


def query_parameters(*names):
    return urllib.parse.urlencode({f"var-{name}": VARIABLES[name] for name in names})


def expand(reference):
    name, format_name = reference[1] or reference[3], reference[2]
    built_in = {
        "__url_time_range": urllib.parse.urlencode(TIME_RANGE),
        "__all_variables": query_parameters(*VARIABLES),
        "__value.raw": CLICKED_CELL,
    }
    if format_name is None:
        return (built_in | VARIABLES)[name]
    assert format_name == "queryparam", "this test does not know the format"
    return query_parameters(name)


def links():
    for dashboard in DASHBOARDS.values():
        found = [link for link in dashboard["links"] if link["type"] == "link"]
        for panel in dashboard["panels"]:
            config = panel.get("fieldConfig", {"defaults": {}, "overrides": []})
            found += panel.get("links", []) + config["defaults"].get("links", [])
            for override in config["overrides"]:
                for item in override["properties"]:
                    found += item["value"] if item["id"] == "links" else []
        yield from found


@pytest.mark.parametrize("link", list(links()), ids=lambda link: link["title"])
def test_link_opens_a_dashboard_with_the_same_selection(link):
    url = urllib.parse.urlsplit(REFERENCE.sub(expand, link["url"]))
    target = DASHBOARDS[url.path.removeprefix("/d/")]
    selection = VARIABLES | ({"instance": CLICKED_CELL} if "__value" in link["url"] else {})
    names = [variable["name"] for variable in target["templating"]["list"]]
    expected = {f"var-{name}": selection[name] for name in names} | TIME_RANGE
    assert sorted(urllib.parse.parse_qsl(url.query)) == sorted(expected.items())


def test_no_link_is_left_out():
    urls = sum(str(dashboard["panels"]).count("'url':") for dashboard in DASHBOARDS.values())
    assert len(list(links())) == urls > 0


@pytest.mark.parametrize("uid", DASHBOARDS)
def test_menu_lists_all_dashboards(uid):
    (menu,) = (link for link in DASHBOARDS[uid]["links"] if link["type"] == "dashboards")
    assert all(set(menu["tags"]) <= set(other["tags"]) for other in DASHBOARDS.values())
