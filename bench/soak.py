#!/usr/bin/env python3
"""Runs the design's load (s10) on five nodes for a long time, and judges whether their memory and open files stay level.

Every 5 s something happens, in turn: a node reloads its changed file, a document is applied with a trial, the cache is purged by route,
another document is applied at once, the cache is purged whole, and one of three nodes is restarted or, every other time, replaced.
The other two run throughout.
A node is restarted as behind a load balancer: its callers go on for a second of the drain, and come back when it is ready.
A node is replaced as a pod of a Deployment is: its successor has a new name, new ports and an empty state directory. Every other
replaced node drains, and the rest are killed once their callers have left. `forget_after` is ten minutes, as in the Helm chart.
Callers also replace their connections about once a minute.

Beyond s10, a fifth of the routes are cached for 5 s, and a small limit in shadow mode makes nodes report every caller to its owner.
Certificates of the cluster live for two minutes; probes and the comparison of endpoints have an interval of a second.

The rule: the run is cut into quarters, and the first is left to warm up. A node that was never restarted is level if the median of the
last quarter is above that of the second by at most 5 % for resident memory, and by at most 8 for open files. No request and no
change may fail. All five running nodes have to confirm each purge, and only killed ones may be named as missing.
In a run of a few minutes, tables are still filling and the verdict on memory says nothing.

  SHOAL=target/release/shoal bench/soak.py [--minutes 60] [--rate 1000] [--samples FILE]

It needs `setup.sh --peers-only`.
"""

# The helpers that it imports have no annotations.
# mypy: allow-untyped-calls

import argparse
import collections
import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import statistics
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import callers
import loads
import machine
import members
import peers
from scenarios import KEYS, ROUTES, SCENARIOS, TENANT

import cluster
import node

SCENARIO = SCENARIOS["s10"]
NODES = [("eu-1", "eu"), ("us-1", "us"), ("eu-2", "eu"), ("eu-3", "eu"), ("us-2", "us")]
LASTING = 2
"""So many of the first nodes are never restarted or replaced."""
DOCUMENTS = 10
EVENT_INTERVAL, SAMPLE_INTERVAL = 5, 2
MEMORY_GROWTH_MAX, FILES_GROWTH_MAX = 0.05, 8
EXIT_UNCONFIRMED = 7

MAIN = """
[service.origin]
endpoints = ["http://127.0.0.1:{origin}"]
protocol = "h1"
health = {{ path = "/", interval = "1s", timeout = "1s" }}
outlier = {{ interval = "1s" }}

[limit.keys]
rate = "{rate}/s"
key = "client"

[limit.scarce]
rate = "1/min"
key = "client"
mode = "shadow"

{provider}"""

ROUTE = """
[[route]]
id = "r{number}"
match = "{path}**"
headers = {{ x-tenant = "{tenant}" }}
service = "origin"
request = {{ set = {{ x-route = "version {version}" }}, remove = ["x-tenant"] }}
limit = ["keys", "scarce"]
"""

Event = tuple[str, Callable[[], object]]


class Sample(NamedTuple):
    second: float
    name: str
    mib: float
    files: int


def own_settings(version: int) -> members.Settings:
    """What a node's own file has, with a value that differs in each version."""
    rest = f'requests = {{ slow = "{1000 + version}ms" }}\n[config]\nsource = "cluster"\ntrial = ["node 1s"]\n'
    return members.Settings(SCENARIO.traced, rest, workers=2, drain="3s", forget_after="10m")


def routes(document: int, version: int) -> str:
    text = ""
    for number in range(document, ROUTES, DOCUMENTS):
        text += ROUTE.format(number=number, path=peers.route(number), tenant=TENANT, version=version)
        text += 'cache = { ttl = "5s" }\n' if number < ROUTES // 5 else ""
    return text


class Site:
    """A node with its callers. The site keeps the name of its first node."""

    def __init__(self, member: members.Member, rate: int) -> None:
        self.name, self.member, self.rate = member.name, member, rate
        self.tally: collections.Counter[str] = collections.Counter()
        self.leaving = threading.Event()
        self.thread: threading.Thread | None = None

    def begin_calls(self, until: float) -> None:
        self.leaving.clear()
        self.thread = threading.Thread(target=self.call, args=(until,))
        self.thread.start()

    def end_calls(self) -> None:
        self.leaving.set()
        if self.thread:
            self.thread.join()

    def drain(self) -> None:
        self.member.signal(signal.SIGTERM)
        time.sleep(1)
        self.end_calls()
        if code := self.member.process.process.wait(30):
            raise RuntimeError(f"{self.member.name} ended with {code}")

    def kill(self) -> None:
        self.end_calls()
        if not self.member.present():
            raise RuntimeError(f"{self.member.name} ended by itself with {self.member.process.process.returncode}")
        self.member.signal(signal.SIGKILL)

    def call(self, until: float) -> None:
        while not self.leaving.is_set() and time.monotonic() < until:
            try:
                result = self.on_new_connections(until)
            except (OSError, RuntimeError, LookupError) as error:
                print(f"the callers of {self.member.name} broke off: {error!r}", flush=True)
                self.tally["broken loads"] += 1
                self.leaving.wait(5)
                continue
            counts = {name: result[name] for name in ("done", "errors", "not_2xx", "unsent")}
            self.tally.update(counts)
            if sum(counts.values()) > counts["done"]:
                print(f"{time.strftime('%X')} {self.member.name}: {counts}", flush=True)

    def on_new_connections(self, until: float) -> dict[str, Any]:
        # Each load begins with the first caller, so it has to last until all have had their turn.
        with contextlib.closing(loads.FixedRate(SCENARIO, self.member.plain, self.rate, max(60, KEYS / self.rate), turn=1)) as load:
            self.tally.update(done=load.opening["ready"], not_2xx=load.opening["not_2xx"])
            while load.take_turn() and not self.leaving.is_set() and time.monotonic() < until:
                pass
            result: dict[str, Any] = load.result()
        # A generator that has died leaves the line of its last turn, which has no errors in it.
        return {name: result[name] for name in ("done", "errors", "not_2xx", "unsent")}


class Operator:
    """Changes the cluster, each time through another node."""

    def __init__(self, sites: list[Site], folder: Path) -> None:
        self.sites, self.folder, self.until = sites, folder, 0.0
        self.done: collections.Counter[str] = collections.Counter()
        self.failed = 0
        self.killed: set[str] = set()

    def apply(self, member: members.Member, name: str, text: str, *flags: str) -> None:
        file = self.folder / "documents" / f"{name}.toml"
        file.write_text(text)
        member.command("apply", file, "--name", name, *flags)

    def reload(self, member: members.Member, version: int) -> None:
        member.settings = own_settings(version)
        member.write(member.join)
        member.command("reload")

    def purge(self, member: members.Member, *flags: str) -> None:
        command = [str(peers.shoal_binary()), "cache", "purge", *flags, "--admin", f"127.0.0.1:{member.admin}", "--token", cluster.TOKEN]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        confirmed = {name for names in re.findall(r"^purged on (.+)", done.stdout, re.MULTILINE) for name in names.split(", ")}
        # The cluster cannot know that a killed node stays away, and names it until it has forgotten it.
        missing = set(re.findall(r"^(\S+) has not confirmed", done.stdout, re.MULTILINE))
        is_complete = confirmed == {site.member.name for site in self.sites} and missing <= self.killed
        if not is_complete or done.returncode != (EXIT_UNCONFIRMED if missing else 0):
            raise RuntimeError(f"shoal cache purge {' '.join(flags)} at {member.name}: {done.returncode}\n{done.stdout}")

    def hand_over(self, site: Site, end: Callable[[], None], successor: members.Member) -> None:
        try:
            end()
        finally:
            # A bad exit fails the event, but the run goes on with five nodes.
            if not site.member.present():
                site.member = successor
                successor.start()
                successor.process.wait_until_ready(60)
                site.begin_calls(self.until)
                members.wait_until_joined([site.member for site in self.sites])

    def replace(self, site: Site, end: Callable[[], None], number: int) -> None:
        old = site.member
        new = members.Member(self.folder, f"{site.name}-{number}", old.region, old.origin, old.settings)
        cluster.invite(self.folder, self.sites[0].member, new)
        if end == site.kill:
            self.killed.add(old.name)
        self.hand_over(site, end, new)
        shutil.rmtree(self.folder / old.name)

    def turnover(self, number: int) -> Event:
        """Three sites and four turns, so that each site meets each kind."""
        site = self.sites[LASTING + number % (len(self.sites) - LASTING)]
        if number % 2:
            return "restarts", lambda: self.hand_over(site, site.drain, site.member)
        if number % 4:
            return "replacements after SIGTERM", lambda: self.replace(site, site.drain, number)
        return "replacements after SIGKILL", lambda: self.replace(site, site.kill, number)

    def events(self, number: int) -> list[Event]:
        member = self.sites[number % len(self.sites)].member

        def change(document: int, *flags: str) -> None:
            self.apply(member, f"routes-{document}", routes(document, number), *flags)

        return [
            ("reloads", lambda: self.reload(member, number)),
            ("applies", lambda: change(2 * number % DOCUMENTS)),
            ("purges", lambda: self.purge(member, "--route", f"r{number % (ROUTES // 5)}")),
            ("applies", lambda: change((2 * number + 1) % DOCUMENTS, "--now")),
            ("purges", lambda: self.purge(member, "--all")),
            self.turnover(number),
        ]

    def work(self) -> None:
        due = time.monotonic()
        for name, event in itertools.chain.from_iterable(map(self.events, itertools.count(1))):
            due = max(due + EVENT_INTERVAL, time.monotonic())
            if due >= self.until:
                return
            time.sleep(max(0.0, due - time.monotonic()))
            try:
                event()
                self.done[name] += 1
            except RuntimeError as error:
                self.failed += 1
                print(f"{time.strftime('%X')} one of the {name} failed: {error}", flush=True)


def watch(sites: list[Site], until: float, ended: threading.Event, file: Path | None) -> list[Sample]:
    samples, begun = [], time.monotonic()
    with open(file or os.devnull, "w", buffering=1) as lines:
        while not ended.wait(SAMPLE_INTERVAL) and time.monotonic() < until:
            for site in sites:
                process = site.member.process
                # A node that is being restarted has no process, or one without memory.
                with contextlib.suppress(OSError, AttributeError):
                    files = len(os.listdir(f"/proc/{process.pid}/fd"))
                    samples.append(Sample(round(time.monotonic() - begun, 1), site.name, round(process.resident_mib()[0], 2), files))
                    lines.write(json.dumps(samples[-1]._asdict()) + "\n")
    return samples


def medians(samples: list[Sample], field: str, seconds: float, parts: int) -> list[float]:
    """One for each of so many equal parts of the run."""
    cut = [[getattr(one, field) for one in samples if int(parts * one.second / seconds) == part] for part in range(parts)]
    return [statistics.median(values) if values else float("nan") for values in cut]


def judge(promises: node.Promises, sites: list[Site], samples: list[Sample], seconds: float) -> None:
    by_node = {site.name: [one for one in samples if one.name == site.name] for site in sites}
    for field, what, digits in (("mib", "MiB resident", 1), ("files", "open files", 0)):
        print(f"{what}: the median of each eighth of the run, and the most")
        for number, (name, series) in enumerate(by_node.items()):
            eighths = "".join(f"{value:8.{digits}f}" for value in medians(series, field, seconds, 8))
            most = max((getattr(one, field) for one in series), default=float("nan"))
            print(f"  {name} {eighths}  |{most:8.{digits}f}{'' if number < LASTING else '  restarted and replaced'}")
    for name, series in list(by_node.items())[:LASTING]:
        _, early, _, late = medians(series, "mib", seconds, 4)
        line = f"{name}: {early:.1f} MiB in the second quarter, {late:.1f} in the last: {100 * (late / early - 1):+.1f} %"
        promises.keep(late <= early * (1 + MEMORY_GROWTH_MAX), line)
        _, early, _, late = medians(series, "files", seconds, 4)
        promises.keep(late <= early + FILES_GROWTH_MAX, f"{name}: {early:.0f} open files in the second quarter, {late:.0f} in the last")
    tally = sum((site.tally for site in sites), collections.Counter[str]())
    failures = {name: tally[name] for name in ("errors", "not_2xx", "unsent", "broken loads")}
    promises.keep(tally["done"] > 0 and not any(failures.values()), f"{tally['done']:,} answers; failed: {failures}")
    promises.keep(all(site.member.present() for site in sites), "all nodes run at the end")


def begin(sites: list[Site], operator: Operator, origin: int) -> None:
    everybody = [site.member for site in sites]
    members.found(everybody, "2m")
    for member in everybody:
        member.start()
    members.wait_until_joined(everybody)
    (operator.folder / "documents").mkdir()
    shutil.copy(peers.ISSUER_PEM, operator.folder / "documents")
    main = MAIN.format(origin=origin, rate=peers.RATE, provider=peers.shoal_provider(peers.ISSUER_PEM.name))
    operator.apply(everybody[0], "main", main + '[[route]]\nmatch = "/main"\nservice = "origin"\n', "--now")
    for document in range(DOCUMENTS):
        operator.apply(everybody[0], f"routes-{document}", routes(document, 0), "--now")
    for member in everybody:
        member.process.wait_until_ready(60)


def soak(promises: node.Promises, sites: list[Site], operator: Operator, seconds: float, file: Path | None) -> None:
    operator.until, ended = time.monotonic() + seconds, threading.Event()
    with ThreadPoolExecutor(1) as pool:
        try:
            watching = pool.submit(watch, sites, operator.until, ended, file)
            for site in sites:
                site.begin_calls(operator.until)
            operator.work()
            samples = watching.result()
        finally:
            ended.set()
            for site in sites:
                site.end_calls()
    judge(promises, sites, samples, seconds)
    promises.keep(operator.failed == 0, f"{', '.join(f'{count} {name}' for name, count in operator.done.items())}; {operator.failed} failed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--rate", type=int, default=1_000, help="requests a second, of all nodes together")
    parser.add_argument("--samples", type=Path, help="a file that gets every sample as a line of JSON")
    options = parser.parse_args()
    if options.rate < len(NODES):
        parser.error("--rate has to be at least one for each node")
    callers.prepare()
    promises, origin = node.Promises(), machine.free_port()
    with node.folder() as folder, machine.process(peers.origin(origin), machine.LOAD_CORE, origin, folder / "origin.log"):
        sites = [Site(members.Member(folder, name, region, origin, own_settings(0)), options.rate // len(NODES)) for name, region in NODES]
        operator = Operator(sites, folder)
        try:
            begin(sites, operator, origin)
            soak(promises, sites, operator, 60 * options.minutes, options.samples)
        finally:
            for site in sites:
                if site.member.present():
                    site.member.signal(signal.SIGKILL)
    promises.end()


if __name__ == "__main__":
    main()
