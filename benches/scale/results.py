"""Prints a table for each part, and JSON: the median, minimum and maximum of all rounds."""

from report import cell_text, summary

WITHOUT, WITH = "without", "with"
# The text of each row and its number of decimals. The keys are also used in the JSON.
MEASURES = {
    "filled_keys_per_s": ("keys/s while it is filled", 0),
    "memory_mib": ("memory of a node, MiB", 0),
    "memory_bytes_per_key": ("memory of a node per key, without that of an empty node, bytes", 0),
    "disk_mib": ("disk of a node, MiB", 0),
    "disk_bytes_per_key": ("disk of a node per key, bytes", 0),
    "per_s": ("requests/s", 0),
    "mib_per_s": ("MiB/s of values", 1),
    "p99_ms": ("p99, ms", 2),
    "p999_ms": ("p99.9, ms", 2),
    "restart_s": ("restart of all nodes, until a put is acknowledged, s", 2),
    "start_memory_mib": ("peak memory of a node at startup, MiB", 0),
    "memory_kib_per_connection": ("memory of the leader per idle connection, KiB", 1),
    "behind_ms": (
        "from the last write until the one thread that reads all tails had it from each, ms",
        0,
    ),
    "snapshots": ("snapshots taken meanwhile, all nodes", 0),
    "joined_s": ("from the start of the second node until it has every key, s", 1),
    "attempts_failed": ("attempts to send it that failed", 0),
    "leader_most_mib": ("peak memory of the first node, MiB", 0),
    "joined_most_mib": ("peak memory of the second node, MiB", 0),
    "log_files_removed": ("log files removed meanwhile, all nodes", 0),
}


class Results:
    """Values by part, measure, column and round."""

    def __init__(self):
        self.titles = {}
        self.values = {}
        self.failures = []

    def add(self, part, measure, column, number, value):
        rows = self.values.setdefault(part, {})
        rows.setdefault(measure, {}).setdefault(column, {})[number] = value

    def tables(self):
        return "\n".join(
            f"{self.titles[part]}\n\n{table(rows)}" for part, rows in self.values.items()
        )

    def as_json(self):
        return [
            {
                "part": part,
                "measure": measure,
                "column": column,
                **summary(list(rounds.values())),
                "rounds": rounds,
            }
            for part, rows in self.values.items()
            for measure, columns in rows.items()
            for column, rounds in columns.items()
        ]


def table(rows):
    columns = list(dict.fromkeys(column for row in rows.values() for column in row))
    compares = columns == [WITHOUT, WITH]
    heads = [*columns, "with / without"] if compares else columns
    lines = [["", *heads], ["---", *("--:" for _ in heads)]]
    for measure in sorted(rows, key=list(MEASURES).index):
        text, digits = MEASURES[measure]
        cells = [
            cell_text(list(rows[measure].get(column, {}).values()), digits) for column in columns
        ]
        lines.append(
            [text, *cells, *([cell_text(ratios(rows[measure]), 2, "×")] if compares else [])]
        )
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def ratios(row):
    """Compares values of the same round: a temporary slowdown of the machine affects both."""
    without, found = row.get(WITHOUT, {}), row.get(WITH, {})
    return [value / without[number] for number, value in found.items() if without.get(number)]
