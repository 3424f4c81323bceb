"""`run --cores`: the CPU time that each thread of bitacora's leader needs for a request, and which
thread is full first on machines with more cores.

The load generator and the followers take CPU time too, so this machine cannot show how many
requests a larger one serves. The CPU time of a request shows it.
"""

from pathlib import Path
from statistics import median

from basis import log_progress
from systems import Bitacora

THREADS = (1, 4, 16)
CLIENTS = (256, 1024)
REQUESTS = 100_000
CORES = (4, 8, 16, 32)
# The number of threads for clients is the number of cores less these (src/api/server/threads.rs).
CORES_KEPT = 2
KINDS = ("main", "clients", "peers", "log", "other")


class Threaded(Bitacora):
    """With a number of threads for clients."""

    def __init__(self, command, directory, threads):
        super().__init__(command, directory)
        self.options = ("--http-threads", str(threads))


def measure(start_turn, rounds):
    """Returns the microseconds of each kind of thread for a request, by operation, clients and threads."""
    found = {}
    for number in range(1, rounds + 1):
        for threads in THREADS:
            turn = start_turn(number, threads)
            try:
                turn.system.start()
                turn.fill()
                for operation in ("put", "get"):
                    for clients in CLIENTS:
                        log_progress(
                            f"round {number}: {operation}s, {clients} clients, {threads} threads"
                        )
                        cost_us = cost(turn, operation, clients)
                        found.setdefault((operation, clients, threads), []).append(cost_us)
            finally:
                turn.system.remove()
    return {
        key: {kind: median(cost_us[kind] for cost_us in rounds) for kind in KINDS}
        for key, rounds in found.items()
    }


def cost(turn, operation, clients):
    leader = turn.system.processes[turn.system.ports.index(turn.system.leader())].pid
    before = cpu_us(leader)
    turn.run_load("--operation", operation, "--clients", clients, "--requests", REQUESTS)
    after = cpu_us(leader)
    return {kind: (after[kind] - before[kind]) / REQUESTS for kind in KINDS}


def cpu_us(pid):
    """The CPU time of the threads of a process, by kind. Threads that exit meanwhile are missing."""
    used = dict.fromkeys(KINDS, 0.0)
    for thread in Path(f"/proc/{pid}/task").iterdir():
        try:
            name = (thread / "comm").read_text().strip()
            nanoseconds = int((thread / "schedstat").read_text().split()[0])
        except (FileNotFoundError, ProcessLookupError):
            continue
        used["main" if thread.name == str(pid) else classify_thread(name)] += nanoseconds / 1000
    return used


def classify_thread(name):
    prefixes = {"http-": "clients", "peers": "peers", "wal": "log"}
    return next((kind for prefix, kind in prefixes.items() if name.startswith(prefix)), "other")


def tables(costs):
    text = "CPU time of the leader for a request, µs (median of the rounds):\n\n"
    text += f"| | clients | threads for clients | {' | '.join(KINDS)} | all |\n|---|{'--:|' * (len(KINDS) + 3)}\n"
    for (operation, clients, threads), cost_us in sorted(costs.items(), reverse=True):
        cells = " | ".join(f"{cost_us[kind]:.1f}" for kind in KINDS)
        text += f"| {operation} | {clients} | {threads} | {cells} | {sum(cost_us.values()):.1f} |\n"
    text += "\nWhat follows, if clients and followers have machines of their own:\n\n"
    text += "| cores | puts/s | full first | linearizable gets/s | full first |\n|--:|--:|---|--:|---|\n"
    for cores in CORES:
        row = [limit(costs[operation, CLIENTS[0], 4], cores) for operation in ("put", "get")]
        text += (
            f"| {cores} | " + " | ".join(f"{per_s:,.0f} | {what}" for per_s, what in row) + " |\n"
        )
    return text


def limit(cost_us, cores):
    """How many requests a second a machine serves, and what is full then."""
    threads = {"main": 1, "clients": cores - CORES_KEPT, "peers": 1, "log": 1}
    limits = [
        (count * 1e6 / cost_us[kind], kind) for kind, count in threads.items() if cost_us[kind] > 0
    ]
    return min([*limits, (cores * 1e6 / sum(cost_us.values()), "all cores")])
