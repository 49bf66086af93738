#!/usr/bin/env python3
"""Measures how long light callers wait while one HTTP/2 connection carries most of the load, in shoal and in nginx with two workers each.

The heavy connection keeps 100 streams open, as fast as they are answered. Sixteen connections of HTTP/1.1 ask 30 times a second each.
Nothing is pinned, so on a small machine the figures include waiting for a core. They are medians over the rounds.

  SHOAL=target/release/shoal bench/heavy_connection.py [--rounds 7] [--seconds 3]

It needs `setup.sh --peers-only`.
"""

# The helpers that it imports have no annotations.
# mypy: allow-untyped-calls

import argparse
import contextlib
import re
import statistics
import subprocess
from collections.abc import Iterator
from pathlib import Path

import machine
import peers

import node

SHOAL = """
node = {{ workers = 2, drain.wait = "0s" }}
admin.enabled = false
telemetry.access_log.to = "off"
listen.light = {{ bind = "127.0.0.1:{light}", bounds.requests_per_connection = {forever} }}
listen.heavy = {{ bind = "127.0.0.1:{heavy}", http = ["h2"], bounds.requests_per_connection = {forever} }}
service.origin.endpoints = ["http://127.0.0.1:{origin}"]
route = [{{ match = "/**", service = "origin" }}]
"""

NGINX = """
worker_processes 2; daemon off; pid {folder}/nginx.pid; error_log /dev/null;
events {{ worker_connections 4096; }}
http {{
    access_log off; keepalive_requests {forever};
    upstream origin {{ server 127.0.0.1:{origin}; keepalive 512; keepalive_requests {forever}; }}
    server {{
        listen 127.0.0.1:{light} reuseport; listen 127.0.0.1:{heavy} http2 reuseport;
        location / {{ proxy_pass http://origin; proxy_http_version 1.1; proxy_set_header Connection ""; }}
    }}
}}
"""


@contextlib.contextmanager
def running(command: list[str], port: int, log: Path) -> Iterator[None]:
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as server:
        try:
            machine.wait_for(port, server, log)
            yield
        finally:
            server.terminate()


def answered(printed: str) -> int:
    found = re.search(r"status codes: ([1-9]\d*) 2xx, 0 3xx, 0 4xx, 0 5xx", printed)
    if not found:
        raise RuntimeError(f"not all requests were answered with 200:\n{printed}")
    return int(found[1])


def light_p99(port: int, seconds: int, log: Path) -> float:
    """In milliseconds."""
    log.unlink(missing_ok=True)
    command = ["h2load", "--h1", "-c16", "--rps=30", f"-D{seconds}", f"--log-file={log}", f"http://127.0.0.1:{port}/"]
    answered(subprocess.check_output(command, text=True))
    return statistics.quantiles([int(line.split()[2]) / 1000 for line in log.read_text().splitlines()], n=100)[-1]


def measure(light: int, heavy: int, seconds: int, log: Path) -> tuple[float, float, float]:
    """The p99 alone, the p99 beside the heavy connection, and that connection's requests a second."""
    alone = light_p99(light, seconds, log)
    with subprocess.Popen(["h2load", "-c1", "-m100", f"-D{seconds}", f"http://127.0.0.1:{heavy}/"], stdout=subprocess.PIPE, text=True) as load:
        beside = light_p99(light, seconds, log)
        return alone, beside, answered(load.communicate()[0]) / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=3, help="of each measurement")
    options = parser.parse_args()
    origin, light, heavy = node.ports(3)
    with node.folder() as folder, running(peers.origin(origin), origin, folder / "origin.log"):
        for name, text in (("shoal.toml", SHOAL), ("nginx.conf", NGINX)):
            (folder / name).write_text(text.format(folder=folder, origin=origin, light=light, heavy=heavy, forever=peers.FOREVER))
        commands = {
            "shoal": [str(peers.shoal_binary()), "run", "-c", str(folder / "shoal.toml")],
            "nginx": ["nginx", "-c", str(folder / "nginx.conf")],
        }
        rounds: dict[str, list[tuple[float, float, float]]] = {name: [] for name in commands}
        for number in range(options.rounds):
            for name in sorted(commands, reverse=number % 2 == 1):
                with running(commands[name], heavy, folder / f"{name}.log"):
                    rounds[name].append(measure(light, heavy, options.seconds, folder / "light.log"))
    for name, results in rounds.items():
        alone, beside, rate = zip(*results, strict=True)
        print(
            f"{name}: p99 {statistics.median(alone):.1f} ms alone, {statistics.median(beside):.1f} ms ({min(beside):.1f} to {max(beside):.1f}) "
            f"beside a connection with {statistics.median(rate):,.0f} requests a second"
        )


if __name__ == "__main__":
    main()
