#!/usr/bin/env python3
"""Writes dashboards/*.json from overview.py, replication.py and node.py. style.py styles the panels.

usage: grafana/generate.py [--check]

With --check, the script writes nothing and fails if a file is out of date.
"""

import json
import pathlib
import sys

sys.dont_write_bytecode = True

import node  # noqa: E402
import overview  # noqa: E402
import replication  # noqa: E402

DIRECTORY = pathlib.Path(__file__).resolve().parent / "dashboards"
DASHBOARDS = {"overview": overview, "replication": replication, "node": node}


def main(arguments):
    """Returns the exit code."""
    if arguments not in ([], ["--check"]):
        raise SystemExit(__doc__)
    generated = {
        f"{name}.json": json.dumps(module.build().json(), indent=2) + "\n"
        for name, module in DASHBOARDS.items()
    }
    if arguments:
        found = {path.name: path.read_text() for path in DIRECTORY.glob("*.json")}
        outdated = sorted(
            name
            for name in generated.keys() | found.keys()
            if generated.get(name) != found.get(name)
        )
        for name in outdated:
            print(
                f"grafana/dashboards/{name} is out of date: run grafana/generate.py",
                file=sys.stderr,
            )
        return 1 if outdated else 0
    DIRECTORY.mkdir(exist_ok=True)
    for name, text in generated.items():
        (DIRECTORY / name).write_text(text)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
