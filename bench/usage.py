#!/usr/bin/env python3
"""Shows that usage has the right sums at every node, and what it takes of disk, memory and time.

  cluster   five nodes in two regions under a known load, with a cut, a rolling restart and a node removed for good: `shoal usage` is exact
            at every node. Then a node is killed and loses its disk: at most its last 6 s are missing, and the report names it.
  size      one node gets requests from 100,000 clients on each of 30 days, from 1,000 of them in every hour, while libfaketime sets its wall
            clock. Then each member of a cluster is given those files as its own, as if each had seen every client, and the members copy them.

  SHOAL=target/release/shoal bench/usage.py [cluster] [size] [--clients 100000] [--days 30] [--nodes 3 5] [--keep FOLDER]

With `--keep`, the node's state stays in that folder, and a later run with it only repeats the reports.
"""

# The helpers that it imports have no annotations.
# mypy: allow-untyped-calls

import argparse
import collections
import contextlib
import datetime
import http.client
import json
import os
import random
import shutil
import signal
import socket
import statistics
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import roads
import shop
from queue_rig import until

import cluster
import node

COLUMNS = ("requests", "refused", "errors", "bytes_out", "cost")
COUNT_FILES = "*-*-*-*.v1"
LOST_SECONDS = 6
DISK_MB, MEMORY_MB, REPORT_SECONDS = 500, 100, 1

ROUTES = """
[auth.key]
type = "api_key"

[[route]]
id = "search"
match = "/search"
respond = { body = "found" }
cost = 3
limit = "30/s burst 30 per client"

[[route]]
id = "orders"
match = "/orders"
respond = { body = "none so far" }
"""

# A fixed response is no error, whatever its status, so this route has an endpoint that answers 500.
BROKEN = """
[[route]]
id = "broken"
match = "/broken"
service = "shop"
"""

ALONE = """
[node]
name = "alone"
state_dir = "{folder}/alone"
drain = {{ wait = "0s", bound = "1s" }}

[listen.main]
bind = "127.0.0.1:{port}"
bounds = {{ requests_per_connection = 1000000000 }}

[admin]
bind = "127.0.0.1:{admin}"
token = {{ file = "{folder}/operator" }}

[telemetry]
access_log = {{ to = "off" }}
"""

# By client, route and column.
Sums = collections.Counter[tuple[str, str, str]]


class Answer(NamedTuple):
    member: str
    at: float
    client: str
    route: str
    counts: tuple[int, ...]


def command(admin: int, *arguments: object) -> str:
    return str(cluster.shoal(*arguments, "--admin", f"127.0.0.1:{admin}", "--token", cluster.TOKEN))


def report(admin: int, *arguments: object) -> Any:
    return json.loads(command(admin, "usage", "-o", "json", *arguments))


def make_keys(count: int) -> dict[str, str]:
    """By client. The names are random, because numbered ones would compress too well."""
    chance = random.Random(1)
    return {f"client-{chance.getrandbits(64):016x}": f"{chance.getrandbits(128):032x}" for _ in range(count)}


def import_keys(folder: Path, admin: int, keys: dict[str, str]) -> None:
    (folder / "keys.csv").write_text("client,key\n" + "".join(f"{client},{key}\n" for client, key in keys.items()))
    command(admin, "keys", "import", folder / "keys.csv", "--source", "bench")


def stop(process: node.Node) -> None:
    process.signal(signal.SIGTERM)
    process.process.wait(30)


class Load:
    """A caller for each member, which notes what each answer has to count as. It goes on while its member stops and starts."""

    def __init__(self, members: list[cluster.Member], keys: dict[str, str]) -> None:
        self.keys, self.is_over = keys, False
        self.answers: list[Answer] = []
        self.turns = [threading.Lock() for _ in members]
        self.threads = [threading.Thread(target=self.call, args=pair, daemon=True) for pair in zip(members, self.turns)]
        for thread in self.threads:
            thread.start()

    def call(self, member: cluster.Member, turn: threading.Lock) -> None:
        chance, connection = random.Random(member.name), http.client.HTTPConnection("127.0.0.1", member.plain, timeout=10)
        while not self.is_over:
            time.sleep(0.01)
            client, route = chance.choice([*self.keys, ""]), chance.choice(["search", "orders", "broken"])
            try:
                with turn:
                    connection.request("GET", f"/{route}", headers={"x-api-key": self.keys[client]} if client else {})
                    answer = connection.getresponse()
                    length, is_refused = len(answer.read()), 400 <= answer.status < 500
                    counts = (1, is_refused, answer.status >= 500, length, 0 if is_refused else 3 if route == "search" else 1)
                    self.answers.append(Answer(member.name, time.monotonic(), client, route, counts))
            except (OSError, http.client.HTTPException):
                connection.close()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        with contextlib.ExitStack() as held:
            for turn in self.turns:
                held.enter_context(turn)
            yield


def answered(answers: list[Answer]) -> Sums:
    sums: Sums = collections.Counter()
    for answer in answers:
        sums.update({(answer.client, answer.route, column): count for column, count in zip(COLUMNS, answer.counts)})
    return sums


def reported(member: cluster.Member) -> tuple[Sums, set[str]]:
    """The sums, and the nodes of which the report says that counts may be missing."""
    page = report(member.admin, "--by", "client,route", "--since", "2d")
    sums = collections.Counter({(row["client"] or "", row["route"], column): row[column] for row in page["items"] for column in COLUMNS})
    return sums, {entry["node"] for entry in page["missing"]} | {entry["name"] for entry in page["silent"]}


def requests(sums: Sums) -> int:
    return sum(count for (_, _, column), count in sums.items() if column == "requests")


def sums_in_cluster(promises: node.Promises, folder: Path, origin: int) -> None:
    with cluster.cluster(folder, [("eu", 3), ("us", 2)], "1h", origin, rest=ROUTES + BROKEN) as members, contextlib.ExitStack() as ending:
        ways = roads.Roads([member.peer for member in members])
        ending.callback(ways.end)
        for member, port in zip(members, ways.ports):
            member.reached = port
        members[0].write("")
        for member in members[1:]:
            cluster.invite(folder, members[0], member)

        def start(member: cluster.Member) -> None:
            member.start()
            assert member.process
            ways.stand(members.index(member), member.process.pid)
            member.ready()

        def reports() -> list[tuple[Sums, set[str]]]:
            return [reported(member) for member in members if member.present()]

        def compare(event: str) -> None:
            cluster.agreed(members, 30)
            with load.paused():
                expected, got = answered(load.answers), reports()
            line = f"{event}: {requests(expected):,} requests were answered, and the nodes report {[requests(sums) for sums, _ in got]}"
            doubted = set().union(*(names for _, names in got))
            promises.keep(all(sums == expected for sums, _ in got) and not doubted, f"{line}, row by row {doubted or ''}")
            wrong = {(key, sums[key]) for sums, _ in got for key in sums | expected if sums[key] != expected[key]}
            for key, count in sorted(wrong)[:6]:
                print(f"        {key}: {count:,} reported, {expected[key]:,} answered")

        for member in members:
            start(member)
        promises.keep(cluster.agreed(members, 30) is not None, "five nodes see each other, by way of relays")
        keys = make_keys(8)
        import_keys(folder, members[0].admin, keys)
        load = Load(members, keys)
        ending.callback(setattr, load, "is_over", True)
        time.sleep(6)
        ways.divide([member.region == "us" for member in members])
        time.sleep(12)
        with load.paused():
            expected, got = answered(load.answers), reports()
        others = [{other.name for other in members if other.region != member.region} for member in members]
        is_right = all(sums <= expected and names == other for (sums, names), other in zip(got, others))
        promises.keep(is_right, f"during a cut, each side names the other, and reports {[requests(sums) for sums, _ in got]} of {requests(expected):,}")
        ways.divide([0] * len(members))
        compare("after the cut")
        for member in members:
            stop(member.process)
            start(member)
        compare("after a rolling restart")
        time.sleep(2)
        stop(members[1].process)
        shutil.rmtree(folder / members[1].name)
        compare(f"after {members[1].name} was removed with its disk")

        # Just before its next five seconds are stored, and long after the last report, which has made it store its counts.
        victim = members[3]
        time.sleep(5 + (4.8 - time.time()) % 5)
        victim.signal(signal.SIGKILL)
        killed = time.monotonic()
        shutil.rmtree(folder / victim.name)
        cluster.agreed(members, 30)
        with load.paused():
            answers, got = list(load.answers), reports()
        expected, (sums, _) = answered(answers), got[0]
        due = answered([answer for answer in answers if answer.member != victim.name or answer.at < killed - LOST_SECONDS])
        short, times = requests(expected) - requests(sums), [answer.at for answer in answers if answer.member == victim.name]
        line = f"after {victim.name} was killed and lost its disk: {short} of {requests(expected):,} requests are missing"
        promises.keep(due <= sums <= expected, f"{line}, those of its last {killed - times[-short] if short > 0 else 0:.1f} s")
        promises.keep(all(each == (sums, {victim.name}) for each in got), "all nodes have the same sums, and name that node")


def megabytes(process: node.Node) -> tuple[float, float]:
    """Resident now, and at most since the last call."""
    now, peak = (mebibytes * 2**20 / 1e6 for mebibytes in process.resident_mib())
    Path(f"/proc/{process.pid}/clear_refs").write_text("5")
    return now, peak


def disk_megabytes(state: Path) -> float:
    blocks = 0
    for file in (state / "usage").iterdir():
        with contextlib.suppress(FileNotFoundError):
            blocks += file.stat().st_blocks
    return blocks * 512 / 1e6


def processor_seconds(processes: list[node.Node]) -> float:
    fields = [Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split() for process in processes]
    return sum(int(field[11]) + int(field[12]) for field in fields) / os.sysconf("SC_CLK_TCK")


def write_alone(folder: Path) -> tuple[Path, int, int]:
    (folder / "operator").write_text(cluster.TOKEN)
    (folder / "operator").chmod(0o600)
    port, admin = node.ports(2)
    (folder / "alone.toml").write_text(ALONE.format(folder=folder, port=port, admin=admin) + ROUTES)
    return folder / "alone.toml", port, admin


def send(port: int, keys: list[str]) -> None:
    """One request with each key, several at a time on one connection."""
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        for first in range(0, len(keys), 200):
            batch, received = keys[first : first + 200], b""
            connection.sendall("".join(f"GET /orders HTTP/1.1\r\nhost: shop.test\r\nx-api-key: {key}\r\n\r\n" for key in batch).encode())
            while received.count(b"none so far") < len(batch):
                more = connection.recv(1 << 20)
                received += more
                if not more or b"HTTP/1.1 4" in more or b"HTTP/1.1 5" in more:
                    raise RuntimeError(f"not all requests were served: {received[-500:]!r}")


def fill(folder: Path, clients: int, days: int) -> dict[str, Any]:
    """Has one node count the days before today. Returns what was sent, and what the node took."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if library is None:
        raise SystemExit("`size` needs libfaketime: apt-get install faketime")
    (file, port, admin), keys, clock = write_alone(folder), make_keys(clients), folder / "clock"
    today = datetime.datetime.now(datetime.UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    first = today - datetime.timedelta(days=days)

    def set_clock(hour: int) -> None:
        # It stands just before a multiple of five seconds, so the node stores and compacts four times a second, and keeps up with the hours.
        (folder / "next").write_text(f"{first + datetime.timedelta(hours=hour):%Y-%m-%d %H}:30:04.750\n")
        (folder / "next").replace(clock)

    @contextlib.contextmanager
    def running() -> Iterator[node.Node]:
        faked = {"LD_PRELOAD": str(library), "FAKETIME_TIMESTAMP_FILE": str(clock), "FAKETIME_NO_CACHE": "1", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        with contextlib.ExitStack() as stack:
            with mock.patch.dict(os.environ, faked, TZ="UTC"):
                process = stack.enter_context(node.running(file, admin))
            yield process
            stop(process)

    set_clock(0)
    with running() as process:
        empty, _ = megabytes(process)
        import_keys(folder, admin, keys)
    with running() as process:
        # Until the allocator has given back what loading the keys took.
        time.sleep(12)
        (with_keys, _), since, disk, sent = megabytes(process), time.monotonic(), 0.0, 0
        secrets, chance = list(keys.values()), random.Random(2)
        hourly, daily = secrets[: clients // 100], secrets[clients // 100 :]
        asking = http.client.HTTPConnection("127.0.0.1", admin, timeout=60)
        for hour in range(24 * days):
            if hour % 24 == 0:
                chance.shuffle(daily)
            set_clock(hour)
            active = hourly + daily[hour % 24 :: 24]
            send(port, active)
            # Any report makes the node store its counts, here before the clock moves on.
            asking.request("GET", "/v1/usage?by=minute&since=1m", headers={"authorization": f"Bearer {cluster.TOKEN}"})
            asking.getresponse().read()
            sent, disk = sent + len(active), max(disk, disk_megabytes(folder / "alone"))
        set_clock(24 * days)
        print(f"        {sent:,} requests in {time.monotonic() - since:.0f} s", flush=True)
        time.sleep(3)
        _, peak = megabytes(process)
    load = {"clients": clients, "days": days, "since": f"{first:%Y-%m-%d}", "client": next(iter(keys)), "requests": sent}
    return load | {"empty": empty, "with_keys": with_keys, "peak": peak, "disk": disk}


def time_reports(promises: node.Promises, processes: list[node.Node], filled: dict[str, Any]) -> None:
    """Each is timed from the start of `shoal usage` to its end."""
    nodes, since = len(processes), ("--since", filled["since"])
    questions = {"one client's days": ("--client", filled["client"], "--by", "day"), "the top twenty": ("--top", 20)}
    for what, arguments in questions.items():
        times, spent = [], processor_seconds(processes)
        for turn in range(5):
            began = time.monotonic()
            page = report(processes[turn % nodes].admin, *since, *arguments)
            times.append(time.monotonic() - began)
        spent = (processor_seconds(processes) - spent) / len(times)
        if "--top" in arguments:
            is_right = (page["total"]["rows"], page["total"]["requests"]) == (filled["clients"], nodes * filled["requests"])
        else:
            is_right = [row["requests"] for row in page["items"]] == [24 * nodes] * filled["days"]
        promises.keep(is_right and not page["missing"] and not page["silent"], f"{what}: the sums are exact {page['missing'] + page['silent'] or ''}")
        line = f"{what}: {statistics.median(times):.2f} s ({min(times):.2f} to {max(times):.2f}), and {spent:.2f} s of processor time at all nodes"
        promises.keep(statistics.median(times) < REPORT_SECONDS, line)


def size_alone(promises: node.Promises, folder: Path, filled: dict[str, Any]) -> None:
    print(f"one node: {filled['empty']:.0f} MB of memory when empty, {filled['with_keys']:.0f} MB with {filled['clients']:,} keys", flush=True)
    promises.keep(filled["disk"] <= DISK_MB, f"{filled['days']} days took at most {filled['disk']:.0f} MB of disk")
    promises.keep(filled["peak"] - filled["with_keys"] <= MEMORY_MB, f"counting took at most {filled['peak'] - filled['with_keys']:.0f} MB more memory")
    file, _, admin = write_alone(folder)
    with node.running(file, admin) as process:
        time.sleep(12)
        megabytes(process)
        time_reports(promises, [process], filled)
        more = megabytes(process)[1] - filled["with_keys"]
        promises.keep(more <= MEMORY_MB, f"after a restart, reports took at most {more:.0f} MB more than the keys")


def size_in_cluster(promises: node.Promises, counted: Path, filled: dict[str, Any], nodes: int, origin: int) -> None:
    print(f"{nodes} nodes without keys, each with the files of that node under its own name", flush=True)
    regions, chance = [("eu", nodes - nodes // 2), ("us", nodes // 2)], random.Random(3)
    with node.folder() as folder, cluster.cluster(folder, regions, "1h", origin) as members:
        for member in members:
            (folder / member.name / "usage").mkdir(parents=True)
            for file in counted.glob(COUNT_FILES):
                step, begins, _ = file.name.split("-", 2)
                shutil.copy(file, folder / member.name / "usage" / f"{step}-{begins}-{chance.getrandbits(64):016x}-{member.name}.v1")
            member.start()
        for member in members:
            member.ready()

        def is_copied() -> bool:
            time.sleep(0.5)
            copies = collections.Counter(file.name for file in folder.glob(f"*/usage/{COUNT_FILES}"))
            return min(copies.values()) >= min(3, nodes)

        began = time.monotonic()
        promises.keep(until(is_copied, 300), f"three nodes have each file after {time.monotonic() - began:.0f} s")
        time.sleep(6)
        time_reports(promises, [member.process for member in members], filled)
        disk = max(disk_megabytes(folder / member.name) for member in members)
        more = max(megabytes(member.process)[1] for member in members) - filled["empty"]
        promises.keep(disk <= DISK_MB and more <= MEMORY_MB, f"a node took at most {disk:.0f} MB of disk, and {more:.0f} MB more memory than an empty one")


def size(promises: node.Promises, folder: Path, arguments: argparse.Namespace, origin: int) -> None:
    notes = folder / "filled.json"
    if not notes.exists():
        if (folder / "alone").exists():
            raise SystemExit(f"{folder} has the state of a run that did not end: remove it")
        folder.mkdir(parents=True, exist_ok=True)
        notes.write_text(json.dumps(fill(folder, arguments.clients, arguments.days)))
    filled = json.loads(notes.read_text())
    size_alone(promises, folder, filled)
    for nodes in arguments.nodes:
        size_in_cluster(promises, folder / "alone" / "usage", filled, nodes, origin)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", choices=[[], "cluster", "size"], default=[])
    parser.add_argument("--clients", type=int, default=100_000)
    parser.add_argument("--days", type=int, default=30)
    parser.add_argument("--nodes", type=int, nargs="*", default=[3, 5])
    parser.add_argument("--keep", type=Path)
    arguments = parser.parse_args()
    promises, origin = node.Promises(), shop.Endpoint(node.ports(1)[0])
    origin.fall_sick()
    try:
        if "cluster" in arguments.parts or not arguments.parts:
            with node.folder() as folder:
                sums_in_cluster(promises, folder, origin.port)
        if "size" in arguments.parts or not arguments.parts:
            with node.folder() as folder:
                size(promises, arguments.keep.resolve() if arguments.keep else folder, arguments, origin.port)
    finally:
        origin.kill()
    promises.end()


if __name__ == "__main__":
    main()
