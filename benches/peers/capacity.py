"""The parts that compare bitacora with etcd away from the leader, and with a large state."""

import time
from pathlib import Path

from systems import http, memory_mib, wait_for

CLIENTS = 64
KIB, MIB = 1 << 10, 1 << 20
# The size of Kubernetes' objects, and the number of keys that the gets of this size read.
OBJECT_BYTES, OBJECT_KEYS = 16 * KIB, 1000
TIMEOUT_S = 300


def measure_followers(turn):
    """Changes some values, so it must be the last part of a turn."""
    ports, leader = turn.system.ports, turn.system.leader()
    follower = [next(port for port in ports if port != leader)]

    def measure(name, at, *arguments, **data):
        measured = turn.run_load("--clients", CLIENTS, *turn.timing(), *arguments, at=at, **data)
        turn.add(f"{name}s_per_s", measured["per_s"], CLIENTS)
        turn.add(f"{name}_leader_cpu_us", measured["leader_cpu_us"], CLIENTS)

    measure("spread_put", ports, "--connections", 3 * len(ports))
    measure("follower_get", follower, "--operation", "get")
    objects = {"keys": OBJECT_KEYS, "value_size": OBJECT_BYTES}
    turn.run_load("--requests", OBJECT_KEYS, **objects)
    measure("follower_large_get", follower, "--operation", "get", **objects)


def measure_large_state(turn):
    system = turn.system
    keys, measured = fill_twice(turn, OBJECT_BYTES, CLIENTS)
    turn.add("large_puts_per_s", measured["per_s"], CLIENTS)
    turn.add("large_put_p99_ms", measured["p99_ms"], CLIENTS)
    turn.add("large_memory_mib", system.memory_mib())
    if system.name == "bitacora":
        turn.add("large_history_mib", system.history_mib())
    system.stop()
    started = time.monotonic()
    system.start()
    for port in system.ports:
        await_read(system, port)
    turn.add("large_restart_s", time.monotonic() - started)
    system.await_keys(keys)
    measure_join(turn, "large")


def measure_large_values(turn):
    fill_twice(turn, MIB, 8)
    measure_join(turn, "huge")


def fill_twice(turn, value_size, clients):
    turn.await_put()
    keys = turn.options.state_mib * MIB // value_size
    load = ("--requests", 2 * keys, "--clients", clients, "--timeout-ms", TIMEOUT_S * 1000)
    measured = turn.run_load(*load, keys=keys, value_size=value_size)
    turn.system.await_keys(keys)
    return keys, measured


def measure_join(turn, name):
    system = turn.system
    leader = system.processes[system.ports.index(system.leader())].pid
    system.announce_node()
    before_mib = memory_mib(leader)
    # Resets the peak of the resident memory: proc_pid_clear_refs(5).
    Path(f"/proc/{leader}/clear_refs").write_text("5")
    started = time.monotonic()
    system.start_node(system.nodes)
    await_read(system, system.ports[-1])
    turn.add(f"{name}_join_s", time.monotonic() - started)
    turn.add(f"{name}_join_leader_mib", max(memory_mib(leader, "VmHWM") - before_mib, 0))


def await_read(system, port):
    def read():
        system.check_alive()
        return http("POST", port, "/v3/kv/range", {"key": "AA=="})

    wait_for(f"a linearizable read at port {port}", read, TIMEOUT_S)


LARGE_PARTS = {"large": measure_large_state, "huge": measure_large_values}
