"""The part that compares bitacora with etcd away from the leader."""

CLIENTS = 64

# The size of Kubernetes' objects, and the number of keys that have this size.
OBJECT_BYTES, OBJECT_KEYS = 16 << 10, 1000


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
    measure("spread_large_put", ports, "--connections", 3 * len(ports), **objects)
