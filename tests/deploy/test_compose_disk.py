"""Checks that the limits in docker-compose.yml add up to the disk space that its reference states."""

import re

import yaml

from cluster import ROOT

SERVICES = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
NODES = [service for name, service in SERVICES.items() if name.startswith("node")]
# A generation may have this much in segments, even if its full backup is smaller.
SEGMENTS_MIN_GIB = 64 / 1024


def default(variable):
    """All nodes must have the same value, and `.env` must be able to replace it."""
    (value,) = {node["environment"][variable] for node in NODES}
    return re.fullmatch(rf"\$\{{{variable}:-(\w+)\}}", value)[1]


def test_the_reference_states_the_sum_of_the_histories_and_the_backups():
    history, kept = default("BITACORA_HISTORY_MAX_BYTES"), default("BITACORA_BACKUPS_KEPT")
    history_gib = int(history.removesuffix("MiB")) / 1024
    assert history_gib > 0, "0 gives each node a fifth of the disk"
    generations = int(kept) + 1
    nodes_gib = len(NODES) * (2 * history_gib + 1)
    # Under load, a history exceeds its limit until the next retention.
    full_gib = 2 * history_gib
    backups_gib = generations * (full_gib + max(full_gib, SEGMENTS_MIN_GIB))
    copies = 2 * (len(NODES) + generations)
    reference = (ROOT / "docs/deploy.md").read_text()
    assert f"| `{history}` | {nodes_gib:g} GiB |" in reference
    assert f"| `{kept}` | {backups_gib:g} GiB |" in reference
    assert f"**{nodes_gib + backups_gib:g} GiB, plus {copies} times" in reference
