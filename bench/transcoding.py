#!/usr/bin/env python3
"""What a call of gRPC by JSON costs, beside the same call as plain gRPC, and beside Envoy's transcoder.

    bench/transcoding.py time [ROUNDS]     processor time of shoal and Envoy, in rounds that alternate
    bench/transcoding.py instructions      instructions of shoal, counted by callgrind

The service is an etcd, and the calls read one key and ten keys. Each proxy has one thread and a core of its own; etcd and h2load share the
other. `bench/setup.sh` installs Envoy and protoc, `.ci/run peers` etcd and its definitions.
"""

# The helper that it imports has no annotations.
# mypy: allow-untyped-calls

import base64
import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from socket import create_connection, create_server

import machine

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).resolve().parent.parent / "target"))
HOME = Path(os.environ.get("BENCH_HOME", Path.home() / ".cache/shoal-bench"))
SHOAL = os.environ.get("SHOAL", str(TARGET / "optimised/shoal"))
ENVOY = str(HOME / "bin/envoy")
SOURCES = Path("/usr/share/gocode/src")

SECONDS = 4
CONNECTIONS = 64
COUNTED = 3_000
PROXY_CORE, LOAD_CORE = "0", "1"
# The first key of a call, and the key before which it ends.
RANGES = {"1 key": (b"order/0", b"order/1"), "10 keys": (b"order/0", b"order/a")}


def free_port() -> int:
    with create_server(("127.0.0.1", 0)) as socket:
        return int(socket.getsockname()[1])


@contextlib.contextmanager
def server(command: list[str], core: str, port: int) -> Iterator[int]:
    """Yields the id of the process once it listens."""
    with subprocess.Popen(["taskset", "-c", core, *command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            for _ in range(600):
                with contextlib.suppress(ConnectionRefusedError), create_connection(("127.0.0.1", port)):
                    break
                time.sleep(0.1)
            else:
                sys.exit(f"{' '.join(command)}: nothing listens")
            yield process.pid
        finally:
            process.kill()


def post(port: int, path: str, **fields: bytes) -> dict[str, object]:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", as_json(**fields), timeout=30) as response:
        return dict(json.load(response))


def as_json(**fields: bytes) -> bytes:
    return json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}).encode()


@contextlib.contextmanager
def etcd(folder: Path) -> Iterator[int]:
    """Yields the port of an etcd with ten keys, and leaves its definitions in the folder."""
    # Envoy reads no sources, and `google/api` is not among those of etcd.
    includes = [SOURCES / "go.etcd.io", SOURCES / "github.com/gogo/protobuf", Path(__file__).parent / "../node/transcoding/src/builtin"]
    compile_set = ["protoc", "--include_imports", f"-o{folder}/etcd.binpb", *(f"-I{path.resolve()}" for path in includes)]
    subprocess.run([*compile_set, "etcd/etcdserver/etcdserverpb/rpc.proto"], check=True)
    port, peers = free_port(), f"http://127.0.0.1:{free_port()}"
    command = [str(TARGET / "peers/bin/etcd"), f"--data-dir={folder}/etcd", "--unsafe-no-fsync", f"--initial-cluster=default={peers}"]
    command += [f"--{name}-client-urls=http://127.0.0.1:{port}" for name in ("listen", "advertise")]
    command += [f"--{name}-peer-urls={peers}" for name in ("listen", "initial-advertise")]
    with server(command, LOAD_CORE, port):
        for number in range(10):
            post(port, "/v3/kv/put", key=b"order/%d" % number, value=b"x" * 60)
        yield port


def shoal(folder: Path, port: int, origin: int) -> list[str]:
    config = f"""
[node]
workers = 1
[listen.main]
bind = "127.0.0.1:{port}"
tls = "none"
bounds = {{ requests_per_connection = 1000000000 }}
[admin]
enabled = false
[telemetry]
access_log = {{ to = "off" }}
[service.etcd]
endpoints = ["http://127.0.0.1:{origin}"]
grpc = {{ descriptor_set = "etcd.binpb" }}
[[route]]
match = "/**"
service = "etcd"
"""
    (folder / "shoal.toml").write_text(config)
    return [SHOAL, "run", "-c", str(folder / "shoal.toml")]


def envoy(folder: Path, port: int, origin: int) -> list[str]:
    kind = "type.googleapis.com/envoy.extensions."

    def address(port: int) -> dict[str, object]:
        return {"socket_address": {"address": "127.0.0.1", "port_value": port}}

    transcoder = {
        "@type": kind + "filters.http.grpc_json_transcoder.v3.GrpcJsonTranscoder",
        "proto_descriptor": str(folder / "etcd.binpb"),
        "services": ["etcdserverpb.KV"],
    }
    router = {"@type": kind + "filters.http.router.v3.Router", "suppress_envoy_headers": True}
    routes = [{"match": {"prefix": "/"}, "route": {"cluster": "etcd"}}]
    manager = {
        "@type": kind + "filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "bench",
        "generate_request_id": False,
        "route_config": {"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": routes}]},
        "http_filters": [
            {"name": "envoy.filters.http.grpc_json_transcoder", "typed_config": transcoder},
            {"name": "envoy.filters.http.router", "typed_config": router},
        ],
    }
    http2 = {"@type": kind + "upstreams.http.v3.HttpProtocolOptions", "explicit_http_config": {"http2_protocol_options": {}}}
    cluster = {
        "name": "etcd",
        "type": "STATIC",
        "load_assignment": {"cluster_name": "etcd", "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address(origin)}}]}]},
        "typed_extension_protocol_options": {"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": http2},
    }
    listener = {"address": address(port), "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}]}
    (folder / "envoy.json").write_text(json.dumps({"static_resources": {"listeners": [listener], "clusters": [cluster]}}))
    return [ENVOY, "-c", str(folder / "envoy.json"), "--concurrency", "1", "-l", "error", "--disable-hot-restart"]


def calls(folder: Path, port: int) -> Iterator[tuple[str, list[str]]]:
    """The name of each call, and how h2load makes it."""
    for number, (name, (key, end)) in enumerate(RANGES.items()):
        # Either proxy could answer 200 with an error of gRPC, which h2load does not see.
        assert post(port, "/v3/kv/range", key=key, range_end=end)["count"] == name.split()[0]
        text, framed = folder / f"{number}.json", folder / f"{number}.grpc"
        text.write_bytes(as_json(key=key, range_end=end))
        message = bytes([0x0A, len(key)]) + key + bytes([0x12, len(end)]) + end
        framed.write_bytes(b"\0" + len(message).to_bytes(4, "big") + message)
        address = f"http://127.0.0.1:{port}"
        yield f"JSON, {name}", ["--h1", f"-d{text}", "-Hcontent-type: application/json", f"{address}/v3/kv/range"]
        yield f"gRPC, {name}", [f"-d{framed}", "-Hcontent-type: application/grpc", "-Hte: trailers", f"{address}/etcdserverpb.KV/Range"]


def load(*arguments: str) -> int:
    """Returns the number of calls."""
    printed = subprocess.run(["taskset", "-c", LOAD_CORE, "h2load", *arguments], capture_output=True, text=True, check=True).stdout
    counted = re.search(r"status codes: (\d+) 2xx, 0 3xx, 0 4xx, 0 5xx", printed)
    assert counted and int(counted[1]) > 0, printed
    return int(counted[1])


def nanoseconds(pid: int) -> int:
    return round(1e9 * float(machine.cpu_seconds(pid)))


def processor_time(folder: Path, origin: int, rounds: int) -> None:
    found: dict[str, dict[str, list[float]]] = {}
    for number in range(rounds):
        for peer in (shoal, envoy) if number % 2 else (envoy, shoal):
            port = free_port()
            with server(peer(folder, port, origin), PROXY_CORE, port) as pid:
                for name, call in calls(folder, port):
                    before = nanoseconds(pid)
                    count = load(f"-D{SECONDS}", f"-c{CONNECTIONS}", *call)
                    found.setdefault(name, {}).setdefault(peer.__name__, []).append((nanoseconds(pid) - before) / count / 1_000)
    for name, by_peer in found.items():
        ours, theirs = by_peer["shoal"], by_peer["envoy"]
        ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
        times = f"shoal {statistics.median(ours):.1f} µs, Envoy {statistics.median(theirs):.1f} µs"
        print(f"{name:14} {times}, ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


def instructions(folder: Path, origin: int) -> None:
    port, out = free_port(), HOME / "run/callgrind.transcoding"
    tool = ["valgrind", "--tool=callgrind", "--dump-instr=yes", f"--callgrind-out-file={out}"]
    with server([*tool, *shoal(folder, port, origin)], PROXY_CORE, port) as pid:
        for number, (name, call) in enumerate(calls(folder, port), 1):
            for count, then in ((COUNTED // 5, "--zero"), (COUNTED, "--dump")):
                load(f"-n{count}", *call)
                subprocess.run(["callgrind_control", then, str(pid)], capture_output=True, check=True)
            total = re.findall(r"^totals: (\d+)", Path(f"{out}.{number}").read_text(), re.MULTILINE)[0]
            print(f"{name:14} {int(total) / COUNTED:,.0f} instructions", flush=True)


def main() -> None:
    if sys.argv[1:2] not in (["time"], ["instructions"]):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as name, etcd(Path(name)) as origin:
        if sys.argv[1] == "time":
            processor_time(Path(name), origin, int(sys.argv[2]) if len(sys.argv) > 2 else 5)
        else:
            instructions(Path(name), origin)


if __name__ == "__main__":
    main()
