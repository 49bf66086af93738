"""Runs a shoal under ordinary traffic, so that an instrumented build can count which of its code is used: train.py PROGRAM

It runs a node with one worker, a node with several, and a cluster of two, all on loopback. Every response has to have the expected status:
otherwise the compiler would be taught that errors are the usual case. It needs Python and openssl.
"""

import asyncio
import base64
import contextlib
import hmac
import json
import random
import secrets
import shutil
import socket
import ssl
import string
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
CONNECTIONS = 16
"""At once, to each node."""
TIMEOUT = 300
"""Seconds for the traffic to one node."""

BROWSER = (
    "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0\r\nAccept: application/json\r\n"
    "Accept-Language: en-GB,en;q=0.5\r\nAccept-Encoding: {coding}\r\nOrigin: https://app.example.com\r\nConnection: keep-alive\r\n"
    "Cookie: session={number}; theme=dark\r\nReferer: https://app.example.com/items\r\nPriority: u=4\r\n"
    "Sec-Fetch-Dest: empty\r\nSec-Fetch-Mode: cors\r\nSec-Fetch-Site: same-site\r\n"
)
PROXY = "127.0.0.2"
"""The address of the load balancer that training.toml trusts."""
FORWARDED = "X-Forwarded-For: 203.0.113.{caller}\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Port: 443\r\n"
PROGRAM = "User-Agent: curl/8.5.0\r\nAccept: */*\r\n"
TEXT = json.dumps([{"id": number, "name": f"item {number * 7919 % 1000}", "price": number * 1.25} for number in range(6_000)]).encode()
LIST = TEXT[: TEXT.index(b"}", 3_000) + 1] + b"]"
"""The start of TEXT, as whole JSON."""
ORDER = b"\x0a\x06order1\x10\xb9\x60\x1a\x06\x08\x80\xe2\xcf\xaa\x06"
"""An `Order` of examples/orders.proto."""
CLIENTS = 24
"""With an API key each, and as many with an RS256 token."""
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, END_HEADERS, ACK = 1, 4, 1
STREAMS, BURSTS = 32, 8
"""A connection of HTTP/2 has so many requests at once, so many times."""

SIGNED = """
[auth.signed]
type       = "jwt"
issuer     = "training"
clients    = "records"
audiences  = "shop"
public_key = "issuer.pem"

[limit.client]
rate  = "100000/s"
burst = 100000
key   = "client"

[limit.places]
concurrent = 1000
key        = "client"

[[route]]
match   = "/signed/**"
service = "shop"
auth    = "signed"
limit   = "client"
request = { set = { x-user = "{claim.sub}" } }

[[route]]
match   = "/personal/**"
service = "shop"
auth    = ["signed", "keys"]
limit   = ["client", "places"]
cache   = { ttl = "1m", per = "client" }
"""
"""The rest of training.toml: callers with tokens of an issuer, under limits that a cluster counts together."""


@dataclass(frozen=True)
class Kind:
    """A kind of request. `{number}` varies, and the last word of the path says what the endpoint responds."""

    weight: int
    line: str
    headers: str = ""
    body: bytes = b""
    statuses: tuple[int, ...] = (200,)


KINDS = [
    Kind(200, "GET /plain/items/{number}"),
    Kind(80, "GET /plain/page"),
    Kind(40, "GET /plain/items?page={number}&sort=name"),
    Kind(40, "POST /plain/items", "Content-Type: application/json\r\n", TEXT[:400]),
    Kind(2, "PUT /plain/items/{number}", "Content-Type: application/json\r\n", TEXT[:100_000]),
    Kind(20, "GET /plain/chunked"),
    Kind(8, "GET /plain/large"),
    Kind(5, "GET /plain/missing", statuses=(404,)),
    Kind(120, "GET /edited/{number}/details", "X-Channel: web\r\n"),
    Kind(30, "GET /stripped/items/{number}"),
    Kind(160, "GET /limited/items", "X-Tenant: tenant-{number}\r\n"),
    Kind(10, "GET /scarce/items", statuses=(200, 429)),
    Kind(50, "GET /keys/items", "X-Api-Key: {key}\r\n"),
    Kind(50, "GET /tokens/items", "Authorization: Bearer {token}\r\n"),
    Kind(120, "GET /signed/items/{number}", "Authorization: Bearer {signed}\r\n"),
    Kind(30, "POST /signed/items", "Authorization: Bearer {signed}\r\nContent-Type: application/json\r\n", TEXT[:1_800]),
    Kind(15, "GET /personal/items", "Authorization: Bearer {signed}\r\n"),
    Kind(15, "GET /personal/items", "X-Api-Key: {key}\r\n"),
    Kind(2, "GET /tokens/items", statuses=(401,)),
    Kind(10, "GET /compressed/items"),
    Kind(1, "GET /compressed/large"),
    Kind(100, "GET /cached/items"),
    Kind(10, "GET /cached/items/{number}"),
    Kind(2, "DELETE /cached/items/{number}"),
    Kind(15, "GET /changed/list"),
    Kind(5, "POST /changed/list", "Content-Type: application/json\r\n", LIST),
    Kind(100, "GET /h2/items/{number}"),
    Kind(10, "POST /h2/items", "Content-Type: application/json\r\n", TEXT[:400]),
    Kind(2, "GET /h2/large"),
    Kind(50, "GET /h2-secure/items/{number}"),
    Kind(20, "GET /v1/orders/{number}"),
    Kind(30, "POST /v1/customers/{number}/orders", "Content-Type: application/json\r\n", b'{"id":"order1","total":"12345"}'),
    Kind(15, "GET /enriched/{number}"),
    Kind(25, "GET /site/small.json"),
    Kind(3, "GET /site/large.json"),
    Kind(2, "GET /nowhere", statuses=(404,)),
]


async def read_body(reader: asyncio.StreamReader, head: bytes) -> None:
    fields = dict(line.split(b": ", 1) for line in head.lower().split(b"\r\n") if b": " in line)
    if b"transfer-encoding" not in fields:
        await reader.readexactly(int(fields.get(b"content-length", 0)))
        return
    while size := int(await reader.readline(), 16):
        await reader.readexactly(size + 2)
    while await reader.readline() not in (b"\r\n", b""):
        pass


def response_to(path: bytes) -> bytes:
    status = b"404 Not Found" if path.endswith(b"missing") else b"200 OK"
    head = b"HTTP/1.1 %s\r\nServer: shop\r\nDate: Thu, 01 Jan 2026 00:00:00 GMT\r\n" % status
    chunked = b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n%s\r\n"
    if path.startswith(b"/shop.v1."):
        message = len(ORDER).to_bytes(5) + ORDER
        return head + b"Content-Type: application/grpc\r\n" + chunked % (len(message), message, b"grpc-status: 0\r\n")
    head += b"Content-Type: application/json\r\nConnection: keep-alive\r\n"
    if path.endswith(b"chunked"):
        return head + b'ETag: "5f3a"\r\nCache-Control: max-age=60\r\nX-Backend: a\r\n' + chunked % (3_000, TEXT[:3_000], b"")
    if path.endswith(b"page"):
        head += b"Cache-Control: private, no-cache\r\nVary: Accept-Encoding\r\nSet-Cookie: seen=1; Path=/; Secure; HttpOnly\r\n"
        head += b"Content-Security-Policy: default-src 'self'\r\nX-Content-Type-Options: nosniff\r\nX-Frame-Options: DENY\r\n"
    body = TEXT if path.endswith(b"large") else LIST if path.endswith(b"list") else TEXT[:1_500]
    return head + b"Content-Length: %d\r\n\r\n%s" % (len(body), body)


async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """The endpoint's side of a connection, until the node closes it or the traffic ends."""
    with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, asyncio.CancelledError, ConnectionError):
        while head := await reader.readuntil(b"\r\n\r\n"):
            await read_body(reader, head)
            writer.write(response_to(head.split(b" ", 2)[1]))


def free_ports(*names: str) -> dict[str, int]:
    with contextlib.ExitStack() as held:
        return {name: held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for name in names}


class Node:
    def __init__(self, program: str, folder: Path, name: str) -> None:
        self.program, self.folder, self.name = program, folder, name
        self.file = folder / f"{name}.toml"
        self.secret = (folder / "secret").read_text()
        self.signed = (folder / "tokens").read_text().split()
        self.ports = free_ports("admin", "plain", "secure", "inner", "inner_secure", "tunnel", "peer")

    def configure(self, first: "Node", **values: object) -> None:
        """Nodes of a cluster have the same services, so all send their requests by HTTP/2 to the first."""
        inner = {f"first_{name}": first.ports[name] for name in ("inner", "inner_secure")}
        template = string.Template((HERE / "training.toml").read_text())
        self.file.write_text(template.substitute(values, name=self.name, **self.ports, **inner) + SIGNED)

    def command(self, *arguments: str) -> str:
        done = subprocess.run([self.program, *arguments, "-c", self.file], check=False, capture_output=True, text=True)
        if done.returncode != 0:
            sys.exit(f"train.py: shoal {' '.join(arguments)} failed:\n{done.stderr}")
        return done.stdout

    def admin(self, path: str, body: object = None) -> bytes:
        headers = {"Authorization": f"Bearer {self.secret}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{self.ports['admin']}{path}", data, headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
            return bytes(response.read())

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        log = self.file.with_suffix(".log")
        with log.open("wb") as errors:
            process = subprocess.Popen([self.program, "run", "-c", self.file], stdout=subprocess.DEVNULL, stderr=errors)
        try:
            if not self.becomes_ready(process):
                sys.exit(f"train.py: the node {self.name} is not ready:\n{log.read_text()}")
            yield
            # Only a process that ends by itself writes its counts.
            process.terminate()
            if process.wait(60) != 0:
                sys.exit(f"train.py: the node {self.name} ended with {process.returncode}:\n{log.read_text()}")
        finally:
            process.kill()
            process.wait()

    def becomes_ready(self, process: "subprocess.Popen[bytes]") -> bool:
        until = time.monotonic() + 60
        while process.poll() is None and time.monotonic() < until:
            with contextlib.suppress(OSError):
                self.admin("/readyz")
                return True
            time.sleep(0.1)
        return False


def token(algorithm: str, sign: Callable[[bytes], bytes], subject: int) -> str:
    def encoded(part: bytes) -> str:
        return base64.urlsafe_b64encode(part).decode().rstrip("=")

    claims = {"iss": "training", "aud": "shop", "sub": f"user-{subject}", "exp": int(time.time()) + 3600}
    signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": algorithm, "typ": "JWT"}, claims))
    return f"{signed}.{encoded(sign(signed.encode()))}"


async def call(node: Node, caller: int, requests: int, keys: list[str]) -> None:
    """One caller's requests, one after the other. It opens a new connection for every hundred.

    Every third connection has TLS, and two of five come through a trusted proxy.
    """
    draw = random.Random(caller)
    trust = ssl.create_default_context(cafile=node.folder / "cert.pem")
    for connection in range(requests // 100):
        is_secure = (caller + connection) % 3 == 0
        port = node.ports["secure" if is_secure else "plain"]
        is_proxied = (caller + connection) % 5 < 2
        source = (PROXY if is_proxied else "127.0.0.1", 0)
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=trust if is_secure else None, local_addr=source)
        values = {
            "caller": str(draw.randrange(1, 255)),
            "key": draw.choice(keys),
            "token": token("HS256", lambda text: hmac.digest(node.secret.encode(), text, "sha256"), draw.randrange(1_000)),
            "signed": draw.choice(node.signed),
            "coding": draw.choice(["gzip", "gzip, br", "gzip, br, zstd"]),
        }
        host = draw.choice(["127.0.0.1", f"127.0.0.1:{port}"] if is_secure else ["api.example.com", f"localhost:{port}"])
        usual = draw.choice([BROWSER, BROWSER, PROGRAM]) + FORWARDED if is_proxied else draw.choice([BROWSER, PROGRAM, PROGRAM])
        with contextlib.closing(writer):
            for kind in draw.choices(KINDS, [kind.weight for kind in KINDS], k=100):
                length = f"Content-Length: {len(kind.body)}\r\n" if kind.body else ""
                head = f"{kind.line} HTTP/1.1\r\nHost: {host}\r\n{usual}{kind.headers}{length}\r\n"
                writer.write(head.format(number=draw.randrange(5_000), **values).encode() + kind.body)
                response = await reader.readuntil(b"\r\n\r\n")
                if int(response[9:12]) not in kind.statuses:
                    sys.exit(f"train.py: {kind.line} should get {kind.statuses[0]} from {node.name}, and got:\n{response.decode()}")
                await read_body(reader, response)


async def call_briefly(port: int, connections: int, requests: int) -> None:
    """Short connections, one after the other. Each one's last request asks to close it."""
    for _ in range(connections):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with contextlib.closing(writer):
            for left in reversed(range(requests)):
                path = "/plain/large" if left % 8 == 7 else "/plain/items"
                ending = "" if left else "Connection: close\r\n"
                writer.write(f"GET {path} HTTP/1.1\r\nHost: api.example.com\r\n{PROGRAM}{ending}\r\n".encode())
                response = await reader.readuntil(b"\r\n\r\n")
                if response[9:12] != b"200":
                    sys.exit(f"train.py: {path} should get 200 at port {port}, and got:\n{response.decode()}")
                await read_body(reader, response)


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def field(first: int, value: str) -> bytes:
    """A header of HPACK (RFC 7541): the byte that names it, and a value of less than 16 KiB."""
    rest = len(value) - 127
    length = [len(value)] if rest < 0 else [127, rest] if rest < 128 else [127, rest % 128 + 128, rest // 128]
    return bytes([first, *length]) + value.encode()


async def read_streams(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, paths: dict[int, str]) -> None:
    """Until all these streams have ended, each with status 200."""
    answered = set()
    while paths:
        head = await reader.readexactly(9)
        kind, flags, stream = head[3], head[4], int.from_bytes(head[5:])
        payload = await reader.readexactly(int.from_bytes(head[:3]))
        if kind in (SETTINGS, PING) and not flags & ACK:
            writer.write(frame(kind, ACK, 0, payload if kind == PING else b""))
        # The status comes first, and 200 is one byte of the static table.
        is_other_status = kind == HEADERS and stream not in answered and payload[0] != 0x88
        if is_other_status or kind == GOAWAY or (kind == RST_STREAM and stream in paths):
            sys.exit(f"train.py: {paths.get(stream, 'a connection')} should get 200 by HTTP/2, and got frame {kind}: {payload!r}")
        if kind in (HEADERS, DATA):
            answered.add(stream)
            if flags & END_STREAM:
                del paths[stream]


async def call_with_streams(node: Node, caller: int) -> None:
    """One connection of HTTP/2 whose requests arrive together, as those of a browser or a load balancer do. Every second one has TLS."""
    draw, is_secure = random.Random(caller), caller % 2 == 1
    trust = ssl.create_default_context(cafile=node.folder / "cert.pem")
    trust.set_alpn_protocols(["h2"])
    reader, writer = await asyncio.open_connection("127.0.0.1", node.ports["secure" if is_secure else "plain"], ssl=trust if is_secure else None)
    # :authority, user-agent and accept enter the dynamic table with the first request, and later ones name their places.
    usual = field(0x41, "127.0.0.1") + field(0x7A, "curl/8.5.0") + field(0x53, "*/*")
    bearer, body, window = field(0x57, f"Bearer {draw.choice(node.signed)}"), TEXT[:1_800], (2**30).to_bytes(4)
    with contextlib.closing(writer):
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + frame(WINDOW_UPDATE, 0, 0, window))
        for burst in range(BURSTS):
            paths, frames = {}, b""
            for number in range(STREAMS):
                stream = 2 * (burst * STREAMS + number) + 1
                # All bodies together fit into the first window of 65,535 bytes, so none has to wait.
                is_post = number % 8 == 7
                is_signed = stream == 1 or draw.random() < 0.3
                path = f"/{'signed' if is_signed else 'plain'}/items/{draw.randrange(5_000)}"
                paths[stream] = path if is_signed or is_post or draw.random() < 0.8 else "/cached/items"
                block = bytes([0x83 if is_post else 0x82, 0x87 if is_secure else 0x86]) + field(0x04, paths[stream])
                block += usual + bearer if stream == 1 else b"\xc1\xc0\xbf" + b"\xbe" * is_signed
                if is_post:
                    block += b"\x0f" + field(0x0D, str(len(body)))
                    frames += frame(HEADERS, END_HEADERS, stream, block) + frame(DATA, END_STREAM, stream, body)
                else:
                    frames += frame(HEADERS, END_HEADERS | END_STREAM, stream, block)
            writer.write(frames)
            await read_streams(reader, writer, paths)


async def send_traffic(node: Node, endpoints: list[int], requests: int) -> None:
    keys = [json.loads(node.admin("/v1/apikeys", {"client": f"partner-{node.name}-{number}"}))["key"] for number in range(CLIENTS)]
    servers = [await asyncio.start_server(respond, "127.0.0.1", port) for port in endpoints]
    try:
        async with asyncio.timeout(TIMEOUT):
            # A single caller leaves the node idle between requests, and many keep it busy.
            await call(node, CONNECTIONS, requests // 2, keys)
            await asyncio.gather(*(call(node, caller, requests // 2 // CONNECTIONS, keys) for caller in range(CONNECTIONS)))
            # A quarter as many again by HTTP/2, on two connections at a time.
            for pair in range(max(1, requests // 8 // (STREAMS * BURSTS))):
                await asyncio.gather(call_with_streams(node, 2 * pair), call_with_streams(node, 2 * pair + 1))
            await call_briefly(node.ports["plain"], requests // 32, 1)
            await call_briefly(node.ports["tunnel"], requests // 160, 16)
    finally:
        for server in servers:
            server.close()
    node.admin("/metrics")
    node.admin("/v1/usage")


def prepare(folder: Path) -> None:
    shutil.copy(HERE / "../../examples/orders.proto", folder)
    (folder / "www/site").mkdir(parents=True)
    (folder / "www/site/small.json").write_bytes(LIST)
    (folder / "www/site/large.json").write_bytes(TEXT)
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text(secrets.token_hex(32))
    certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key.pem -out cert.pem -subj /CN=training"
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
    subprocess.run(f"{certificate} {extensions}".split(), cwd=folder, check=True, capture_output=True)

    def openssl(arguments: str, given: bytes = b"") -> bytes:
        return subprocess.run(["openssl", *arguments.split()], input=given, cwd=folder, check=True, capture_output=True).stdout

    openssl("genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -out issuer.key")
    openssl("rsa -in issuer.key -pubout -out issuer.pem")
    tokens = [token("RS256", lambda text: openssl("dgst -sha256 -sign issuer.key", text), subject) for subject in range(CLIENTS)]
    (folder / "tokens").write_text("\n".join(tokens))


def train(program: str, folder: Path, requests: int) -> None:
    endpoints = free_ports("endpoint", "second_endpoint")
    ports = list(endpoints.values())
    silent, logged = 'access_log = { to = "off" }', 'access_log = { to = "stdout" }'
    traced = f'{logged}\notlp = {{ endpoint = "http://127.0.0.1:{ports[0]}", sample = "10%" }}'
    sampled = traced.replace("10%", "1%")
    for name, workers, telemetry in (("silent", 1, silent), ("logged", 1, sampled), ("traced", 2, traced)):
        node = Node(program, folder, name)
        node.configure(node, workers=workers, telemetry=telemetry, cluster="", **endpoints)
        with node.running():
            asyncio.run(send_traffic(node, ports, requests))

    first, second = Node(program, folder, "first"), Node(program, folder, "second")
    cluster = '[cluster]\nname = "training"\nbind = "127.0.0.1:{peer}"\n'
    first.configure(first, workers=2, telemetry=logged, cluster=cluster.format(**first.ports), **endpoints)
    first.command("cluster", "init")
    (folder / "join").touch(0o600)
    (folder / "join").write_text(first.command("cluster", "token").strip())
    join = f'join = ["127.0.0.1:{first.ports["peer"]}"]\ntoken = {{ file = "join" }}'
    second.configure(first, workers=2, telemetry=logged, cluster=cluster.format(**second.ports) + join, **endpoints)
    with first.running(), second.running():
        asyncio.run(send_traffic(second, ports, requests))


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit("usage: train.py PROGRAM [REQUESTS_FOR_EACH_NODE]")
    with tempfile.TemporaryDirectory() as folder:
        prepare(Path(folder))
        train(str(Path(sys.argv[1]).resolve()), Path(folder), int(sys.argv[2]) if len(sys.argv) == 3 else 32_000)


if __name__ == "__main__":
    main()
