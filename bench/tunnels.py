#!/usr/bin/env python3
"""Measures TCP proxying beside nginx's `stream` and HAProxy's `mode tcp`, each with one thread and its default buffers.

tunnels.py [NAME…]   CPU time in alternating rounds, and the memory of a quiet connection; fails if shoal misses an aim
"""

# mypy: allow-untyped-calls

import argparse
import contextlib
import multiprocessing
import os
import resource
import select
import socket
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import machine
import peers
from shapes import SHOAL, resident_kib, write

PROXIES = ["nginx", "haproxy", "shoal"]
ROUNDS = 7
MESSAGE = b"x" * 64
MIB = 1 << 20
QUIET_CONNECTIONS = 5000
QUIET_KIB_MAX = 4
TIMEOUT = 30

NGINX_PROGRAM = Path(os.environ.get("NGINX", peers.HOME / "conda/sbin/nginx")).absolute()
# Where conda-forge and Debian have it. Other builds have it built in.
STREAM_MODULE = NGINX_PROGRAM.parent.parent / "lib/nginx/modules/ngx_stream_module.so"

NGINX = """{module}
daemon off; master_process off; pid {here}/nginx.pid; error_log stderr crit; events {{ worker_connections 12000; }}
stream {{ server {{ listen 127.0.0.1:{port}; proxy_half_close on; proxy_pass 127.0.0.1:{endpoint}; }} }}
"""

HAPROXY = """
global
    nbthread 1
    maxconn 6000
listen tunnel
    mode tcp
    timeout connect 5s
    timeout client 1h
    timeout server 1h
    bind 127.0.0.1:{port}
    server echo 127.0.0.1:{endpoint}
"""

NODE = """
node.workers = 1
admin.enabled = false
telemetry.access_log.to = "off"
listen.main.bind = "127.0.0.1:{port}"
service.echo.endpoints = ["tcp://127.0.0.1:{endpoint}"]
tunnel = [{{ listen = "main", service = "echo" }}]
"""


class Proxy(NamedTuple):
    pid: int
    port: int


def echo(listener: socket.socket) -> None:
    """Sends back what it gets. A write may block, because callers read all the time."""
    connections: dict[int, socket.socket] = {}
    buffer = memoryview(bytearray(256 << 10))
    poll = select.epoll()
    poll.register(listener, select.EPOLLIN)

    while True:
        for number, _ in poll.poll():
            if number == listener.fileno():
                connection = listener.accept()[0]
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                connections[connection.fileno()] = connection
                poll.register(connection, select.EPOLLIN)
                continue

            with contextlib.suppress(ConnectionError):
                if size := connections[number].recv_into(buffer):
                    connections[number].sendall(buffer[:size])
                    continue
            poll.unregister(number)
            connections.pop(number).close()


@contextlib.contextmanager
def endpoint() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0), backlog=4096) as listener:
        server = multiprocessing.get_context("fork").Process(target=echo, args=[listener], daemon=True)
        server.start()
        try:
            yield listener.getsockname()[1]
        finally:
            server.kill()
            server.join()


def command(name: str, port: int, endpoint_port: int) -> list[str]:
    module = f"load_module {STREAM_MODULE};" if STREAM_MODULE.exists() else ""
    text = {"nginx": NGINX, "haproxy": HAPROXY, "shoal": NODE}[name]
    file = write(name, text.format(port=port, endpoint=endpoint_port, module=module, here=Path.cwd()))
    return {
        "nginx": [str(NGINX_PROGRAM), "-e", "stderr", "-g", "user daemon daemon;", "-c", file],
        "haproxy": ["haproxy", "-db", "-f", file],
        "shoal": [SHOAL, "run", "-c", file],
    }[name]


@contextlib.contextmanager
def proxies() -> Iterator[dict[str, Proxy]]:
    """Starts all three. Each has its own endpoint, so that none has to search for ports among the closed connections of another."""
    with contextlib.ExitStack() as running:
        started = {}
        for name in PROXIES:
            endpoint_port = running.enter_context(endpoint())
            port = machine.free_port()
            pid = running.enter_context(machine.process(command(name, port, endpoint_port), machine.PROXY_CORE, port, f"{name}.log"))
            started[name] = Proxy(pid, port)

        # A start leaves work behind.
        time.sleep(2)
        yield started


@contextlib.contextmanager
def connected(port: int, count: int) -> Iterator[list[socket.socket]]:
    with contextlib.ExitStack() as held:
        connections = [held.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT)) for _ in range(count)]
        for connection in connections:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        yield connections


def receive(connection: socket.socket, size: int, buffer: bytearray) -> None:
    while size > 0:
        received = connection.recv_into(buffer)
        if not received:
            raise SystemExit(f"a connection has ended {size} bytes early")
        size -= received


def exchange(connections: list[socket.socket]) -> None:
    """Sends a message on each connection, and waits until all have come back."""
    buffer = bytearray(len(MESSAGE))
    for connection in connections:
        connection.sendall(MESSAGE)
    for connection in connections:
        receive(connection, len(MESSAGE), buffer)


def bulk(port: int) -> int:
    count, mib_each, chunk = 4, 24, bytes(MIB)

    def send(connection: socket.socket) -> None:
        for _ in range(mib_each):
            connection.sendall(chunk)

    with connected(port, count) as connections, ThreadPoolExecutor(2 * count) as threads:
        jobs = [threads.submit(receive, connection, mib_each * MIB, bytearray(MIB)) for connection in connections]
        jobs += [threads.submit(send, connection) for connection in connections]
        for job in jobs:
            job.result()
    return 2 * count * mib_each


def small_messages(port: int) -> int:
    count, turns = 50, 160
    with connected(port, count) as connections:
        for _ in range(turns):
            exchange(connections)
    return count * turns


def new_connections(port: int) -> int:
    count, turns = 25, 40
    for _ in range(turns):
        with connected(port, count) as connections:
            exchange(connections)
    return count * turns


class Shape(NamedTuple):
    # Takes the proxy's port, and returns how many units it has relayed.
    load: Callable[[int], int]
    unit: str
    ratio_max: float


SHAPES = {
    "bulk": Shape(bulk, "MiB", 1.1),
    "small-messages": Shape(small_messages, "round trip", 1.1),
    "new-connections": Shape(new_connections, "connection", 1.3),
}


def microseconds(shape: Shape, proxy: Proxy) -> float:
    before: float = machine.cpu_seconds(proxy.pid)
    units = shape.load(proxy.port)
    # Closing the last connections counts too.
    time.sleep(0.05)
    after: float = machine.cpu_seconds(proxy.pid)
    return (after - before) / units * 1e6


def report(title: str, figure: str, aim: str, is_met: bool, details: str) -> bool:
    print(f"{title:16} {figure:32} aim {aim:5} {'met' if is_met else 'MISSED':6}  {details}", flush=True)
    return is_met


def cpu(title: str) -> bool:
    shape = SHAPES[title]
    took: dict[str, list[float]] = {name: [] for name in PROXIES}
    with proxies() as started:
        for number in range(ROUNDS):
            for name in PROXIES[:: -1 if number % 2 else 1]:
                took[name].append(microseconds(shape, started[name]))

    medians = {name: statistics.median(times) for name, times in took.items()}
    best = min(medians.keys() - {"shoal"}, key=medians.__getitem__)
    ratios = [ours / theirs for ours, theirs in zip(took["shoal"], took[best])]
    ratio = statistics.median(ratios)

    figure = f"{ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f}) of {best}"
    times = "  ".join(f"{name} {median:.1f}" for name, median in medians.items())
    return report(title, figure, str(shape.ratio_max), ratio <= shape.ratio_max, f"{times} µs per {shape.unit}")


def quiet() -> bool:
    # Fewer than the backlog of a listener.
    batch = 50
    with proxies() as started, contextlib.ExitStack() as held:
        before = {name: resident_kib(proxy.pid) for name, proxy in started.items()}
        batches = []
        for proxy in started.values():
            for _ in range(QUIET_CONNECTIONS // batch):
                batches.append(held.enter_context(connected(proxy.port, batch)))
                exchange(batches[-1])

        # Allocators return freed memory after some seconds.
        time.sleep(13)
        kib = {name: (resident_kib(proxy.pid) - before[name]) / QUIET_CONNECTIONS for name, proxy in started.items()}

        # A proxy that had closed them would look small.
        for connections in batches:
            exchange(connections)

    sizes = "  ".join(f"{name} {size:.1f}" for name, size in kib.items())
    return report("quiet", f"{kib['shoal']:.2f} KiB", f"{QUIET_KIB_MAX} KiB", kib["shoal"] <= QUIET_KIB_MAX, f"{sizes} KiB per connection")


def main() -> None:
    known = [*SHAPES, "quiet"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", help=", ".join(known))
    names = parser.parse_args().names or known
    if not set(names) <= set(known):
        parser.error(f"the names are {', '.join(known)}")

    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    # The endpoints inherit it.
    os.sched_setaffinity(0, {machine.LOAD_CORE})
    print(*machine.facts([[str(NGINX_PROGRAM), "-v"], ["haproxy", "-v"], [SHOAL, "version"]]), sep="\n", flush=True)

    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        are_met = [quiet() if name == "quiet" else cpu(name) for name in names]
    sys.exit(0 if all(are_met) else 1)


if __name__ == "__main__":
    main()
