#!/usr/bin/env python3
"""Shows that costs grow no faster than their input: ten times as much takes at most 15 times the CPU time.

  import     `shoal keys import` of 10,000 and 100,000 keys, in the node
  removal    a start with these keys, which includes the hourly removal of expired records
  account    200 requests for an account's page beside these keys
  regex      `shoal check` of 1,000 and 10,000 routes with `path_regex` on one prefix
  limits     `shoal limits` with 1,600 and 16,000 limits, in the node
  handshake  100 handshakes with a revocation list of 30,000 and 300,000 entries

  SHOAL=target/release/shoal bench/growth.py [keys] [regex] [limits] [handshake]
"""

import argparse
import base64
import contextlib
import http.client
import json
import os
import pathlib
import resource
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator

from peers import shoal_binary

import node

GROWTH_MAX = 15
TOKEN = "the-token-of-this-benchmark"
ISSUER = "https://issuer.bench.local"

Costs = dict[str, float]
"""CPU seconds by the name of a row."""


def run(*command: object, folder: pathlib.Path, given: bytes = b"") -> bytes:
    return subprocess.run(list(map(str, command)), cwd=folder, input=given, capture_output=True, check=True).stdout


class Gateway:
    """A node, and the CPU time that it has used."""

    def __init__(self, folder: pathlib.Path, rest: str, tls: str = "") -> None:
        self.folder = folder
        self.port, self.admin = node.ports(2)  # type: ignore[no-untyped-call]
        self.pid = 0
        self.file = folder / "shoal.toml"
        self.file.write_text(
            f'[node]\nstate_dir = "{folder}/state"\n[admin]\nbind = "127.0.0.1:{self.admin}"\ntoken = {{ env = "SHOAL_TOKEN" }}\n'
            f'[listen.main]\nbind = "127.0.0.1:{self.port}"\n{tls}\n{rest}'
        )

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with node.running(self.file, self.admin) as process:
            self.pid = process.pid
            yield

    def used(self) -> float:
        """Reads the kernel's CPU clock of the process, which counts nanoseconds and includes threads that have ended."""
        return time.clock_gettime((~self.pid << 3) | 2)

    def used_when_idle(self) -> float:
        """Waits for the work that a start or a command has left for later."""
        before = self.used()
        for _ in range(600):
            time.sleep(0.5)
            now = self.used()
            if now - before < 0.02:
                return now
            before = now
        raise RuntimeError("the node does not come to rest")

    def cost_of(self, work: Callable[[], object]) -> float:
        before = self.used_when_idle()
        work()
        return self.used_when_idle() - before

    def command(self, *arguments: object) -> bytes:
        return run(shoal_binary(), *arguments, "--admin", f"127.0.0.1:{self.admin}", folder=self.folder)


def expect(connection: http.client.HTTPConnection, line: str, status: int, headers: dict[str, str]) -> None:
    method, path = line.split()
    connection.request(method, path, headers=headers)
    response = connection.getresponse()
    body = response.read()
    if response.status != status:
        raise RuntimeError(f"{line}: {response.status} {body!r}")


def signed_token(folder: pathlib.Path) -> str:
    """Makes an issuer's key, writes its public part to `issuer.pem`, and returns a person's token."""
    run("openssl", "genrsa", "-out", "issuer.key", 2048, folder=folder)
    run("openssl", "rsa", "-in", "issuer.key", "-pubout", "-out", "issuer.pem", folder=folder)

    claims = {"iss": ISSUER, "aud": "bench", "sub": "ann", "exp": int(time.time()) + 3600, "roles": ["developer"]}
    parts = [base64.urlsafe_b64encode(json.dumps(part).encode()).rstrip(b"=") for part in ({"alg": "RS256"}, claims)]
    signature = run("openssl", "dgst", "-sha256", "-sign", "issuer.key", folder=folder, given=b".".join(parts))
    return b".".join([*parts, base64.urlsafe_b64encode(signature).rstrip(b"=")]).decode()


def keys(folder: pathlib.Path, size: int) -> Costs:
    headers = {"authorization": f"Bearer {signed_token(folder)}"}
    rows = (f"client-{number},{os.urandom(20).hex()}\n" for number in range(10_000 * size))
    (folder / "keys.csv").write_text("client,key\n" + "".join(rows))
    gateway = Gateway(
        folder,
        f'[auth.people]\ntype = "jwt"\nissuer = "{ISSUER}"\naudiences = "bench"\npublic_key = "issuer.pem"\n'
        'clients = "separate"\n'
        '[auth.partners]\ntype = "api_key"\n[[route]]\nmatch = "/api"\nauth = "partners"\nrespond = {}\n'
        '[[route]]\nmatch = "/account/**"\nauth = "people"\nroles = "developer"\naccount = { keys = 2, expires = "1d" }\n',
    )

    def read_account() -> None:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", gateway.port)) as connection:
            for _ in range(200):
                expect(connection, "GET /account", 200, headers)

    with gateway.running():
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", gateway.port)) as connection:
            expect(connection, "POST /account/keys", 201, headers)
        costs = {"import": gateway.cost_of(lambda: gateway.command("keys", "import", "keys.csv", "--source", "bench"))}
        costs["account"] = gateway.cost_of(read_account)

    with gateway.running():
        costs["removal"] = gateway.used_when_idle()
    return costs


def regex(folder: pathlib.Path, size: int) -> Costs:
    routes = (f'[[route]]\nmatch = "/api/**"\npath_regex = "/api/item{number}/[0-9]+"\npriority = {number}\nrespond = {{}}\n' for number in range(1_000 * size))
    gateway = Gateway(folder, "".join(routes))

    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    run(shoal_binary(), "check", "-c", gateway.file, folder=folder)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return {"regex": after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime}


def limits(folder: pathlib.Path, size: int) -> Costs:
    routes = (f'[[route]]\nid = "r{number}"\nmatch = "/{number}"\nrespond = {{}}\nlimit = "10/s per client_ip"\n' for number in range(1_600 * size))
    gateway = Gateway(folder, "".join(routes))
    with gateway.running():
        return {"limits": gateway.cost_of(lambda: gateway.command("limits"))}


def write_certificates(folder: pathlib.Path, revoked: int) -> None:
    """Writes a CA, a certificate that both sides use, and a list that revokes others."""
    new = ("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", 2)
    run(*new, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.pem", folder=folder)
    leaf = ("-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1")
    run(*new, "-subj", "/CN=caller", "-keyout", "own.key", "-out", "own.pem", "-CA", "ca.pem", "-CAkey", "ca.key", *leaf, folder=folder)

    entries = (f"R\t490101000000Z\t200101000000Z\t{0x10000000 + number:X}\tunknown\t/CN=gone{number}\n" for number in range(revoked))
    (folder / "index").write_text("".join(entries))
    (folder / "number").write_text("01\n")
    (folder / "ca.cnf").write_text("[ca]\ndefault_ca = own\n[own]\ndatabase = index\ncrlnumber = number\ndefault_md = sha256\n")
    run("openssl", "ca", "-config", "ca.cnf", "-gencrl", "-crldays", 2, "-cert", "ca.pem", "-keyfile", "ca.key", "-out", "crl.pem", folder=folder)


def handshake(folder: pathlib.Path, size: int) -> Costs:
    write_certificates(folder, 30_000 * size)
    tls = 'tls = { cert = "own.pem", key = "own.key", client_auth = "required", client_ca = "ca.pem", client_crl = "crl.pem" }'
    gateway = Gateway(folder, '[[route]]\nmatch = "/"\nrespond = {}\n', tls)
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(folder / "own.pem", folder / "own.key")

    def connect() -> None:
        for _ in range(100):
            with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", gateway.port, context=context)) as connection:
                expect(connection, "GET /", 200, {})

    with gateway.running():
        return {"handshake": gateway.cost_of(connect)}


def main() -> None:
    parts = {part.__name__: part for part in (keys, regex, limits, handshake)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", choices=[[], *parts], default=[])
    os.environ["SHOAL_TOKEN"] = TOKEN

    promises = node.Promises()  # type: ignore[no-untyped-call]
    for name in parser.parse_args().parts or parts:
        with node.folder() as one, node.folder() as other:
            few, many = parts[name](one, 1), parts[name](other, 10)

        for row, cost in few.items():
            growth = many[row] / cost
            line = f"{row}: {cost:.3f} s, and {many[row]:.3f} s for ten times as much: {growth:.1f} times"
            promises.keep(growth <= GROWTH_MAX, line)  # type: ignore[no-untyped-call]
    promises.end()  # type: ignore[no-untyped-call]


if __name__ == "__main__":
    main()
