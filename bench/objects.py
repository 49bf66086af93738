#!/usr/bin/env python3
"""Measures a node that serves 5,000 HTTPRoutes, each with a Service and an EndpointSlice of its own.

It shows the node's memory, how soon a new route answers, and how soon 1,000 new routes have their status. The API server and its etcd
run on the same machine, in a network namespace of their own, because an API server takes no pod with an address of 127.0.0.0/8.
etcd, kube-apiserver, kubectl and openssl have to be on PATH. DEFINITIONS is a file or a folder with those of Gateway API.

    SHOAL=target/release/shoal bench/objects.py DEFINITIONS
"""

import contextlib
import http.client
import json
import os
import pathlib
import re
import ssl
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

ROUTES, NAMESPACES, PROBES, BURST = 5_000, 50, 50, 1_000
TOKEN = "a-token-for-this-measurement-only"
POD, POD_PORT = "10.1.0.1", 8080
GATEWAY_API = "gateway.networking.k8s.io/v1"
COMMON = 'telemetry.access_log.to = "off"\nadmin = { bind = "127.0.0.1:0", token.file = "token" }\n'
OF_POD = f"""{COMMON}
node.max_connections_per_address = 10_000
listen.main = {{ bind = "{POD}:{POD_PORT}", tls = "none" }}
route = [{{ match = "/**", respond.body = "ok" }}]
"""
OF_NODE = f"""{COMMON}
node.state_dir = "state"
listen.main.bind = "127.0.0.1:8080"
[kubernetes]
server = "https://127.0.0.1:6443"
token = "token"
ca = "ca.pem"
gateway = {{ bind = "127.0.0.1:20000", service = {{ namespace = "default", selector.app = "shoal", type = "ClusterIP" }} }}
"""
local = threading.local()


def connect() -> http.client.HTTPSConnection:
    return http.client.HTTPSConnection("127.0.0.1", 6443, context=ssl.create_default_context(cafile="ca.pem"), timeout=120)


def api(path: str, body: Any = None) -> Any:
    # The API server closes a connection that was idle for long.
    if time.monotonic() > getattr(local, "until", 0):
        local.connection, local.until = connect(), time.monotonic() + 30
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    local.connection.request("POST" if body else "GET", path, body and json.dumps(body), headers)
    answer = local.connection.getresponse()
    text = answer.read()
    if answer.status >= 300:
        sys.exit(f"{path}: {text!r}")
    return json.loads(text)


def until(what: str, condition: Callable[[], object], pause: float = 0.1) -> None:
    end = time.monotonic() + 120
    while not condition():
        if time.monotonic() > end:
            sys.exit(f"waited in vain for {what}")
        time.sleep(pause)


@contextlib.contextmanager
def running(*command: str) -> Iterator[int]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process.pid
        finally:
            process.kill()


def succeeds(command: str) -> bool:
    return subprocess.run(command.split(), capture_output=True, check=False).returncode == 0


def add_service(number: int) -> None:
    namespace, name = f"team{number % NAMESPACES}", f"app{number}"
    api(f"/api/v1/namespaces/{namespace}/services", {"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}})
    metadata = {"name": name, "labels": {"kubernetes.io/service-name": name}}
    pods = {"metadata": metadata, "addressType": "IPv4", "ports": [{"port": POD_PORT}], "endpoints": [{"addresses": [POD]}]}
    api(f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices", pods)


def add_route(number: int) -> None:
    rule = {"backendRefs": [{"name": f"app{number}", "port": 80}]}
    spec = {"parentRefs": [{"namespace": "default", "name": "main"}], "hostnames": [f"app{number}.test"], "rules": [rule]}
    route = {"apiVersion": GATEWAY_API, "kind": "HTTPRoute", "metadata": {"name": f"app{number}"}, "spec": spec}
    api(f"/apis/{GATEWAY_API}/namespaces/team{number % NAMESPACES}/httproutes", route)


def follow_statuses(seen: set[str]) -> None:
    """The API server ends a watch that it cannot serve fast enough. The next one begins with all routes."""
    for _ in range(100):
        with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            connection = connect()
            connection.request("GET", f"/apis/{GATEWAY_API}/httproutes?watch=1", headers={"Authorization": f"Bearer {TOKEN}"})
            for line in connection.getresponse():
                if b'"controllerName"' in line:
                    seen.add(json.loads(line)["object"]["metadata"]["name"])


def answers(caller: http.client.HTTPConnection, number: int) -> bool:
    caller.request("GET", "/", headers={"Host": f"app{number}.test"})
    return caller.getresponse().read() == b"ok"


def memory(pid: int) -> str:
    """After five quiet seconds, because the allocator keeps freed memory for a moment."""
    time.sleep(5)
    status = pathlib.Path(f"/proc/{pid}/status").read_text()
    now, own, most = (int(re.findall(rf"{name}:\s+(\d+)", status)[0]) * 1024 / 1e6 for name in ("VmRSS", "RssAnon", "VmHWM"))
    return f"{now:.0f} MB resident, {own:.0f} MB of it not from files; the most until then was {most:.0f} MB"


def measure(program: str) -> None:
    listener = {"name": "http", "port": 80, "protocol": "HTTP", "allowedRoutes": {"namespaces": {"from": "All"}}}
    of_class = {"kind": "GatewayClass", "metadata": {"name": "shoal"}, "spec": {"controllerName": "shoal/shoal"}}
    gateway = {"kind": "Gateway", "metadata": {"name": "main"}, "spec": {"gatewayClassName": "shoal", "listeners": [listener]}}
    api(f"/apis/{GATEWAY_API}/gatewayclasses", {"apiVersion": GATEWAY_API, **of_class})
    api(f"/apis/{GATEWAY_API}/namespaces/default/gateways", {"apiVersion": GATEWAY_API, **gateway})
    for number in range(NAMESPACES):
        api("/api/v1/namespaces", {"metadata": {"name": f"team{number}"}})
    seen: set[str] = set()
    threading.Thread(target=follow_statuses, args=[seen], daemon=True).start()
    with ThreadPoolExecutor(4) as pool, running(program, "run", "-c", "shoal.toml") as pid:
        list(pool.map(add_service, range(ROUTES)))
        list(pool.map(add_route, range(ROUTES)))
        until("the status of all routes", lambda: len(seen) == ROUTES)
        services = api("/api/v1/namespaces/default/services?labelSelector=shoal/gateway-class")["items"]
        caller = http.client.HTTPConnection("127.0.0.1", services[0]["spec"]["ports"][0]["targetPort"])
        print(f"{ROUTES} routes: {memory(pid)}", flush=True)

        delays = []
        for number in range(ROUTES, ROUTES + PROBES):
            add_service(number)
            time.sleep(0.3)
            add_route(number)
            created = time.monotonic()
            until("a new route", lambda number=number: answers(caller, number), 0.002)  # type: ignore[misc]
            delays.append((time.monotonic() - created) * 1000)
            time.sleep(0.3)
        print(f"a new route answers after {statistics.median(delays):.0f} ms, the slowest of {PROBES} after {max(delays):.0f} ms")
        print(f"after these: {memory(pid)}", flush=True)

        burst = range(ROUTES + PROBES, ROUTES + PROBES + BURST)
        list(pool.map(add_service, burst))
        begun = time.monotonic()
        list(pool.map(add_route, burst))
        created = time.monotonic()
        until("the status of the new routes", lambda: len(seen) == burst.stop, 0.01)
        print(f"{BURST} routes, created in {created - begun:.1f} s, have their status {time.monotonic() - created:.1f} s after the last")
        if not all(answers(caller, number) for number in range(ROUTES)):
            sys.exit("a route does not answer")
        print(f"{burst.stop} routes, after a request to {ROUTES} of them: {memory(pid)}")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if "SHOAL_OWN_NETWORK" not in os.environ:
        command = ["unshare", "--net", "--map-root-user", sys.executable, *sys.argv]
        os.execvpe(command[0], command, {**os.environ, "SHOAL_OWN_NETWORK": "1", "no_proxy": "*"})
    program, definitions = os.path.abspath(os.environ.get("SHOAL", "target/release/shoal")), os.path.abspath(sys.argv[1])
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        pathlib.Path("shoal.toml").write_text(OF_NODE)
        pathlib.Path("pod.toml").write_text(OF_POD)
        pathlib.Path("token").write_text(TOKEN)
        pathlib.Path("tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
        certificate = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out ca.pem"
        for line in ["ip link set lo up", f"ip address add {POD}/32 dev lo", certificate]:
            subprocess.run(line.split(), capture_output=True, check=True)
        server = (
            f"kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address={POD} "
            "--tls-cert-file=ca.pem --tls-private-key-file=key.pem --token-auth-file=tokens.csv --service-cluster-ip-range=10.96.0.0/16 "
            "--service-account-key-file=ca.pem --service-account-signing-key-file=key.pem --service-account-issuer=https://kubernetes.test"
        )
        kubectl = f"kubectl --server=https://127.0.0.1:6443 --certificate-authority=ca.pem --token={TOKEN} --cache-dir=cache"
        with running("etcd", "--unsafe-no-fsync"), running(*server.split()), running(program, "run", "-c", "pod.toml"):
            until("the API server", lambda: succeeds(f"{kubectl} get --raw /readyz"))
            until("the definitions", lambda: succeeds(f"{kubectl} apply --server-side -f {definitions}"))
            until("the definitions", lambda: succeeds(f"{kubectl} wait --for=condition=Established crd --all"))
            measure(program)


if __name__ == "__main__":
    main()
