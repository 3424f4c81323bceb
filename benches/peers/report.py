"""Prints the results as tables and as JSON: the median, minimum and maximum of all rounds."""

from statistics import median

OWN = "bitacora"
# The text of each row and its number of decimals. The keys are also used in the JSON.
MEASURES = {
    "puts_per_s": ("puts/s", 0),
    "put_p50_ms": ("put, p50, ms", 2),
    "put_p99_ms": ("put, p99, ms", 2),
    "put_p999_ms": ("put, p99.9, ms", 2),
    "put_cpu_ms_per_1000": ("server CPU per 1,000 puts, all nodes, ms", 0),
    "sustained_puts_per_s": ("puts/s of 300,000 puts, with their snapshots", 0),
    "put_written_bytes": ("bytes written per such put and node", 0),
    "gets_per_s": ("linearizable gets/s", 0),
    "get_p50_ms": ("get, p50, ms", 2),
    "get_p99_ms": ("get, p99, ms", 2),
    "get_p999_ms": ("get, p99.9, ms", 2),
    "get_cpu_ms_per_1000": ("server CPU per 1,000 gets, all nodes, ms", 0),
    "txns_per_s": ("transactions/s, with one comparison and one put", 0),
    "txn_p50_ms": ("transaction, p50, ms", 2),
    "txn_p99_ms": ("transaction, p99, ms", 2),
    "txn_p999_ms": ("transaction, p99.9, ms", 2),
    "txn_cpu_ms_per_1000": ("server CPU per 1,000 transactions, all nodes, ms", 0),
    "watch_p50_ms": ("a put until all watchers have it, p50, ms", 2),
    "watch_p99_ms": ("a put until all watchers have it, p99, ms", 2),
    "spread_puts_per_s": ("puts/s, clients on all nodes", 0),
    "spread_put_leader_cpu_us": ("leader's CPU per such put, µs", 0),
    "follower_gets_per_s": ("linearizable gets/s at a follower", 0),
    "follower_get_leader_cpu_us": ("leader's CPU per such get, µs", 1),
    "follower_large_gets_per_s": ("linearizable gets/s at a follower, 16 KiB", 0),
    "follower_large_get_leader_cpu_us": ("leader's CPU per such get, 16 KiB, µs", 1),
    "spread_large_puts_per_s": ("puts/s of 16 KiB, clients on all nodes", 0),
    "spread_large_put_leader_cpu_us": ("leader's CPU per such put, 16 KiB, µs", 0),
    "idle_memory_mib": ("memory of an idle, empty node, MiB", 1),
    "keys_memory_mib": ("memory of a node with all keys, MiB", 1),
    "keys_disk_mib": ("disk of a node with all keys, MiB", 1),
    "restart_s": ("restart of all nodes with all keys, until a put is acknowledged, s", 2),
}


class Results:
    """Values by measure, number of clients (None if it does not matter), system and round."""

    def __init__(self):
        self.values = {}
        self.failures = []

    def add(self, measure, clients, system, number, value):
        self.values.setdefault((measure, clients), {}).setdefault(system, {})[number] = value

    def rows(self):
        """Sorted like MEASURES, then by number of clients."""
        order = list(MEASURES)
        return sorted(self.values.items(), key=lambda row: (order.index(row[0][0]), row[0][1] or 0))

    def systems(self):
        found = {system for by_system in self.values.values() for system in by_system}
        return [system for system in (OWN, "etcd", "nats", "redis", "floor") if system in found]

    def as_json(self):
        return [
            {
                "measure": measure,
                "clients": clients,
                "system": system,
                **summary(list(rounds.values())),
                "rounds": rounds,
                "ratio": summary(ratios(by_system, system)),
            }
            for (measure, clients), by_system in self.rows()
            for system, rounds in by_system.items()
        ]

    def tables(self):
        systems = self.systems()
        peers = [system for system in systems if system != OWN]
        text = "Median of the rounds (least to most):\n\n" + self.table(systems, value_cell)
        if OWN in systems and peers:
            text += f"\n{OWN}'s value divided by the peer's in the same round, median (least to most):\n\n"
            text += self.table(peers, ratio_cell)
        return text

    def table(self, systems, cell):
        lines = [["", "clients", *systems], ["---", "--:", *("--:" for _ in systems)]]
        for (measure, clients), by_system in self.rows():
            cells = [cell(measure, by_system, system) for system in systems]
            if any(cells):
                lines.append([MEASURES[measure][0], str(clients or ""), *cells])
        return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def summary(values):
    return {"median": median(values), "min": min(values), "max": max(values)} if values else None


def ratios(by_system, peer):
    """Compares values of the same round: a temporary slowdown of the machine affects both."""
    own, other = by_system.get(OWN, {}), by_system.get(peer, {})
    return [own[number] / other[number] for number in own if other.get(number)]


def cell_text(values, digits, unit=""):
    if not values:
        return ""
    found = {name: f"{value:,.{digits}f}" for name, value in summary(values).items()}
    spread = f" ({found['min']} to {found['max']})" if len(values) > 1 else ""
    return f"{found['median']}{unit}{spread}"


def value_cell(measure, by_system, system):
    return cell_text(list(by_system.get(system, {}).values()), MEASURES[measure][1])


def ratio_cell(_measure, by_system, peer):
    return cell_text(ratios(by_system, peer), 2, "×")
