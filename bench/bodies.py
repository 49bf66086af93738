#!/usr/bin/env python3
"""What it costs to change and to validate bodies.

  responses  two fields removed from 10 KiB of JSON take at most a third of the processor time of nginx with njs.
  sizes      ten times the body takes about ten times as long, up to 1000 KiB.
  requests   the time of `validate` and of a template for a request of 1 KiB.
  beside     p99 of small requests that are changed, while other connections send bodies of 1 MiB.

  SHOAL=target/release/shoal bench/bodies.py [responses] [sizes] [requests] [beside] [--rounds 5] [--seconds 1]

It needs wrk, nginx and its module for njs (libnginx-mod-http-js).
"""

# The helpers that it imports have no annotations, and tell mypy to ignore them.
# mypy: allow-untyped-calls

import argparse
import contextlib
import http.client
import json
import os
import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import loads
import machine
import peers

import node

RATE = 200
SIZES = (10, 100, 1000)
JSON = {"content-type": "application/json"}

SHOAL = """
node = { workers = 1, drain = { wait = "0s", bound = "1s" } }
listen.main = { bind = "127.0.0.1:%(port)d", tls = "none", bounds = { requests_per_connection = 1000000000 } }
service.origin = { endpoints = ["http://127.0.0.1:%(origin)d"], protocol = "h1", pool = { max_idle = 512 } }
admin.enabled = false
telemetry.access_log.to = "off"
route = [
  { match = "/plain/**", service = "origin" },
  { match = "GET /remove/**", service = "origin", response.json.remove = ["internal", "items[].cost"] },
  { match = "POST /remove/**", service = "origin", request.json.remove = ["internal", "items[].cost"] },
  { match = "POST /validate/**", service = "origin", validate = "schema.json" },
  { match = "POST /template/**", service = "origin", request.body = { template = "order.j2", content_type = "application/json" } },
]
"""
NGINX = """
load_module /usr/lib/nginx/modules/ngx_http_js_module.so;
daemon off; master_process off; pid %(port)d.pid; error_log stderr; events {}
http {
  access_log off; keepalive_requests 1000000000; default_type application/json; js_import bodies.js;
  upstream origin { server 127.0.0.1:%(origin)d; keepalive 512; keepalive_requests 1000000000; }
  server { listen 127.0.0.1:%(port)d; %(server)s }
}
"""
ORIGIN = """
sendfile on; open_file_cache max=16; client_body_buffer_size 2m;
location ~ /([0-9]+.json)$ { alias $1; }
location ~ /small$ { return 200 "{}"; }
location ~ /large$ { js_content bodies.drain; }
"""
# js_body_filter takes as long as a subrequest.
PROXY = """
proxy_http_version 1.1; proxy_set_header Connection ""; proxy_max_temp_file_size 0; proxy_buffer_size 16k; proxy_buffers 16 16k;
subrequest_output_buffer_size 16k;
location /plain/ { proxy_pass http://origin; }
location /remove/ { js_content bodies.remove; }
"""
FILES = {
    "bodies.js": """
function remove(r) {
  r.subrequest("/plain" + r.uri, reply => {
    const order = JSON.parse(reply.responseText);
    delete order.internal;
    for (let i = 0; i < order.items.length; i++) delete order.items[i].cost;
    r.return(reply.status, JSON.stringify(order));
  });
}
// Unlike `return`, js_content answers only when it has read the body.
function drain(r) { r.return(200, "{}"); }
export default { remove, drain };
""",
    "schema.json": """
{"type": "object", "required": ["id", "items"], "additionalProperties": false, "properties": {
  "id": {"type": "integer"}, "internal": {"type": "string"},
  "items": {"type": "array", "items": {"type": "object", "required": ["sku", "qty"], "additionalProperties": false, "properties": {
    "sku": {"type": "string", "pattern": "^A-[0-9]+$"}, "name": {"type": "string", "maxLength": 80}, "qty": {"type": "integer", "minimum": 1},
    "price": {"type": "number"}, "cost": {"type": "number"}, "tags": {"type": "array", "items": {"enum": ["new", "sale"]}}}}}}}
""",
    "order.j2": """{"order": {{ body.id }}, "lines": [
{% for item in body.items %}{"article": {{ item.sku }}, "text": "{{ item.qty }} x {{ item.name }}"}{% if not loop.last %},{% endif %}{% endfor %}]}
""",
    "load.lua": """
function init(arguments)
  if arguments[1] then wrk.method, wrk.body, wrk.headers["content-type"] = "POST", io.open(arguments[1]):read("*a"), "application/json" end
  -- Without a pause, large bodies would keep all cores busy, and the latencies would be those of the kernel's scheduler.
  if wrk.path:find("large") then delay = function() return 20 end end
end
function done(all)
  local errors = all.errors
  print(string.format('RESULT {"done":%d,"errors":%d}', all.requests, errors.connect + errors.read + errors.write + errors.timeout + errors.status))
end
""",
}


class Proxy(NamedTuple):
    pid: int
    port: int


def order(kib: int, is_changed: bool = False) -> str:
    """JSON of just under that size, or what is left of it without the two fields."""
    items = [
        {"sku": f"A-{number:06}", "name": f"Blue cotton shirt, model {number:06}", "qty": 1 + number % 9, "price": 19.95, "tags": ["new", "sale"]}
        | ({} if is_changed else {"cost": 7.25})
        for number in range((kib * 1024 - 50) // 117)
    ]
    return json.dumps({"id": 4711, **({} if is_changed else {"internal": "warehouse 7"}), "items": items}, separators=(",", ":"))


@contextlib.contextmanager
def started(folder: Path, origin: int, server: str | None, core: int = machine.PROXY_CORE) -> Iterator[Proxy]:
    """nginx with these lines in its server, or else shoal."""
    port = machine.free_port()
    file = folder / f"{port}.{'conf' if server else 'toml'}"
    file.write_text((NGINX if server else SHOAL) % {"port": port, "origin": origin, "server": server})
    command = ["nginx", "-p", folder, "-c", file] if server else [peers.shoal_binary(), "run", "-c", file]
    with machine.process(command, core, port, file.with_suffix(".log")) as pid:
        yield Proxy(pid, port)


def ask(connection: http.client.HTTPConnection, path: str, body: str | None = None) -> tuple[int, bytes]:
    connection.request("POST" if body else "GET", path, body and body.encode(), JSON if body else {})
    answer = connection.getresponse()
    return answer.status, answer.read()


def connected(proxy: Proxy) -> contextlib.closing[http.client.HTTPConnection]:
    return contextlib.closing(http.client.HTTPConnection("127.0.0.1", proxy.port, timeout=30))


class Bench(NamedTuple):
    folder: Path
    origin: int
    rounds: int
    seconds: int

    def wrk(self, proxy: Proxy, path: str, connections: int, seconds: int, body: str | None) -> list[str]:
        command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "30s", "-s", str(self.folder / "load.lua")]
        return [*command, f"http://127.0.0.1:{proxy.port}{path}", *([str(self.folder / body)] if body else [])]

    def costs(self, cases: list[tuple[str | None, str]], connections: int, body: str | None = None) -> list[list[float]]:
        """Microseconds a request in each round, for each server and path. Each has a process of its own, and their loads take turns."""
        found: list[list[float]] = [[] for _ in cases]
        with contextlib.ExitStack() as held:
            proxies = [held.enter_context(started(self.folder, self.origin, server)) for server, _ in cases]
            for proxy, (_, path) in zip(proxies, cases, strict=True):
                with connected(proxy) as connection:
                    if body:
                        assert (ask(connection, path, '{"id":"x","items":[]}')[0] == 400) == ("validate" in path), path
                    else:
                        assert json.loads(ask(connection, path)[1]) == json.loads(order(int(Path(path).stem), "plain" not in path)), path
            for number in range(self.rounds):
                commands = [self.wrk(proxy, path, connections, self.seconds * len(cases), body) for proxy, (_, path) in zip(proxies, cases, strict=True)]
                taking = [held.enter_context(contextlib.closing(loads.StoppedBetweenTurns(command, answered))) for command in commands]
                with machine.Watch([proxy.pid for proxy in proxies]) as watch:
                    loads.in_turns(taking[::-1] if number % 2 else taking)
                for times, proxy, load in zip(found, proxies, taking, strict=True):
                    times.append(1e6 * watch.used[proxy.pid] / load.result()["done"])
        return found


def answered(printed: str) -> dict[str, int]:
    result: dict[str, int] = loads.wrk_result(printed)
    assert result["done"] and not result["errors"], printed
    return result


def ratio(ones: list[float], others: list[float]) -> tuple[float, str]:
    ratios = [one / other for one, other in zip(ones, others, strict=True)]
    middle = statistics.median(ratios)
    return middle, f"{statistics.median(ones):,.1f} µs beside {statistics.median(others):,.1f} µs, ratio {middle:.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def responses(promises: node.Promises, bench: Bench) -> None:
    found = bench.costs([(server, f"/{route}/10.json") for route in ("plain", "remove") for server in (None, PROXY)], 32)
    print(f"        10 KiB unchanged, shoal and nginx: {ratio(*found[:2])[1]}")
    share, line = ratio(*found[2:])
    promises.keep(share <= 1 / 3, f"10 KiB without two fields, shoal and nginx with njs: {line}")


def sizes(promises: node.Promises, bench: Bench) -> None:
    # Few connections, so that the requests which are under way at the end, and are not counted, hardly matter.
    found = bench.costs([(None, f"/remove/{kib}.json") for kib in SIZES], 4)
    for kib, larger, smaller in zip(SIZES[1:], found[1:], found, strict=False):
        times, line = ratio(larger, smaller)
        promises.keep(times <= 13, f"{kib} KiB and {kib // 10} KiB without two fields: {line}")


def requests(_: node.Promises, bench: Bench) -> None:
    routes = ("plain", "validate", "template")
    plain, *others = bench.costs([(None, f"/{route}/small") for route in routes], 32, "1.json")
    for route, times in zip(routes[1:], others, strict=True):
        print(f"        a request of 1 KiB, with {route} and without: {ratio(times, plain)[1]}")


def p99(proxy: Proxy, seconds: int) -> float:
    """Milliseconds at a fixed rate, from when each request was due."""
    latencies, body = [], order(1)
    with connected(proxy) as connection:
        ask(connection, "/remove/small", body)
        begun = time.monotonic()
        for due in (begun + number / RATE for number in range(RATE * seconds)):
            time.sleep(max(0, due - time.monotonic()))
            assert ask(connection, "/remove/small", body)[0] == 200
            latencies.append(time.monotonic() - due)
    return 1000 * float(node.quantile(latencies, 0.99))


def beside(_: node.Promises, bench: Bench) -> None:
    with started(bench.folder, bench.origin, None) as proxy:
        # On one core, the threads for large bodies could only take turns with the worker.
        for thread in os.listdir(f"/proc/{proxy.pid}/task"):
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread), os.sched_getaffinity(0))
        seconds = 2 * bench.rounds * bench.seconds
        print(f"        {RATE} changed requests of 1 KiB a second, alone: p99 {p99(proxy, seconds):.2f} ms")
        for route, what in (("plain", "streamed"), ("remove", "changed")):
            with subprocess.Popen(bench.wrk(proxy, f"/{route}/large", 2, seconds, "1024.json"), stdout=subprocess.PIPE, text=True) as large:
                late = p99(proxy, seconds)
                rate = answered(large.communicate()[0])["done"] / seconds
            print(f"        while two connections send {rate:.0f} bodies of 1 MiB a second, which are {what}: p99 {late:.2f} ms")


def main() -> None:
    parts = {part.__name__: part for part in (responses, sizes, requests, beside)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", choices=[[], *parts], default=[])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=1, help="of each measurement")
    arguments = parser.parse_args()
    promises = node.Promises()
    with node.folder() as folder:
        for name, text in (FILES | {f"{kib}.json": order(kib) for kib in (1, *SIZES, 1024)}).items():
            (folder / name).write_text(text)
        # It forwards nothing, so any port serves as that of its origin.
        with started(folder, 1, ORIGIN, machine.LOAD_CORE) as origin:
            for name in arguments.parts or parts:
                parts[name](promises, Bench(folder, origin.port, arguments.rounds, arguments.seconds))
    promises.end()


if __name__ == "__main__":
    main()
