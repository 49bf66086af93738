"""Lets one of two h2c endpoints vanish without a reset, and checks that it soon gets no new requests.

A single gateway and a cluster get the same total traffic, so each member of the cluster sees only a few of the failures.
The requests are POSTs, which a gateway does not repeat once it has sent them. Each that goes to the vanished endpoint is therefore lost.
"""

import http.client
import json
import time
from contextlib import closing

from installation import Installation
from name_server import serve_names
from pods import status_of
from programs import Programs, in_parallel, start, wait_until
from topology import Host, Subnet, set_up_router
from traffic import Caller

CLUSTER_SIZES = [1, 9]
RATE = 6
SECONDS_BEFORE, SECONDS_AFTER = 10, 40
NOTICE_SECONDS_MAX = 10
PORT = 8000
# The status of a response says which endpoint has sent it.
STAYING, VANISHING = 200, 201


def check(programs: Programs) -> list[str]:
    set_up_router()
    subnet = Subnet(100)
    endpoints = {status: start_endpoint(programs, subnet, status) for status in (STAYING, VANISHING)}
    urls = json.dumps([f"h2c://{host.address}:{PORT}" for host in endpoints.values()])
    # The default balancer avoids an endpoint with many open requests, which would hide a late detection.
    routes = f'[service.shop]\nendpoints = {urls}\nbalance = "round_robin"\n[[route]]\nmatch = "/**"\nservice = "shop"\n'
    clusters = [Installation(programs, {f"of{size}": Subnet(size)}, routes, size) for size in CLUSTER_SIZES]
    serve_names(programs.folder, lambda address: [peer for cluster in clusters for peer in cluster.peers_of(address)])
    for cluster in clusters:
        cluster.start()

    callers = {cluster.replicas: Caller("POST /orders", RATE, cluster.ready, lambda _: {}) for cluster in clusters}
    time.sleep(SECONDS_BEFORE)
    endpoints[VANISHING].vanish()
    vanished = time.monotonic()
    time.sleep(SECONDS_AFTER)
    in_parallel(Caller.stop, callers.values())
    return [failure for size, caller in callers.items() for failure in judge(size, caller, vanished)]


def start_endpoint(programs: Programs, subnet: Subnet, status: int) -> Host:
    host = Host(subnet)
    file = programs.folder / f"endpoint-{status}.toml"
    file.write_text(
        f'[node]\nworkers = 1\n[listen.main]\nbind = "{host.address}:{PORT}"\ntls = "none"\n'
        f'[[route]]\nmatch = "/**"\nrespond = {{ status = {status} }}\n'
    )
    start([*host.enter, programs.shoal, "run", "-c", file], file.with_suffix(".log"))
    with closing(http.client.HTTPConnection(host.address, PORT, timeout=5)) as connection:
        wait_until("an endpoint", lambda: status_of(connection, "GET", "/", {}) == status, 60)
    return host


def judge(size: int, caller: Caller, vanished: float) -> list[str]:
    name = "1 gateway" if size == 1 else f"{size} gateways"
    after = [outcome for outcome in caller.outcomes if outcome.sent >= vanished]
    lost = [outcome.sent - vanished for outcome in after if outcome.status != STAYING]
    slow = [outcome for outcome in after if outcome.status == STAYING and outcome.seconds > 1]
    last = max(lost, default=0)
    print(f"{name}: {len(lost)} of {len(after)} requests lost, the last sent after {last:.1f} s; {len(slow)} others took over a second")
    failures = []
    if last > NOTICE_SECONDS_MAX:
        failures.append(f"{name}: a request was lost {last:.1f} s after the endpoint had vanished")
    if len({outcome.pod for outcome in caller.outcomes if outcome.status == VANISHING}) < size:
        failures.append(f"{name}: not every gateway had used the endpoint before it vanished")
    if not caller.has_kept_its_rate():
        failures.append(f"{name}: the machine was too busy to send the requests in time")
    return failures
