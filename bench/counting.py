#!/usr/bin/env python3
"""Measures what it costs five nodes in two regions to count 10,000 callers together that stay over a limit of one request a minute.

Each caller sends a request every ten seconds, to any of the nodes. The cost is the processor time of each node, less that of the same
requests under a limit that each node counts alone: at most 8 % of a core. The limit has to admit each caller once a minute.

  SHOAL=target/release/shoal bench/counting.py [--minutes 1]
"""

# The helpers that it imports have no annotations.
# mypy: allow-untyped-calls

import argparse
import http.client
import random
import time
from typing import Any

import machine

import cluster
import node

CALLERS, RATE = 10_000, 1_000
CORE_MAX = 0.08

LIMITED = """
[limit.{scope}]
rate = "1/min"
key = "header:x-caller"
scope = "{scope}"

[[route]]
match = "/{scope}"
respond = {{ body = "" }}
limit = "{scope}"
"""


def ask(members: list[Any], scope: str, seconds: int) -> tuple[list[float], int]:
    """Returns the share of a core that each node has taken, and how many requests were admitted."""
    connections = [http.client.HTTPConnection("127.0.0.1", member.plain, timeout=10) for member in members]
    before, begun, admitted = [machine.cpu_seconds(member.process.pid) for member in members], time.monotonic(), 0
    for number in range(seconds * RATE):
        time.sleep(max(0.0, begun + number / RATE - time.monotonic()))
        connection = random.choice(connections)
        connection.request("GET", f"/{scope}", headers={"x-caller": str(number % CALLERS)})
        answer = connection.getresponse()
        answer.read()
        admitted += answer.status == 200
    lasted = time.monotonic() - begun
    return [(machine.cpu_seconds(member.process.pid) - was) / lasted for member, was in zip(members, before, strict=True)], admitted


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=int, default=1)
    minutes, promises = parser.parse_args().minutes, node.Promises()
    random.seed(1)
    limits = "".join(LIMITED.format(scope=scope) for scope in ("node", "cluster"))
    with node.folder() as folder, cluster.cluster(folder, [("eu", 3), ("us", 2)], "1h", node.ports(1)[0], rest=limits) as members:
        for member in members:
            member.start()
        for member in members:
            member.ready()
        promises.keep(cluster.agreed(members) is not None, "five nodes see each other")
        alone, _ = ask(members, "node", 15)
        # After these, each caller has used its request. The rest is measured in the middle of a minute, so that no request is due at its ends.
        ask(members, "cluster", 20)
        together, admitted = ask(members, "cluster", 60 * minutes)
    shares = [shared - own for shared, own in zip(together, alone, strict=True)]
    promises.keep(max(shares) <= CORE_MAX, "counting takes " + ", ".join(f"{100 * share:.1f}" for share in shares) + " % of a core")
    promises.keep(admitted <= CALLERS * minutes, f"{admitted:,} requests were admitted in {minutes} min, of at most {CALLERS * minutes:,}")
    promises.end()


if __name__ == "__main__":
    main()
