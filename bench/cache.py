#!/usr/bin/env python3
"""Shows what the cache promises beside the cost of a hit, which is scenario s9 of bench.py.

  purge    five nodes in two regions: a purge by the admin API, or by a write, holds on all of them within 200 ms.
  tier     Redis, and then a node that owns keys, is stopped under a load of misses and continued: no request fails.
  once     1,000 misses of one URL at once on ten nodes of a region cause one fetch, with either tier.
  memory   ten times more distinct responses than fit: resident memory stays within a quarter above `memory`, beside that of a node
           without a cache under the same load; and what is asked for often stays.

  SHOAL=target/release/shoal bench/cache.py [purge] [tier] [once] [memory] [--purges 50] [--rate 1000] [--mib 32] [--workers 4] [--bodies NAME]
"""

# The helpers that it imports have no annotations, and tell mypy to ignore them.
# mypy: allow-untyped-calls

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import random
import signal
import socket
import statistics
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import shop
import store

import cluster
import node

PURGED_WITHIN = 0.2
# No part takes nearly this many seconds, unless a node hangs.
PART_MAX = 1800
CONNECTIONS = 64
MIB = 1 << 20

ROUTES = """
[[route]]
match = "GET /cached/**"
service = "shop"
cache = {is_cached}

[[route]]
match = "PUT /cached/**"
service = "shop"
"""

ALONE = """
node.workers = {workers}
listen.main.bind = "127.0.0.1:{plain}"
service.shop.endpoints = ["http://127.0.0.1:{origin}"]
admin = {{ bind = "127.0.0.1:{admin}", metrics = "open" }}
telemetry.access_log.to = "off"
cache.memory = "{mib}MiB"
"""


class Origin(shop.Endpoint):
    """Answers /cached/SIZE/DELAY/NAME after DELAY ms with SIZE bytes, which begin with the count of writes, the name and the variant."""

    async def answer(self, listener: socket.socket) -> None:
        writes = 0

        async def converse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            nonlocal writes
            with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
                while True:
                    head = (await reader.readuntil(b"\r\n\r\n")).decode()
                    method, path, _ = head.split(" ", 2)
                    if method == "PUT":
                        writes += 1
                        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
                        continue
                    self.asked.value += 1
                    size, delay, name = path.split("/")[2:]
                    variant = head.partition("x-variant: ")[2].partition("\r")[0]
                    body = f"{writes} {name} {variant} ".ljust(int(size), "x")
                    if int(delay):
                        await asyncio.sleep(int(delay) / 1000)
                    fields = "content-type: text/plain\r\ncache-control: max-age=3600\r\n" + ("vary: x-variant\r\n" if variant else "")
                    writer.write(f"HTTP/1.1 200 OK\r\n{fields}content-length: {len(body)}\r\n\r\n{body}".encode())

        async with await asyncio.start_server(converse, sock=listener, backlog=1024) as server:
            await server.serve_forever()


class Resource(NamedTuple):
    name: str
    size: int = 1024
    delay_ms: int = 0
    variant: str = ""

    @property
    def path(self) -> str:
        return f"/cached/{self.size}/{self.delay_ms}/{self.name}"


class Answer(NamedTuple):
    status: int
    head: str
    body: bytes

    @property
    def is_hit(self) -> bool:
        return "cache-status: shoal; hit" in self.head

    @property
    def writes(self) -> int:
        return int(self.body.split(b" ", 1)[0])


class WrongAnswer(Exception):
    pass


class Caller:
    """One connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def send(self, line: str, fields: str = "host: shop.test\r\n", body: str = "") -> Answer:
        self.writer.write(f"{line} HTTP/1.1\r\n{fields}\r\n{body}".encode())
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower()
        length = int(head.partition("content-length: ")[2].partition("\r")[0] or 0)
        answer = Answer(int(head[9:12]), head, await self.reader.readexactly(length))
        if answer.status >= 300:
            raise WrongAnswer(f"{line}: {answer.status} {answer.body[:200]!r}")
        if "connection: close" in head:
            address = self.writer.get_extra_info("peername")
            self.writer.close()
            self.reader, self.writer = await asyncio.open_connection(*address)
        return answer

    async def get(self, resource: Resource) -> Answer:
        variant = f"x-variant: {resource.variant}\r\n" if resource.variant else ""
        answer = await self.send(f"GET {resource.path}", f"host: shop.test\r\n{variant}")
        if len(answer.body) != resource.size or answer.body.split(b" ", 3)[1:3] != [resource.name.encode(), resource.variant.encode()]:
            raise WrongAnswer(f"{resource}: {len(answer.body)} bytes, {answer.body[:60]!r}")
        return answer


@contextlib.asynccontextmanager
async def connected(ports: list[int]) -> AsyncIterator[list[Caller]]:
    callers = [Caller(*await asyncio.open_connection("127.0.0.1", port)) for port in ports]
    try:
        yield callers
    finally:
        for caller in callers:
            caller.writer.close()


def wait_for_tier(members: list[cluster.Member]) -> None:
    def has_tier(member: cluster.Member) -> bool:
        page = member.ask("/v1/cache")
        return bool(page["redis_connected"] or page["peers"] == sum(other.region == member.region for other in members) - 1)

    until = time.monotonic() + 30
    while cluster.agreed(members, 1) is None or not all(map(has_tier, members)):
        if time.monotonic() > until:
            raise RuntimeError(f"the nodes do not find each other or their tier: {[member.ask('/v1/cache') for member in members]}")
        time.sleep(0.1)


def unanswered(members: list[cluster.Member]) -> int:
    """How many questions the tier has not answered within `wait`."""
    return int(sum(member.process.metric('shoal_cache_region_questions_total{result="failed"}') for member in members if member.process))


@contextlib.contextmanager
def started(origin: Origin, regions: dict[str, int], tier: str) -> Iterator[tuple[list[cluster.Member], store.Redis | None]]:
    """A cluster whose nodes have all found their tier, and its Redis if that is the tier."""
    with contextlib.ExitStack() as held:
        rest, redis = ROUTES.format(is_cached="true") + f'[cache]\nregion = "{tier}"\n', None
        if tier == "redis":
            redis = store.Redis(node.ports(1)[0])
            held.callback(redis.kill)
            rest += f'[redis]\naddress = "127.0.0.1:{redis.port}"\n'
        members = held.enter_context(cluster.cluster(held.enter_context(node.folder()), regions.items(), "1h", origin.port, rest=rest))
        for member in members:
            member.start()
        for member in members:
            member.ready()

        wait_for_tier(members)
        yield members, redis


def spread(seconds: list[float]) -> str:
    return f"median {1000 * statistics.median(seconds):.1f} ms, at most {1000 * max(seconds):.1f} ms"


async def purge(promises: node.Promises, origin: Origin, arguments: argparse.Namespace) -> None:
    resource = Resource("purged")

    async def by_admin(member: cluster.Member) -> None:
        order = json.dumps({"urls": [resource.path]})
        fields = f"host: 127.0.0.1:{member.admin}\r\nauthorization: Bearer {cluster.TOKEN}\r\n"
        fields += f"content-type: application/json\r\ncontent-length: {len(order)}\r\n"
        async with connected([member.admin]) as [operator]:
            done = json.loads((await operator.send("POST /v1/cache/purge", fields, order)).body)
        if done["unconfirmed"]:
            raise WrongAnswer(f"not all have confirmed: {done}")

    async def write(port: int) -> None:
        async with connected([port]) as [writer]:
            await writer.send(f"PUT {resource.path}", "host: shop.test\r\ncontent-length: 0\r\n")

    async def renewed(caller: Caller, old: int, since: float) -> float:
        while (await caller.get(resource)).writes == old and time.monotonic() < since + 5:
            await asyncio.sleep(0.001)
        return time.monotonic() - since

    for tier, way in itertools.product(("peers", "redis"), ("the admin API", "a write")):
        with started(origin, {"eu": 3, "us": 2}, tier) as (members, _):
            took, relapses = [], 0
            async with connected([member.plain for member in members]) as callers:
                for member in itertools.islice(itertools.cycle(members), arguments.purges):
                    old = min([(await caller.get(resource)).writes for caller in callers])
                    if way == "the admin API":
                        await write(origin.port)
                    # A purge should meet the timers of the nodes at any point of their period.
                    await asyncio.sleep(random.uniform(0.02, 0.12))
                    before = [await caller.get(resource) for caller in callers]
                    if not all(answer.is_hit and answer.writes == old for answer in before):
                        raise WrongAnswer(f"not all nodes have the old body before the purge: {[answer.head for answer in before]}")
                    since = time.monotonic()
                    purging = asyncio.create_task(by_admin(member) if way == "the admin API" else write(member.plain))
                    took.append(max(await asyncio.gather(*(renewed(caller, old, since) for caller in callers))))
                    await purging
                    relapses += sum([(await caller.get(resource)).writes == old for caller in callers])
        line = f"{tier}: {len(took)} purges by {way}, until all five serve the new body: {spread(took)}; {relapses} old bodies afterwards"
        promises.keep(max(took) <= PURGED_WITHIN and not relapses, line)


async def misses(ports: list[int], rate: int, seconds: float, name: str) -> tuple[list[float], list[str]]:
    """Asks each node once for each of many new URLs. Returns latencies, from when each request was due, and failures."""
    latencies, failures = [], []
    begun = time.monotonic() + 0.2

    async def ask(place: int) -> None:
        caller = None
        # The count of connections is a multiple of that of the nodes, so each stays with one.
        for number in range(place, int(rate * seconds), CONNECTIONS * len(ports)):
            due = begun + number / rate
            await asyncio.sleep(due - time.monotonic())
            try:
                async with asyncio.timeout(shop.PATIENCE):
                    caller = caller or Caller(*await asyncio.open_connection("127.0.0.1", ports[place % len(ports)]))
                    await caller.get(Resource(f"{name}-{number // len(ports)}"))
            except (OSError, EOFError, WrongAnswer) as error:
                failures.append(repr(error))
                caller = None
            latencies.append(time.monotonic() - due)
        if caller:
            caller.writer.close()

    await asyncio.gather(*map(ask, range(CONNECTIONS * len(ports))))
    return latencies, failures


async def tier(promises: node.Promises, origin: Origin, arguments: argparse.Namespace) -> None:
    phases = [("answers", None, 3), ("is stopped", signal.SIGSTOP, 8), ("goes on", signal.SIGCONT, 8), ("answers again", None, 3)]
    for kind in ("redis", "peers"):
        with started(origin, {"eu": 3}, kind) as (members, redis):
            # Nobody asks the third node, which owns a third of the keys.
            ports, victim = [member.plain for member in members[:2]], redis or members[2]
            for place, (what, fault, seconds) in enumerate(phases):
                if fault:
                    # In the midst of requests.
                    asyncio.get_running_loop().call_later(1, victim.signal, fault)
                before = origin.asked.value
                latencies, failures = await misses(ports, arguments.rate, seconds, f"{kind}-{place}")
                each = (origin.asked.value - before) * len(ports) / len(latencies)
                line = f"{'Redis' if redis else 'a peer'} {what}: {len(failures)} of {len(latencies)} requests failed; {spread(latencies)}, "
                line += f"{sum(latency > 0.05 for latency in latencies)} over 50 ms; {each:.2f} fetches a URL {failures[:2] or ''}"
                # Two fetches a URL would say that the tier is not in use.
                promises.keep(not failures and (fault is not None or each < 1.1), line)


async def once(promises: node.Promises, origin: Origin, _: argparse.Namespace) -> None:
    for kind in ("peers", "redis"):
        with started(origin, {"eu": 10}, kind) as (members, _redis):
            async with connected([member.plain for member in members] * 100) as callers:
                for delay_ms in (0, 200):
                    fetches, took, late = [], [], unanswered(members)
                    for number in range(10):
                        wait_for_tier(members)
                        resource, before, since = Resource(f"{kind}-{number}", delay_ms=delay_ms), origin.asked.value, time.monotonic()
                        await asyncio.gather(*(caller.get(resource) for caller in callers))
                        took.append(time.monotonic() - since)
                        fetches.append(origin.asked.value - before)
                    line = f"{kind}: {len(callers)} misses at once on {len(members)} nodes, of an endpoint that takes {delay_ms} ms, ten times: "
                    line += f"{fetches} fetches; all answered after {spread(took)}; the tier was late {unanswered(members) - late} times"
                    promises.keep(set(fetches) == {1}, line)


BODIES: dict[str, Callable[[str], Resource]] = {
    "100B": lambda name: Resource(name, 100),
    "1KiB": lambda name: Resource(name, 1024),
    "20KiB": lambda name: Resource(name, 20 * 1024),
    # From 100 B to 256 KiB, with as many in each power of two.
    "mixed": lambda name: Resource(name, int(100 * (256 * 1024 / 100) ** random.Random(name).random())),
    "variants": lambda name: Resource("varies", variant=name),
}


async def ask_for(callers: list[Caller], body: Callable[[str], Resource], names: list[str]) -> set[str]:
    """Returns the names that were no hits."""
    left, missed = iter(names), set()

    async def ask(caller: Caller) -> None:
        for name in left:
            if not (await caller.get(body(name))).is_hit:
                missed.add(name)

    await asyncio.gather(*map(ask, callers))
    return missed


class Flooded(NamedTuple):
    fit: int
    peak_mib: float
    counted_mib: float
    often_hits: float


async def flood(folder: Path, origin: Origin, arguments: argparse.Namespace, body: Callable[[str], Resource], fit: int | None) -> Flooded:
    """Asks a new node for ten times what fits. Without `fit` it has a cache, which says how many responses that is."""
    (plain, admin), file = node.ports(2), folder / "shoal.toml"
    text = ALONE.format(workers=arguments.workers, plain=plain, origin=origin.port, admin=admin, mib=arguments.mib)
    file.write_text(text + ROUTES.format(is_cached=json.dumps(fit is None)))
    with node.running(file, admin) as running:
        async with connected([plain] * CONNECTIONS) as callers:
            sample = [f"sample-{number}" for number in range(8 * arguments.mib)]
            await ask_for(callers, body, sample)
            fit = fit or int(len(sample) * arguments.mib * MIB / running.metric("shoal_cache_used_bytes"))
            often, missed = [f"often-{number}" for number in range(fit // 10)], []
            # The often asked ones come when the cache is full, and then after each flood of twice its size, which an LRU would not survive.
            for turn in range(5):
                await ask_for(callers, body, [f"once-{turn}-{number}" for number in range(2 * fit)])
                for _ in range(3 if turn == 0 else 1):
                    missed.append(len(await ask_for(callers, body, often)))
        return Flooded(fit, running.resident_mib()[1], running.metric("shoal_cache_used_bytes") / MIB, 1 - sum(missed[3:]) / (4 * len(often)))


async def memory(promises: node.Promises, origin: Origin, arguments: argparse.Namespace) -> None:
    for name in arguments.bodies or BODIES:
        with node.folder() as folder:
            cached = await flood(folder, origin, arguments, BODIES[name], None)
            own = await flood(folder, origin, arguments, BODIES[name], cached.fit)
        times = (cached.peak_mib - own.peak_mib) / arguments.mib
        line = f"{name}: {10 * cached.fit:,} distinct responses: at most {cached.peak_mib:.1f} MiB resident, without a cache {own.peak_mib:.1f}; "
        promises.keep(times <= 1.25, f"{line}the difference is {times:.2f} times {arguments.mib} MiB, of which it counts {cached.counted_mib:.1f} as used")
        promises.keep(cached.often_hits >= 0.95, f"{name}: {cached.often_hits:.1%} of the requests for {cached.fit // 10:,} often asked ones were hits meanwhile")


def main() -> None:
    parts = {part.__name__: part for part in (purge, tier, once, memory)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", choices=[[], *parts], default=[])
    parser.add_argument("--purges", type=int, default=50, help="of each kind")
    parser.add_argument("--rate", type=int, default=1000, help="requests a second while a tier is stopped")
    parser.add_argument("--mib", type=int, default=32, help="`memory` of the cache that is flooded")
    parser.add_argument("--workers", type=int, default=4, help="of the node that is flooded")
    parser.add_argument("--bodies", action="append", choices=list(BODIES), help="with which it is flooded; all where none is named")
    arguments = parser.parse_args()
    promises, origin = node.Promises(), Origin(node.ports(1)[0])
    try:
        for name in arguments.parts or parts:
            asyncio.run(asyncio.wait_for(parts[name](promises, origin, arguments), PART_MAX))
            print(f"        load {os.getloadavg()[0]:.1f}", flush=True)
    finally:
        origin.kill()
    promises.end()


if __name__ == "__main__":
    main()
