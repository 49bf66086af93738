"""A cluster of shoal under the design's load: its members' files, and for bench.py the one that is measured with the others beside it."""

# The helpers that it imports have no annotations.
# mypy: allow-untyped-calls

import contextlib
import re
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import machine
import peers
from documents import until
from scenarios import Scenario

import cluster

FILE = """
[node]
name = "{member.name}"
region = "{member.region}"
state_dir = "{member.name}"
workers = {settings.workers}
drain = {{ wait = "{settings.drain}", bound = "1s" }}

[cluster]
name = "bench"
bind = "127.0.0.1:{member.peer}"
forget_after = "{settings.forget_after}"
{member.join}

[listen.main]
bind = "127.0.0.1:{member.plain}"
http = ["h1"]
tls = {{ cert = "{peers.CERT}", key = "{peers.KEY}" }}
bounds = {{ requests_per_connection = {peers.FOREVER} }}

[admin]
bind = "127.0.0.1:{member.admin}"
token = {{ file = "operator" }}
metrics = "open"

[telemetry]
access_log = {{ to = {settings.log}, success = "100%", errors = "100%" }}
otlp = {{ endpoint = "http://127.0.0.1:{member.origin}", sample = "{settings.traced}" }}
{settings.rest}
"""


@dataclass(frozen=True)
class Settings:
    traced: str
    rest: str
    """The end of the file; it begins within `[telemetry]`."""
    workers: int = 1
    drain: str = "0s"
    log: str = '"stdout"'
    forget_after: str = "24h"


class Member(cluster.Member):
    process: Any

    def __init__(self, folder: Path, name: str, region: str, origin: int, settings: Settings) -> None:
        self.settings, self.join = settings, ""
        super().__init__(folder, name, region, origin)

    def write(self, join: str) -> None:
        self.join = join
        # A node that watches its file must not read half of it.
        partial = self.file.with_suffix(".partial")
        partial.write_text(FILE.format(member=self, settings=self.settings, peers=peers))
        partial.rename(self.file)

    def command(self, *arguments: object) -> None:
        cluster.shoal(*arguments, "--admin", f"127.0.0.1:{self.admin}", "--token", cluster.TOKEN)

    def is_seeing(self, names: set[str]) -> bool:
        try:
            return bool(self.sees() == names)
        except OSError:
            return False


def found(members: Sequence[Member], certificate_life: str) -> None:
    """Makes the first member the seed of a new cluster, and gives the others a token to join it."""
    first = members[0]
    (first.folder / "operator").touch(0o600)
    (first.folder / "operator").write_text(cluster.TOKEN)
    init = ("cluster", "init", "-c", first.file, "--certificate-life", certificate_life)
    cluster.shoal(*init)
    for region in sorted({member.region for member in members} - {first.region}):
        cluster.shoal(*init, "--region", region)
    for member in members[1:]:
        cluster.invite(first.folder, first, member)


def wait_until_joined(members: Sequence[Member]) -> None:
    names = {member.name for member in members}
    until("the members see each other", lambda: all(member.is_seeing(names) for member in members))


@contextlib.contextmanager
def measured(scenario: Scenario, port: int, origin: int, metrics: int, tool: Sequence[str] = (), others: list[int] | None = None) -> Iterator[int]:
    """Yields the process of the node that listens on `port`, alone on the proxy's core and under `tool`.

    The other nodes run on the core of the load, and their processes are added to `others`.
    """
    folder = peers.empty_folder("cluster")
    settings = Settings(scenario.traced, peers.shoal_served(scenario, origin))
    members = [Member(folder, f"node-{number}", "eu", origin, settings) for number in range(scenario.nodes)]
    loaded = members[-1]
    loaded.plain, loaded.admin = port, metrics
    loaded.settings = Settings(settings.traced, settings.rest, log=f'{{ file = "{peers.log_of("shoal")}" }}')
    found(members, "24h")
    with contextlib.ExitStack() as held:

        def start(member: Member, core: int, under: Sequence[str]) -> int:
            command = [*under, str(peers.shoal_binary()), "run", "-c", str(member.file)]
            return int(held.enter_context(machine.process(command, core, member.plain, member.file.with_suffix(".log"))))

        beside = [start(member, machine.LOAD_CORE, ()) for member in members[:-1]]
        pid = start(loaded, machine.PROXY_CORE, tool)
        wait_until_joined(members)
        if others is not None:
            others.extend(beside)
        yield pid
        # A node that has lost its cluster counts alone, which may be cheaper.
        if not loaded.is_seeing({member.name for member in members}):
            raise RuntimeError("the measured node does not see its cluster at the end")


def decided_as_cluster(admin: int) -> int:
    """How many requests a node's limits have decided about by the counts of all nodes."""
    with urllib.request.urlopen(f"http://127.0.0.1:{admin}/metrics", timeout=5) as answer:
        counts = re.findall(r'^shoal_ratelimit_decisions_total\{.*basis="cluster".*\} (\d+)', answer.read().decode(), re.MULTILINE)
    return sum(map(int, counts))
