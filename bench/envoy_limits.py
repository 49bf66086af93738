#!/usr/bin/env python3
"""Shows that two Envoys in front of three nodes get one limit, also when the owner of its key is killed, and that no decision waits.

Callers ask for three times the limit. Envoy answers 500 where it gets no decision, so each 200 is a request that shoal has admitted.
`bash .ci/run peers` installs Envoy.

  SHOAL=target/debug/shoal bench/envoy_limits.py [--envoy target/envoy/bin/envoy] [--limit 100] [--seconds 20]
"""

import argparse
import asyncio
import bisect
import contextlib
import dataclasses
import importlib
import json
import pathlib
import signal
import time
from collections.abc import Iterator
from typing import Any

import loopback

# These have no annotations.
cluster: Any = importlib.import_module("cluster")
node: Any = importlib.import_module("node")

WINDOW = 10
# Seconds of load before anything is counted, in which the first bursts pass.
SETTLE = 3
# Seconds for which the others may leave a node its share: they cannot tell a dead one from one that is cut off and still admits.
NOTICE = 5
CONNECTIONS = 32
TYPES = "type.googleapis.com/envoy.extensions"

LIMIT = """
[listen.envoy]
bind = "127.0.0.1:{port}"
serve = ["envoy_ratelimit", "health"]

[limit.api]
rate = "{limit}/s"
burst = {burst}
envoy = {{ domain = "shop", descriptor = ["generic_key=api"] }}
"""


@dataclasses.dataclass
class Answer:
    sent: float
    took: float
    status: int


def address(port: int) -> dict[str, Any]:
    return {"socket_address": {"address": "127.0.0.1", "port_value": port}}


def listener(port: int, route: dict[str, Any], filters: list[dict[str, Any]]) -> dict[str, Any]:
    router = {"name": "router", "typed_config": {"@type": f"{TYPES}.filters.http.router.v3.Router"}}
    manager = {
        "@type": f"{TYPES}.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "shop",
        "route_config": {"virtual_hosts": [{"name": "shop", "domains": ["*"], "routes": [{"match": {"prefix": "/"}, **route}]}]},
        "http_filters": [*filters, router],
    }
    return {"address": address(port), "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}]}


def endpoints(name: str, ports: list[int]) -> dict[str, Any]:
    listed = [{"endpoint": {"address": address(port)}} for port in ports]
    return {"name": name, "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": listed}]}}


@contextlib.contextmanager
def envoy(program: str, nodes: list[int], folder: pathlib.Path) -> Iterator[int]:
    """An Envoy that asks these ports in turn, and is its own origin. Yields the port for callers."""
    port, origin = node.ports(2)
    asks = {
        "@type": f"{TYPES}.filters.http.ratelimit.v3.RateLimit",
        "domain": "shop",
        "timeout": "0.25s",
        "failure_mode_deny": True,
        "rate_limit_service": {"transport_api_version": "V3", "grpc_service": {"envoy_grpc": {"cluster_name": "shoal"}}},
    }
    http2 = {"@type": f"{TYPES}.upstreams.http.v3.HttpProtocolOptions", "explicit_http_config": {"http2_protocol_options": {}}}
    probe = {"timeout": "1s", "interval": "1s", "no_traffic_interval": "1s", "healthy_threshold": 1, "unhealthy_threshold": 1}
    shoal = {
        **endpoints("shoal", nodes),
        "typed_extension_protocol_options": {"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": http2},
        "health_checks": [{**probe, "http_health_check": {"path": "/readyz", "codec_client_type": "HTTP2"}}],
    }
    limited = {"route": {"cluster": "origin", "rate_limits": [{"actions": [{"generic_key": {"descriptor_value": "api"}}]}]}}
    listeners = [listener(origin, {"direct_response": {"status": 200}}, []), listener(port, limited, [{"name": "limit", "typed_config": asks}])]
    file = folder / f"envoy-{port}.json"
    file.write_text(json.dumps({"static_resources": {"listeners": listeners, "clusters": [shoal, endpoints("origin", [origin])]}}))
    with loopback.running([program, "--disable-hot-restart", "--concurrency", "1", "-c", str(file)], port, file.with_suffix(".log")):
        yield port


async def ask(port: int, due: list[float]) -> list[Answer]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    answers = []
    for instant in due:
        await asyncio.sleep(instant - time.monotonic())
        sent = time.monotonic()
        writer.write(b"GET / HTTP/1.1\r\nhost: shop\r\n\r\n")
        # No answer has a body.
        head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 10)
        answers.append(Answer(sent, time.monotonic() - sent, int(head.split()[1])))
    writer.close()
    return answers


async def load(ports: list[int], rate: int, begin: float, seconds: float) -> list[Answer]:
    due = [begin + number / rate for number in range(int(rate * seconds))]
    callers = ports * CONNECTIONS
    answered = await asyncio.gather(*(ask(port, due[number :: len(callers)]) for number, port in enumerate(callers)))
    return sorted((answer for answers in answered for answer in answers), key=lambda answer: answer.sent)


def shares(answers: list[Answer], limit: int, since: float, until: float) -> tuple[float, float]:
    """The least and the most that was admitted in a window, as a share of the limit. A window begins every tenth of a second."""
    admitted = [answer.sent for answer in answers if answer.status == 200]
    starts = [since + step / 10 for step in range(int((until - since - WINDOW) * 10) + 1)]
    counts = [bisect.bisect(admitted, start + WINDOW) - bisect.bisect(admitted, start) for start in starts]
    return min(counts) / (limit * WINDOW), max(counts) / (limit * WINDOW)


def undecided(answers: list[Answer]) -> int:
    return sum(answer.status not in (200, 429) for answer in answers)


def summary(answers: list[Answer]) -> str:
    median, late = (1000 * node.quantile([answer.took for answer in answers], share) for share in (0.5, 0.99))
    return f"{undecided(answers)} of {len(answers)} without a decision; median {median:.1f} ms, 99 % within {late:.1f} ms"


async def with_a_kill(promises: Any, members: list[Any], ports: list[int], limit: int, seconds: int) -> None:
    named = members[0].ask("/ratelimit/status?limit=api")["cluster"]["owner"]
    owner = next(member for member in members if member.name == named)
    begin = time.monotonic() + 0.5
    since, kill, end = begin + SETTLE, begin + SETTLE + seconds, begin + SETTLE + 2 * seconds
    asyncio.get_running_loop().call_later(kill - time.monotonic(), owner.signal, signal.SIGKILL)
    answers = await load(ports, 3 * limit, begin, end - begin)
    parts = [
        ("three nodes", since, kill, 0.95),
        ("around the kill", kill - WINDOW, kill + NOTICE + WINDOW, 1 - NOTICE / WINDOW / len(members)),
        (f"from {NOTICE} s after the kill", kill + NOTICE, end, 0.95),
    ]
    for what, start, until, promised in parts:
        least, most = shares(answers, limit, start, until)
        told = summary([answer for answer in answers if start <= answer.sent < until])
        promises.keep(promised <= least and most <= 1.05, f"{what}: {least:.3f} to {most:.3f} of the limit in any {WINDOW} s; {told}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--envoy", default=str(pathlib.Path(__file__).resolve().parent.parent / "target/envoy/bin/envoy"))
    parser.add_argument("--limit", type=int, default=100, help="requests a second")
    parser.add_argument("--seconds", type=int, default=20, help=f"before the kill, and after it; at least {NOTICE + WINDOW}")
    arguments = parser.parse_args()
    if arguments.seconds < NOTICE + WINDOW or arguments.limit < 10:
        parser.error(f"--seconds is at least {NOTICE + WINDOW}, and --limit at least 10")
    promises = node.Promises()
    with node.folder() as folder, cluster.cluster(folder, [("eu", 3)], "1h", loopback.free_port()) as members:
        asked = dict(zip(members, node.ports(3), strict=True))
        for member, port in asked.items():
            with member.file.open("a") as file:
                file.write(LIMIT.format(port=port, limit=arguments.limit, burst=arguments.limit // 10))
            member.start()
        for member in members:
            member.ready()
        promises.keep(cluster.agreed(members) is not None, "three nodes see each other")
        with envoy(arguments.envoy, list(asked.values()), folder) as first, envoy(arguments.envoy, list(asked.values()), folder) as second:
            asyncio.run(with_a_kill(promises, members, [first, second], arguments.limit, arguments.seconds))
        # The new owner hangs with its connections open, so a decision that waited for it would not come.
        left = [member for member in members if member.present()]
        named = left[0].ask("/ratelimit/status?limit=api")["cluster"]["owner"]
        last, hanging = sorted(left, key=lambda member: member.name == named)
        with envoy(arguments.envoy, [asked[last]], folder) as port:
            asyncio.run(load([port], arguments.limit, time.monotonic(), 1))
            hanging.signal(signal.SIGSTOP)
            answers = asyncio.run(load([port], 3 * arguments.limit, time.monotonic(), 5))
        promises.keep(undecided(answers) == 0, f"the only other node hangs: {summary(answers)}")
    promises.end()


if __name__ == "__main__":
    main()
