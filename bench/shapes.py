#!/usr/bin/env python3
"""Measures traffic of other shapes than a small GET on a kept connection, beside nginx and HAProxy, each with one thread.

shapes.py cpu [NAME…]   CPU time of a request, in alternating rounds
shapes.py held          memory of an open stream, with shoal's defaults
"""

import argparse
import asyncio
import contextlib
import json
import os
import random
import resource
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import machine
import peers

# Each proxy serves HTTP/1.1 at its port, HTTP/2 in the clear at the next one, and TLS at the third.
PORTS = {"nginx": 29210, "haproxy": 29220, "shoal": 29230}
ROUNDS = 5
STREAMS = 3000
SHOAL = os.path.abspath(peers.shoal_binary())


class Shape(NamedTuple):
    listener: int
    path: str
    requests: int
    h2load: str
    with_haproxy: bool = True


SHAPES = {
    "plain": Shape(0, "/", 6000, "--h1 -c 32"),
    "new-connections": Shape(0, "/", 1500, "--h1 -c 32 -H connection:close"),
    "post-16k": Shape(0, "/upload", 3000, "--h1 -c 32 -d 16k"),
    "post-512k": Shape(0, "/upload", 400, "--h1 -c 8 -d 512k"),
    "h2-post-512k": Shape(2, "/upload", 200, "-c 8 -d 512k"),
    "h2-download-1m": Shape(2, "/large", 160, "-c 8"),
    "h2-one-at-a-time": Shape(2, "/", 4000, "-c 32"),
    "h2-both-sides": Shape(1, "/h2", 6000, "-c 8 -m 16"),
    "tls-to-endpoint": Shape(0, "/tls", 4000, "--h1 -c 32"),
    "gzip-32k": Shape(0, "/gzip", 500, "--h1 -c 16 -H accept-encoding:gzip", with_haproxy=False),
    "gzip-32k-level-4": Shape(0, "/gzip4", 500, "--h1 -c 16 -H accept-encoding:gzip", with_haproxy=False),
    "file-4k": Shape(0, "/files/small", 4000, "--h1 -c 32", with_haproxy=False),
    "file-1m": Shape(0, "/files/large", 300, "--h1 -c 8", with_haproxy=False),
    "fixed-response": Shape(0, "/fixed", 6000, "--h1 -c 32", with_haproxy=False),
    "refused": Shape(0, "/refused", 6000, "--h1 -c 32", with_haproxy=False),
}

ORIGIN = """
server {
    listen 127.0.0.1:29200; listen 127.0.0.1:29201 http2; listen 127.0.0.1:29202 ssl;
    location /gzip { } location /large { } location / { return 200 "BODY"; }
}
upstream self { server 127.0.0.1:29200; keepalive 64; }
server {
    listen 127.0.0.1:29204;
    location / {
        client_body_buffer_size 1m; proxy_pass_request_body off; proxy_set_header Content-Length "";
        proxy_http_version 1.1; proxy_set_header Connection ""; proxy_pass http://self;
    }
}""".replace("BODY", "x" * 1024)

NGINX = "".join(f"upstream u{n} {{ server 127.0.0.1:2920{n}; keepalive 256; keepalive_requests 10000000; }}" for n in range(5))
NGINX += """
limit_req_zone $binary_remote_addr zone=z:1m rate=1r/m; limit_req_status 429;
server {
    listen 127.0.0.1:29210; listen 127.0.0.1:29211 http2; listen 127.0.0.1:29212 ssl http2;
    proxy_http_version 1.1; proxy_set_header Connection ""; proxy_request_buffering off; proxy_max_temp_file_size 0;
    location / { proxy_pass http://u0; }
    location /h2 { grpc_pass u1; }
    location /tls { proxy_ssl_protocols TLSv1.3; proxy_pass https://u2; }
    location /upload { proxy_pass http://u4; }
    location /files { }
    location /fixed { return 200 "ok"; }
    location /refused { limit_req zone=z; proxy_pass http://u0; }
    location /gzip { gzip on; gzip_types application/json; proxy_pass http://u0; }
    # The default is level 1. Level 4 compresses text about as well as shoal does.
    location /gzip4 { gzip on; gzip_comp_level 4; gzip_types application/json; proxy_pass http://u0; }
    location /held {
        proxy_buffering off; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $http_connection; proxy_pass http://u3;
    }
}"""

HAPROXY = """
global
    nbthread 1
    maxconn 8000
defaults
    mode http
    http-reuse always
    timeout connect 5s
    timeout client 60s
    timeout server 60s
frontend f
    bind 127.0.0.1:29220
    bind 127.0.0.1:29221 proto h2
    bind 127.0.0.1:29222 ssl crt both alpn h2,http/1.1
    use_backend %[path,field(2,/)]
    default_backend plain
backend plain
    server s 127.0.0.1:29200
backend h2
    server s 127.0.0.1:29201 proto h2
backend tls
    server s 127.0.0.1:29202 ssl verify none
backend held
    server s 127.0.0.1:29203
backend upload
    server s 127.0.0.1:29204
"""

NODE = """
node.workers = 1
admin.bind = "127.0.0.1:29239"
telemetry.access_log.to = "off"
listen.a.bind = "127.0.0.1:29230"
listen.b.bind = "127.0.0.1:29231"
listen.c = { bind = "127.0.0.1:29232", tls = { cert = "cert", key = "key" } }
route = [
    { match = "/**", service = "plain" },
    { match = "/h2", service = "h2" },
    { match = "/tls", service = "tls" },
    { match = "/upload", service = "upload" },
    { match = "/files/**", files = "www" },
    { match = "/fixed", respond = { body = "ok" } },
    { match = "/refused", service = "plain", limit = "1/min per client_ip" },
    { match = "/gzip", service = "plain", compress = true },
    { match = "/gzip4", service = "plain", compress = true },
    { match = "/held/**", service = "held", transparent = true },
    { match = "/held/waiting", service = "waiting", transparent = true },
]
[service]
plain.endpoints = ["http://127.0.0.1:29200"]
h2.endpoints = ["h2c://127.0.0.1:29201"]
tls = { endpoints = ["https://127.0.0.1:29202"], tls = { ca = "cert", server_name = "localhost" } }
held.endpoints = ["http://127.0.0.1:29203"]
# A request without a response is no stream yet, and counts against the pool.
waiting = { endpoints = ["http://127.0.0.1:29203"], pool.max_connections = 8000 }
upload.endpoints = ["http://127.0.0.1:29204"]
"""

UPGRADE = "Upgrade: websocket\r\nConnection: upgrade\r\n"
HANDSHAKE = f"{UPGRADE}Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
RESPONSES = {
    "websocket": f"HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n\x81\x02hi",
    "events": "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n9\r\ndata: 1\n\n\r\n",
    "waiting": "",
}


def write(name: str, text: str) -> str:
    path = Path(name).absolute()
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return str(path)


def write_files() -> None:
    random.seed(1)
    orders = [{"id": random.getrandbits(40), "name": f"order {n}", "total": random.random(), "state": "shipped"} for n in range(12000)]
    kib = {"www/files/small": 4, "www/files/large": 1024, "www/gzip": 32, "www/gzip4": 32, "www/large": 1024, "16k": 16, "512k": 512}
    for name, size in kib.items():
        write(name, json.dumps(orders).ljust(size << 10)[: size << 10])
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=localhost"
    command += " -addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE"
    subprocess.run(command.split(), check=True, capture_output=True)
    write("both", Path("cert").read_text() + Path("key").read_text())


def nginx(name: str, text: str) -> list[str]:
    here = Path.cwd()
    whole = f"""daemon off; master_process off; pid {here}/{name}.pid; error_log stderr crit; events {{ worker_connections 9000; }}
        http {{ access_log off; keepalive_requests 10000000; client_max_body_size 0; sendfile on; default_type application/json;
        root {here}/www; ssl_protocols TLSv1.3; ssl_certificate {here}/cert; ssl_certificate_key {here}/key; {text} }}"""
    current = peers.HOME / "conda/sbin/nginx"
    # That of conda-forge looks for the group `nobody`, although a single process keeps its user.
    return [os.environ.get("NGINX", str(current)), "-e", "stderr", "-g", "user daemon daemon;", "-c", write(name, whole)]


def proxy(name: str) -> contextlib.AbstractContextManager[int]:
    commands = {
        "nginx": nginx("proxy", NGINX),
        "haproxy": ["haproxy", "-db", "-f", write("haproxy", HAPROXY)],
        "shoal": [SHOAL, "run", "-c", write("shoal.toml", NODE)],
    }
    return machine.process(commands[name], machine.PROXY_CORE, PORTS[name], f"{name}.log")


def run_round(shape: Shape, name: str, pid: int) -> tuple[float, int]:
    """Returns the proxy's microseconds for a request by its CPU clock, which includes threads that have ended, and the size of a body."""
    clock = (~pid << 3) | 2
    url = f"{'https' if shape.listener == 2 else 'http'}://127.0.0.1:{PORTS[name] + shape.listener}{shape.path}"
    before = time.clock_gettime(clock)
    command = f"taskset -c {machine.LOAD_CORE} h2load -n {shape.requests} {shape.h2load} {url}"
    said = subprocess.run(command.split(), capture_output=True, text=True, timeout=90, check=True).stdout
    took = time.clock_gettime(clock) - before
    wanted = [f" {shape.requests} 4xx", f" {shape.requests - 1} 4xx"] if shape.path == "/refused" else [f" {shape.requests} 2xx"]
    if not any(text in said for text in wanted):
        raise SystemExit(f"{name} has not answered as expected:\n{said}")
    received = int(said.split(") data")[0].rsplit("(", 1)[1])
    return took / shape.requests * 1e6, received // shape.requests


def cpu(names: list[str]) -> None:
    with contextlib.ExitStack() as running:
        running.enter_context(machine.process(nginx("origin", ORIGIN), machine.LOAD_CORE, 29200, "origin.log"))
        pids = {name: running.enter_context(proxy(name)) for name in PORTS}
        # A start leaves work behind.
        time.sleep(3)
        for title in names or SHAPES:
            shape = SHAPES[title]
            took: dict[str, list[float]] = {name: [] for name in PORTS if shape.with_haproxy or name != "haproxy"}
            sizes = {}
            for name in list(took) * ROUNDS:
                microseconds, sizes[name] = run_round(shape, name, pids[name])
                took[name].append(microseconds)
            medians = {name: statistics.median(times) for name, times in took.items()}
            best = min(medians.keys() - {"shoal"}, key=medians.__getitem__)
            ratios = [ours / theirs for ours, theirs in zip(took["shoal"], took[best])]
            times = "  ".join(f"{name} {median:.0f} µs" for name, median in medians.items())
            if "gzip" in title:
                times += "".join(f"  {name} {size} bytes" for name, size in sizes.items())
            print(f"{title:17} {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) of {best:8} {times}", flush=True)


def resident_kib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0])


async def kib_of_stream(name: str, kind: str) -> float:
    arrived: list[asyncio.StreamWriter] = []
    callers: list[asyncio.StreamWriter] = []

    async def endpoint(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(4096)
        arrived.append(writer)
        writer.write(RESPONSES[kind].encode("latin-1"))

    server = await asyncio.start_server(endpoint, "127.0.0.1", 29203, backlog=4096)
    with proxy(name) as pid:
        await asyncio.sleep(2)
        before = resident_kib(pid)
        for _ in range(STREAMS):
            callers.append((await asyncio.open_connection("127.0.0.1", PORTS[name]))[1])
            callers[-1].write(f"GET /held/{kind} HTTP/1.1\r\nHost: a\r\n{HANDSHAKE if kind == 'websocket' else ''}\r\n".encode())
        # Allocators return freed memory after some seconds.
        await asyncio.sleep(13)
        grown = resident_kib(pid) - before
    for writer in callers + arrived:
        writer.transport.abort()
    server.close()
    if len(arrived) != STREAMS:
        raise SystemExit(f"{name} has passed on {len(arrived)} of {STREAMS} requests for /held/{kind}")
    return grown / STREAMS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["cpu", "held"])
    parser.add_argument("names", nargs="*", help=", ".join(SHAPES))
    arguments = parser.parse_args()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        write_files()
        if arguments.what == "cpu":
            cpu(arguments.names)
            return
        for kind in RESPONSES:
            print(f"{kind:10}", *(f"{name} {asyncio.run(kib_of_stream(name, kind)):.1f} KiB" for name in PORTS), sep="  ", flush=True)


if __name__ == "__main__":
    main()
