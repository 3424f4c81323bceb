"""No client can hurt another one, and no load can kill a node. Takes 13 minutes. Needs root.

Abuses each endpoint and each method of etcd's API in four ways (abuse.py). BITACORA_ABUSE_SEED
decides the order and the nodes; by default, it is the number of the day. BITACORA_ABUSE_ONLY
selects the cases whose name contains it, such as `kv/txn flood`.
"""

import logging
import os
import random
import time

import pytest

from abuse import ABUSES, MEMORY_MAX_BYTES, Arena, Victim, attack, find_targets

SEED = int(os.environ.get("BITACORA_ABUSE_SEED", time.time() // 86_400))
ONLY = os.environ.get("BITACORA_ABUSE_ONLY", "")
ATTACK_S = 1.2


@pytest.mark.timeout(15 * 60)
def test_a_victim_loses_nothing_and_the_nodes_stay_within_their_memory(tmp_path):
    chance = random.Random(SEED)
    logging.info("BITACORA_ABUSE_SEED=%d", SEED)
    with Arena(tmp_path) as arena:
        targets, leader, terms = find_targets(arena.nodes[0]), arena.leader(), arena.terms()
        cases = [(it, abuse) for it in targets for abuse in ABUSES if ONLY in f"{it.name} {abuse}"]
        assert cases, f"no case contains {ONLY!r}"
        chance.shuffle(cases)
        for number, (target, abuse) in enumerate(cases):
            node = chance.choice([leader, *arena.nodes])
            case = f"{target.name} {abuse} at the {'leader' if node is leader else 'follower'}"
            scripts = arena.scripts(target, abuse)
            with Victim(node.port, arena.victim_token, f"app/{number}") as victim:
                attack(node.port, scripts, ATTACK_S)
            peak = max(arena.peak_memory_bytes())
            logging.info(
                "%s: %d MiB; the victim had %d writes and %d retries, and waited at most %d ms",
                *(case, peak >> 20, victim.count, victim.client.retries),
                1000 * max(victim.latencies_s),
            )
            assert peak < MEMORY_MAX_BYTES, case
            assert arena.terms() == terms, f"an election during {case}"
