#!/usr/bin/env python3
"""What callers get when a service is asked for more than it can do: behind shoal, and behind Envoy's `adaptive_concurrency`.

    SHOAL=target/release/shoal bench/spike.py [--places 20 --work 0.05 --times 3] [PROXY ...]

The endpoint has a fixed number of places and finishes every request that it has taken. Requests arrive on a schedule that does not
depend on the answers: half of the capacity, then a multiple of it, then half again. A tenth of them are critical. Callers give up after
a second. In time is a 200 within four times the endpoint's own time. Envoy is the one that `setup.sh` installs.
"""

import argparse
import asyncio
import json
import os
import random
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

ORIGIN, PROXY = 26401, 26400
PATIENCE = 1.0
BEFORE, SPIKE, AFTER = 12, 8, 6
# The first seconds of the spike and of the calm after it are not counted.
SETTLING = 2
PROXIES = ["shoal", "shoal-unprotected", "envoy", "envoy-tuned"]


class Outcome(NamedTuple):
    due: float
    is_critical: bool
    is_in_time: bool
    lag: float
    """Seconds by which this script was late in beginning the request."""


def shoal(folder: Path, is_protected: bool) -> list[str]:
    file = folder / "shoal.toml"
    file.write_text(f"""admin.enabled = false
        telemetry.access_log.to = "off"
        listen.main.bind = "127.0.0.1:{PROXY}"
        service.shop = {{ endpoints = ["http://127.0.0.1:{ORIGIN}"], overload = {str(is_protected).lower()} }}
        route = [{{ match = "/browse", service = "shop" }}, {{ match = "/checkout", service = "shop", importance = "critical" }}]""")
    return [os.environ["SHOAL"], "run", "-c", str(file)]


def envoy(folder: Path, is_tuned: bool) -> list[str]:
    """Only the required settings, or also those that let the limit grow sooner and keep more requests in flight."""
    kind = "type.googleapis.com/envoy.extensions.filters."
    base: dict[str, object] = {"interval": "60s"} | ({"min_concurrency": 8, "buffer": {"value": 50}} if is_tuned else {})
    controller = {"concurrency_limit_params": {"concurrency_update_interval": "0.1s"}, "min_rtt_calc_params": base}
    limit = {"@type": kind + "http.adaptive_concurrency.v3.AdaptiveConcurrency", "gradient_controller_config": controller}
    host = {"name": "all", "domains": ["*"], "routes": [{"match": {"prefix": "/"}, "route": {"cluster": "shop"}}]}
    manager = {
        "@type": kind + "network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "main",
        "route_config": {"virtual_hosts": [host]},
        "http_filters": [{"name": "limit", "typed_config": limit}, {"name": "router", "typed_config": {"@type": kind + "http.router.v3.Router"}}],
    }
    own, origin = ({"socket_address": {"address": "127.0.0.1", "port_value": port}} for port in (PROXY, ORIGIN))
    listener = {"address": own, "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}]}
    cluster = {"name": "shop", "load_assignment": {"cluster_name": "shop", "endpoints": [{"lb_endpoints": [{"endpoint": {"address": origin}}]}]}}
    file = folder / "envoy.json"
    file.write_text(json.dumps({"static_resources": {"listeners": [listener], "clusters": [cluster]}}))
    home = Path(os.environ.get("BENCH_HOME", Path.home() / ".cache/shoal-bench"))
    return [str(home / "bin/envoy"), "-c", str(file), "--disable-hot-restart", "-l", "error"]


async def endpoint(places: int, work: float) -> None:
    loop, free_at = asyncio.get_running_loop(), [0.0] * places

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await reader.readuntil(b"\r\n\r\n"):
                place = free_at.index(min(free_at))
                free_at[place] = max(free_at[place], loop.time()) + work
                await asyncio.sleep(free_at[place] - loop.time())
                writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
        except (OSError, asyncio.IncompleteReadError):
            writer.close()

    await asyncio.start_server(serve, "127.0.0.1", ORIGIN, backlog=4096)
    await asyncio.sleep(BEFORE + SPIKE + AFTER + 20)


async def load(capacity: float, times: float, in_time: float) -> list[Outcome]:
    loop, chance = asyncio.get_running_loop(), random.Random(1)
    idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def call(due: float, is_critical: bool) -> Outcome:
        began = loop.time()
        reader, writer = idle.pop() if idle else await asyncio.open_connection("127.0.0.1", PROXY)
        writer.write(b"GET /%s HTTP/1.1\r\nhost: shop\r\n\r\n" % (b"checkout" if is_critical else b"browse"))
        try:
            async with asyncio.timeout(PATIENCE):
                head = (await reader.readuntil(b"\r\n\r\n")).lower()
                await reader.readexactly(int(head.partition(b"content-length:")[2].split(b"\r\n")[0]))
        except (OSError, TimeoutError, ValueError, asyncio.IncompleteReadError):
            writer.close()
            return Outcome(due, is_critical, False, began - start - due)
        if b"connection: close" in head:
            writer.close()
        else:
            idle.append((reader, writer))
        return Outcome(due, is_critical, head[9:12] == b"200" and loop.time() - began < in_time, began - start - due)

    # The proxy and the endpoint start meanwhile.
    await asyncio.sleep(2)
    start, due, calls = loop.time(), 0.0, []
    while due < BEFORE + SPIKE + AFTER:
        due += chance.expovariate(capacity * (times if BEFORE <= due < BEFORE + SPIKE else 0.5))
        if start + due - loop.time() > 0.002:
            await asyncio.sleep(start + due - loop.time())
        calls.append(asyncio.create_task(call(due, chance.random() < 0.1)))
    return await asyncio.gather(*calls)


def share(outcomes: list[Outcome]) -> str:
    return f"{sum(outcome.is_in_time for outcome in outcomes) / len(outcomes):.1%}"


def measure(proxy: str, places: int, work: float, times: float) -> str:
    capacity = places / work
    with tempfile.TemporaryDirectory() as name:
        command = shoal(Path(name), proxy == "shoal") if proxy.startswith("shoal") else envoy(Path(name), proxy == "envoy-tuned")
        commands = [[sys.executable, __file__, "--endpoint", f"--places={places}", f"--work={work}"], command]
        started = [subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for command in commands]
        try:
            outcomes = asyncio.run(load(capacity, times, 4 * work))
        finally:
            for process in started:
                process.kill()
                process.wait()
    spike = [outcome for outcome in outcomes if BEFORE + SETTLING <= outcome.due < BEFORE + SPIKE]
    if (lag := max(outcome.lag for outcome in outcomes)) > 4 * work:
        print(f"{proxy}: the callers fell {lag:.2f} s behind their schedule, so this row also measures the machine", file=sys.stderr)
    used = sum(outcome.is_in_time for outcome in spike) / (SPIKE - SETTLING) / capacity
    before = share([outcome for outcome in outcomes if outcome.due < BEFORE])
    after = share([outcome for outcome in outcomes if outcome.due >= BEFORE + SPIKE + SETTLING])
    return f"| {proxy} | {before} | {used:.0%} | {share([outcome for outcome in spike if outcome.is_critical])} | {after} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("proxies", nargs="*", metavar="PROXY", help=", ".join(PROXIES))
    parser.add_argument("--places", type=int, default=20)
    parser.add_argument("--work", type=float, default=0.05, help="seconds for a request")
    parser.add_argument("--times", type=float, default=3, help="the spike, in capacities")
    parser.add_argument("--endpoint", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if unknown := set(given.proxies) - set(PROXIES):
        parser.error(f"there is no proxy {unknown.pop()}")
    if given.endpoint:
        asyncio.run(endpoint(given.places, given.work))
        return
    print("| proxy | in time before | in the spike, of the capacity | of critical requests | after |\n|---|---|---|---|---|")
    for proxy in given.proxies or PROXIES:
        print(measure(proxy, given.places, given.work, given.times), flush=True)


if __name__ == "__main__":
    main()
