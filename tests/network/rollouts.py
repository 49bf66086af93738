"""Replaces nine pods in three distant regions twice, half of them by SIGKILL, while callers and operators go on working.

The first rollout takes one region after the other, and one new pod in each cannot reach the old pods for its first seconds.
The second takes all regions at once, and at its beginning no new pod can reach an old one. `rollout_verdicts.py` judges the result.
"""

import itertools
import threading
import time
from collections.abc import Callable
from functools import partial

from api_keys import ApiKeys
from distances import check_distances
from installation import Installation, Region
from name_server import serve_names
from pods import Pod
from programs import Programs, in_background, in_parallel
from rollout_verdicts import judge_caller, judge_keys
from topology import Host, Subnet, separate_regions, set_up_router
from traffic import Caller

REGIONS, REPLICAS = ["eu", "us", "ap"], 3
ROUND_TRIP_SECONDS, LOSS = 0.150, 0.01
IMPORTED_KEYS = 2000
LIMIT = 30
SHORT_BLOCK_SECONDS = 8
# This is longer than the drain of an old pod, and than the 30 s for which a starting node may wait for its peers' data.
LONG_BLOCK_SECONDS = 40
# The members notice a death only after some seconds, so its effect on limits begins after the rollout.
SECONDS_AFTER_ROLLOUT = 25

ROUTES = f"""
[defaults]
access_log = false

[auth.partner]
type = "api_key"

[limit.each]
rate = "{LIMIT}/s"
key  = "header:x-caller"

[[route]]
match   = "/limited"
auth    = "none"
limit   = "each"
respond = {{ status = 200 }}

[[route]]
match   = "/key"
auth    = "partner"
respond = {{ status = 200 }}
"""


def check(programs: Programs) -> list[str]:
    set_up_router()
    separate_regions(ROUND_TRIP_SECONDS, LOSS, programs.folder / "long-distance.log")
    subnets = {region: Subnet(number) for number, region in enumerate(REGIONS, 1)}
    if failures := check_distances(subnets, ROUND_TRIP_SECONDS, LOSS):
        return failures
    cluster = Installation(programs, subnets, ROUTES, REPLICAS)
    serve_names(programs.folder, cluster.peers_of)
    cluster.start()
    keys = ApiKeys(IMPORTED_KEYS)
    keys.import_into(cluster.current())

    rollouts = Rollouts(cluster)
    callers = start_callers(cluster, keys)
    stopping = threading.Event()
    operators = [in_background(partial(keys.keep_creating, region.ready, stopping)) for region in cluster.regions]
    time.sleep(5)
    rollouts.replace_region_by_region()
    time.sleep(SECONDS_AFTER_ROLLOUT)
    rollouts.replace_all_regions_at_once()
    stopping.set()
    for operator in operators:
        operator.join()
    time.sleep(SECONDS_AFTER_ROLLOUT)
    in_parallel(Caller.stop, callers.values())

    for name, caller in callers.items():
        failures += judge_caller(name, caller, rollouts.begun)
    failures += [f"{pod.name} is not ready at the end" for pod in cluster.current() if not pod.is_ready()]
    return failures + judge_keys(keys, cluster.current())


def start_callers(cluster: Installation, keys: ApiKeys) -> dict[str, Caller]:
    def at_half_the_limit(name: str, pods: Callable[[], list[Pod]]) -> Caller:
        return Caller("GET /limited", LIMIT // 2, pods, lambda _: {"x-caller": name})

    first, second, third = cluster.regions
    places: dict[str, Callable[[], list[Pod]]] = {
        "all pods": cluster.ready,
        f"the region {second.name}": second.ready,
        f"the oldest pod of {first.name}": lambda: first.ready()[:1],
        f"the newest pod of {third.name}": lambda: third.ready()[-1:],
    }
    limited = {f"half the limit at {name}": at_half_the_limit(name, pods) for name, pods in places.items()}
    return {"valid keys at all pods": Caller("GET /key", 45, cluster.ready, keys.header_for), **limited}


class Rollouts:
    """Replaces pods with the chart's strategy: one new pod starts, and as soon as it is ready an old one is deleted."""

    def __init__(self, cluster: Installation) -> None:
        self.cluster = cluster
        self.begun = time.monotonic()
        self.endings = itertools.cycle([("SIGKILL", Pod.kill), ("SIGTERM", Pod.terminate)])

    def replace_region_by_region(self) -> None:
        old = self.old_addresses()
        self.say(f"the first rollout begins at {time.strftime('%H:%M:%S', time.gmtime())} UTC")
        for blocked, region in enumerate(self.cluster.regions):
            for number, pod in enumerate(region.current()):
                self.replace(region, pod, old, SHORT_BLOCK_SECONDS if number == blocked else 0)

    def replace_all_regions_at_once(self) -> None:
        old = self.old_addresses()
        self.say("the second rollout begins")
        block_end = time.monotonic() + LONG_BLOCK_SECONDS

        def replace_region(region: Region) -> None:
            for pod in region.current():
                self.replace(region, pod, old, max(0, block_end - time.monotonic()))

        in_parallel(replace_region, self.cluster.regions)

    def old_addresses(self) -> list[str]:
        # The gate would lead to the old pods under its own address.
        return [self.cluster.gate.address, *(pod.host.address for pod in self.cluster.current())]

    def replace(self, region: Region, old: Pod, blocked: list[str], block_seconds: float) -> None:
        host = Host(region.subnet)
        if block_seconds:
            host.block(blocked)
            threading.Timer(block_seconds, host.unblock).start()
        started = time.monotonic()
        new = region.add_pod(host)
        new.wait_until_ready()
        took = time.monotonic() - started
        signal, end = next(self.endings)
        end(old)
        self.say(f"{new.name}, blocked for {block_seconds:.0f} s, is ready after {took:.0f} s; {old.name} gets {signal}")

    def say(self, text: str) -> None:
        # A single write keeps the lines of several threads apart.
        print(f"{time.monotonic() - self.begun:4.0f} s  {text}\n", end="")
