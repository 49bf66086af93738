#!/usr/bin/env python3
"""Shows that a node stays below `[node] memory`, in its cluster and alive, under loads that take a node without it past twice as much.

  heads     connections with large heads that never end
  uploads   uploads with large heads to an endpoint that does not read them
  unread    callers of HTTP/1.1 that do not read large responses
  streams   the same with a hundred HTTP/2 streams on each of a few connections
  late      the same, but the endpoint holds all responses back until every request has been admitted

Each load meets a fresh cluster of two nodes. With `--before`, it first meets that program, whose file has no `memory`.
It needs Linux and 20,000 file descriptors.

  SHOAL=target/release/shoal bench/memory.py [LOAD ...] [--before target/previous/shoal] [--memory 256]
"""

import argparse
import contextlib
import dataclasses
import functools
import http.client
import json
import multiprocessing
import os
import pathlib
import re
import resource
import selectors
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator

import loopback

TOKEN = "a token for operators, which nobody has to guess"
FILE = """
[node]
name = "{name}"
state_dir = "{folder}/{name}"
{memory}

[cluster]
name = "shop"
bind = "127.0.0.1:{peer}"
{join}

[listen.main]
bind = "127.0.0.1:{port}"
serve = ["health"]
max_connections = 19000

[service.shop]
endpoints = ["http://127.0.0.1:{endpoint}"]
pool = {{ max_connections = 9000 }}

[[route]]
match = "/**"
service = "shop"

[admin]
bind = "127.0.0.1:{admin}"
token = {{ file = "{folder}/operator" }}

[telemetry]
access_log = {{ to = "off" }}
"""

PADDING = b"".join(b"x-pad-%d: %s\r\n" % (number, b"p" * 7700) for number in range(4))
LARGE = b"HTTP/1.1 200 OK\r\ncontent-length: 10000000\r\n\r\n" + b"x" * 400_000
SMALL = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok"
HELD_SECONDS = 10.0
RECOVERY_SECONDS = 60.0


def narrow(connection: socket.socket) -> None:
    """Keeps the kernel's buffers small, as over a real network. Those of loopback would take megabytes for each connection."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)


def serve(listener: socket.socket) -> None:
    """The endpoint. It begins a large response, at `/late` only once no request has come for a second, and reads no upload."""
    events = selectors.DefaultSelector()
    events.register(listener, selectors.EVENT_READ)
    kept: list[socket.socket] = []
    late: list[socket.socket] = []

    def answer(connection: socket.socket, response: bytes) -> None:
        with contextlib.suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, len(LARGE))
            connection.send(response, socket.MSG_DONTWAIT)

    asked, until = time.monotonic(), time.monotonic() + 300
    while time.monotonic() < until:
        for key, _ in events.select(0.1):
            if key.fileobj is listener:
                events.register(listener.accept()[0], selectors.EVENT_READ)
                continue
            connection = events.unregister(key.fileobj).fileobj
            assert isinstance(connection, socket.socket)
            kept.append(connection)
            with contextlib.suppress(OSError):
                line = connection.recv(4096)
                if line.startswith(b"GET /late"):
                    late.append(connection)
                    asked = time.monotonic()
                elif line.startswith(b"GET"):
                    answer(connection, LARGE if line.startswith(b"GET /large") else SMALL)
        while late and time.monotonic() - asked > 1:
            answer(late.pop(), LARGE)


@contextlib.contextmanager
def endpoint() -> Iterator[int]:
    with socket.socket() as listener:
        narrow(listener)
        listener.bind(("127.0.0.1", 0))
        listener.listen(4096)
        process = multiprocessing.get_context("fork").Process(target=serve, args=(listener,))
        process.start()
        try:
            yield listener.getsockname()[1]
        finally:
            process.kill()
            process.join()


def streams(path: bytes) -> bytes:
    """The preface of HTTP/2 and a hundred requests. The windows are never opened again."""

    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload

    head = bytes([0x82, 0x86, 0x04, len(path)]) + path + b"\x01\x04shop"
    requests = b"".join(frame(1, 5, stream, head) for stream in range(1, 200, 2))
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"") + frame(4, 1, 0, b"") + requests


# The number of connections, and what each sends.
LOADS = {
    "heads": (16_000, b"GET / HTTP/1.1\r\nhost: shop\r\n" + PADDING),
    "uploads": (8_000, b"POST / HTTP/1.1\r\nhost: shop\r\ncontent-length: 1000000\r\n" + PADDING + b"\r\n" + b"x" * 150_000),
    "unread": (4_000, b"GET /large HTTP/1.1\r\nhost: shop\r\n\r\n"),
    "streams": (60, streams(b"/large")),
    "late": (80, streams(b"/late")),
}


@contextlib.contextmanager
def callers(port: int, count: int, sent: bytes) -> Iterator[None]:
    with contextlib.ExitStack() as held:
        for _ in range(count):
            connection = held.enter_context(socket.socket())
            narrow(connection)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, len(sent) + 4096)
            connection.settimeout(5)
            # The node may refuse it.
            with contextlib.suppress(OSError):
                connection.connect(("127.0.0.1", port))
                connection.send(sent)
        yield


def get(port: int, path: str) -> tuple[int, bytes]:
    """On a new connection. The status is 0 without a response."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
        try:
            connection.request("GET", path, headers={"authorization": f"Bearer {TOKEN}"})
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            return 0, b""


def seconds_until(condition: Callable[[], bool], most: float) -> float | None:
    began = time.monotonic()
    while time.monotonic() - began < most:
        if condition():
            return time.monotonic() - began
        time.sleep(0.1)
    return None


@dataclasses.dataclass
class Node:
    name: str
    port: int = dataclasses.field(default_factory=loopback.free_port)
    admin: int = dataclasses.field(default_factory=loopback.free_port)
    peer: int = dataclasses.field(default_factory=loopback.free_port)
    pid: int = 0

    def mebibytes(self, line: str) -> int:
        found = re.search(rf"^{line}:\s+(\d+) kB", pathlib.Path(f"/proc/{self.pid}/status").read_text(), re.MULTILINE)
        return int(found.group(1)) // 1024 if found else 0

    def members(self) -> list[str]:
        """How it sees each of them."""
        status, page = get(self.admin, "/v1/members")
        return [member["seen"] for member in json.loads(page)["items"]] if status == 200 else []


@contextlib.contextmanager
def cluster(program: str, memory: str, endpoint_port: int) -> Iterator[tuple[Node, Node]]:
    def shoal(*arguments: str) -> str:
        return subprocess.run([program, *arguments], check=True, capture_output=True, text=True).stdout.strip()

    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as running:
        folder, loaded, other = pathlib.Path(name), Node("loaded"), Node("other")

        def write(file: str, text: str) -> str:
            (folder / file).touch(0o600)
            (folder / file).write_text(text)
            return str(folder / file)

        def file_of(node: Node, join: str) -> str:
            return write(f"{node.name}.toml", FILE.format(folder=folder, memory=memory, join=join, endpoint=endpoint_port, **vars(node)))

        write("operator", TOKEN)
        first = file_of(loaded, "")
        shoal("cluster", "init", "-c", first)
        token = write("token", shoal("cluster", "token", "-c", first))
        second = file_of(other, f'join = ["127.0.0.1:{loaded.peer}"]\ntoken = {{ file = "{token}" }}')
        for node, file in [(loaded, first), (other, second)]:
            process = running.enter_context(subprocess.Popen([program, "run", "-c", file], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
            running.callback(process.kill)
            node.pid = process.pid
        if seconds_until(lambda: loaded.members() == other.members() == ["alive", "alive"] and get(loaded.port, "/readyz")[0] == 200, 30) is None:
            raise RuntimeError("the nodes form no cluster")
        yield loaded, other


@dataclasses.dataclass
class Outcome:
    peak: int = 0
    after: int = 0
    checks: int = 0
    unready: int = 0
    was_gone: bool = False
    recovery: float | None = None


def measure(program: str, memory: str, load: str) -> Outcome:
    outcome, over = Outcome(), threading.Event()
    with endpoint() as endpoint_port, cluster(program, memory, endpoint_port) as (loaded, other):

        def check() -> None:
            while not over.wait(0.2):
                outcome.checks += 1
                outcome.unready += get(loaded.port, "/readyz")[0] != 200 or not loaded.members()

        def serves(path: str) -> bool:
            return get(loaded.port, path)[0] == 200

        checking = threading.Thread(target=check)
        checking.start()
        try:
            with callers(loaded.port, *LOADS[load]):
                time.sleep(HELD_SECONDS)
        finally:
            over.set()
            checking.join()
        if memory:
            outcome.recovery = seconds_until(functools.partial(serves, "/small"), RECOVERY_SECONDS)
        status, page = get(other.admin, "/v1/events")
        outcome.was_gone = status != 200 or any(event["what"] == "gone" for event in json.loads(page)["items"])
        outcome.peak, outcome.after = loaded.mebibytes("VmHWM"), loaded.mebibytes("VmRSS")
    return outcome


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("loads", nargs="*", metavar="LOAD", default=list(LOADS))
    parser.add_argument("--before", help="a program to measure without `memory` first")
    parser.add_argument("--memory", type=int, default=256, help="in MiB")
    arguments = parser.parse_args()
    if unknown := set(arguments.loads) - set(LOADS):
        parser.error(f"no such load: {', '.join(sorted(unknown))}")
    target = os.environ.get("CARGO_TARGET_DIR", str(pathlib.Path(__file__).resolve().parent.parent / "target"))
    program = os.environ.get("SHOAL", f"{target}/release/shoal")
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    broken = 0

    def keep(is_kept: bool, line: str) -> None:
        nonlocal broken
        broken += not is_kept
        print(f"{'kept  ' if is_kept else 'BROKEN'}  {line}", flush=True)

    for load in arguments.loads:
        if arguments.before:
            peak = measure(arguments.before, "", load).peak
            keep(peak > 2 * arguments.memory, f"{load}: without `memory`, {peak} MiB at most")
        got = measure(program, f'memory = "{arguments.memory}MiB"', load)
        keep(0 < got.peak < arguments.memory, f"{load}: {got.peak} MiB at most, of {arguments.memory}")
        keep(got.unready == 0, f"{load}: /readyz and the admin API failed {got.unready} of {got.checks} checks")
        keep(not got.was_gone, f"{load}: its peer {'took' if got.was_gone else 'never took'} it for gone")
        again = "never" if got.recovery is None else f"{got.recovery:.1f} s after the load"
        keep(got.recovery is not None, f"{load}: serves again {again}, with {got.after} MiB")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
