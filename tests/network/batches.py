"""Sends batches near the limit to nine pods in three distant regions, while pods are killed. Then a whole region dies.

A second limit of the same size in Redis gets the same batches. It is one central bucket, and shows that they are within the limit.
"""

import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing

from distances import check_distances
from installation import Installation
from name_server import serve_names
from pods import NO_RESPONSE, Pod, status_of
from programs import Programs, in_background, in_parallel, run, start
from topology import Subnet, separate_regions, set_up_router
from traffic import Caller, connect

REGIONS, REPLICAS = ["eu", "us", "ap"], 3
ROUND_TRIP_SECONDS, LOSS = 0.100, 0.01
REDIS = "10.77.0.11"
LIMIT, BATCH = 50, 45
CALLERS = 4
SECONDS_WITHOUT_FAULT, SECONDS_AFTER_KILL, SECONDS_AFTER_REGION = 20, 15, 70
# The requests under way at a killed pod get no response.
SHARE_FAILED_MAX = 0.02

ROUTES = f"""
[defaults]
access_log = false

[redis]
address = "{REDIS}:6379"

[limit.cluster]
rate = "{LIMIT}/s"
key  = "header:x-caller"

[limit.central]
rate    = "{LIMIT}/s"
key     = "header:x-caller"
backend = "redis"

[[route]]
match   = "/cluster"
limit   = "cluster"
respond = {{ status = 200 }}

[[route]]
match   = "/central"
limit   = "central"
respond = {{ status = 200 }}
"""


class BatchCaller:
    """Sends a batch each second, each to the next pod, and every request of it under both limits."""

    def __init__(self, number: int, pods: Callable[[], list[Pod]]) -> None:
        self.number, self.pods = number, pods
        self.statuses: dict[str, Counter[int]] = {"/cluster": Counter(), "/central": Counter()}
        self.stopping = threading.Event()
        self.share_of_limit = 0.0
        self.thread = in_background(self.keep_sending)

    def keep_sending(self) -> None:
        begun = due = time.monotonic() + self.number / CALLERS
        batches = 0
        while not self.stopping.wait(due - time.monotonic()):
            pods = self.pods()
            pod = pods[(self.number + batches) % len(pods)]
            self.send(pod, "/cluster")
            # A late batch is not made up for, or the next one could rightly be refused.
            due = max(due + 1, time.monotonic() + BATCH / LIMIT)
            self.send(pod, "/central")
            batches += 1
        self.share_of_limit = batches * BATCH / LIMIT / (due - begun)

    def send(self, pod: Pod, path: str) -> None:
        with closing(connect(pod)) as connection:
            connection.timeout = 1
            for _ in range(BATCH):
                status = status_of(connection, "GET", path, {"x-caller": f"batches-{self.number}"})
                self.statuses[path][status] += 1
                if status == NO_RESPONSE:
                    return

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()


def check(programs: Programs) -> list[str]:
    if not shutil.which("redis-server"):
        return ["redis-server is missing; `.ci/run peers` installs it"]
    set_up_router()
    separate_regions(ROUND_TRIP_SECONDS, LOSS, programs.folder / "long-distance.log")
    subnets = {region: Subnet(number) for number, region in enumerate(REGIONS, 1)}
    if failures := check_distances(subnets, ROUND_TRIP_SECONDS, LOSS):
        return failures

    run(["ip", "address", "add", REDIS, "dev", "lo"])
    start(["redis-server", "--bind", REDIS, "--protected-mode", "no", "--save", ""], programs.folder / "redis.log")
    cluster = Installation(programs, subnets, ROUTES, REPLICAS)
    serve_names(programs.folder, cluster.peers_of)
    cluster.start()
    return send_batches(cluster) + fail_over(cluster)


def send_batches(cluster: Installation) -> list[str]:
    callers = [BatchCaller(number, cluster.ready) for number in range(CALLERS)]
    time.sleep(SECONDS_WITHOUT_FAULT)
    for region in cluster.regions:
        region.current()[-1].kill()
        time.sleep(SECONDS_AFTER_KILL)
    in_parallel(BatchCaller.stop, callers)

    failures = []
    for caller in callers:
        for path, statuses in caller.statuses.items():
            failures += judge(f"batches of caller {caller.number} at {caller.share_of_limit:.2f} of the limit, {path}", statuses)
        if caller.share_of_limit < 0.8:
            failures.append("the machine was too busy to send the batches in time")
    return failures


def fail_over(cluster: Installation) -> list[str]:
    """Lets callers at half their limit move from a region that dies to one of the others."""
    first, second, dying = cluster.regions

    def at_half_the_limit(name: str, next_pods: Callable[[], list[Pod]]) -> Caller:
        return Caller("GET /cluster", LIMIT // 2, lambda: dying.ready() or next_pods(), lambda _: {"x-caller": name})

    callers = {region.name: at_half_the_limit(region.name, region.ready) for region in (first, second)}
    time.sleep(SECONDS_WITHOUT_FAULT)
    in_parallel(Pod.kill, dying.current())
    time.sleep(SECONDS_AFTER_REGION)
    in_parallel(Caller.stop, callers.values())

    failures = []
    for name, caller in callers.items():
        failures += judge(f"half the limit, from {dying.name} to {name}", Counter(outcome.status for outcome in caller.outcomes))
        if not caller.has_kept_its_rate():
            failures.append("the machine was too busy to send the requests in time")
    return failures


def judge(name: str, statuses: Counter[int]) -> list[str]:
    sent = statuses.total()
    others = sent - statuses[200] - statuses[429]
    print(f"{name}: {statuses[200]} got 200, {statuses[429]} got 429, {others} got another response or none")
    failures = []
    if statuses[429]:
        failures.append(f"{name}: {statuses[429]} requests got 429")
    if others > SHARE_FAILED_MAX * sent:
        failures.append(f"{name}: {others} of {sent} requests failed")
    return failures
