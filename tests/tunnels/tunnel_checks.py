"""Runs real servers and their clients through tunnels.

Each server keeps a session through a reload that changes its tunnel, and answers a caller that has closed its own half of the connection.
The programs' own clients never do that, so a socket sends their first messages.
"""

# mypy: allow-untyped-calls

import argparse
import base64
import hashlib
import os
import random
import shutil
import struct
from pathlib import Path

import tunnel_servers as servers
from tunnel_rig import Rig, half_closed, half_closed_with_tls, same
from tunnel_servers import PASSWORD, USER, program

TUNNEL = """
[listen.{name}]
bind = "127.0.0.1:{port}"
{listener}

[service.{name}]
endpoints = ["tcp://127.0.0.1:{endpoint}"]

[[tunnel]]
listen = "{name}"
service = "{name}"
{tunnel}
"""

PAGE = """
[[route]]
listen = ["main"]
match = "/**"
respond.content_type = "text/html"
respond.body = '<p>shoal, and <script src="https://vault.shoal.test:{port}/script"></script></p>'
"""

TLS = 'tls = { cert = "shoal.pem", key = "shoal.key" }'
# Far more than the buffers of a tunnel hold.
LARGE = 2 << 20


def tunnel_to(endpoint: int, port: int, name: str = "main", listener: str = "", passed_through: str = "") -> str:
    tunnel = f'host = "{passed_through}"\npassthrough = true' if passed_through else ""
    return TUNNEL.format(name=name, port=port, endpoint=endpoint, listener=listener, tunnel=tunnel)


def mosquitto(rig: Rig) -> None:
    port = rig.port()
    rig.certificate("shoal", "IP:127.0.0.1")
    rig.start_shoal(tunnel_to(servers.start_mosquitto(rig), port, listener=TLS))
    options = ["-h", "127.0.0.1", "-p", port, "--cafile", "shoal.pem", "-t", "orders", "-q", 1]
    publish = [program(rig, "bin/mosquitto_pub"), *options]

    # The retained message shows that the subscription is in place. It would come again if the subscriber had to reconnect.
    rig.run(*publish, "--retain", "-m", "retained")
    subscriber = rig.client(program(rig, "bin/mosquitto_sub"), *options, "-C", 3)
    same(subscriber.line(), "retained")

    rig.reload()
    rig.run(*publish, "-m", "after the reload")
    same(subscriber.line(), "after the reload")

    large = random.Random(1).randbytes(LARGE // 2).hex()
    rig.run(*publish, "-f", rig.write("large", large))
    same(subscriber.finish(), f"{large}\n")

    # MQTT 3.1.1 without a keep-alive, which would end the connection too.
    connect, accepted = b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01a", b"\x20\x02\x00\x00"
    same(half_closed_with_tls(port, rig.folder / "shoal.pem", connect), accepted)
    rig.wait_for_log(5, proto="TCP", status=200)


def sshd(rig: Rig) -> None:
    port = rig.port()
    rig.start_shoal(tunnel_to(servers.start_sshd(rig), port))
    known = rig.write("known_hosts", f"[127.0.0.1]:{port} {(rig.folder / 'host_key.pub').read_text()}")
    settings = ["BatchMode=yes", "IdentitiesOnly=yes", "IdentityAgent=none", "UpdateHostKeys=no", f"UserKnownHostsFile={known}"]
    ssh = [program(rig, "bin/ssh"), "-F", "none", "-i", "user_key", "-p", port, *(f"-o{each}" for each in settings), f"{USER}@127.0.0.1"]

    session = rig.client(*ssh, 'for turn in 1 2; do read -r line; echo "$turn $line"; done; sha256sum')
    same(session.ask("before"), "1 before")
    rig.reload()
    same(session.ask("after"), "2 after")

    # sha256sum prints only when its input has ended.
    large = random.Random(1).randbytes(LARGE)
    same(session.finish(large), f"{hashlib.sha256(large).hexdigest()}  -\n")

    answer = half_closed(port, b"SSH-2.0-check\r\n")
    assert answer.startswith(b"SSH-2.0-OpenSSH") and b"ssh-ed25519" in answer, answer
    rig.wait_for_log(2, proto="TCP", status=200)


def postgres_messages(query: str) -> bytes:
    """A login and a query, without the message that ends a session."""
    messages = {b"": f"\0\3\0\0user\0{USER}\0database\0postgres\0", b"p": PASSWORD, b"Q": query}
    return b"".join(kind + struct.pack("!I", len(text) + 5) + text.encode() + b"\0" for kind, text in messages.items())


def postgres(rig: Rig) -> None:
    port, shared_port = rig.port(), rig.port()
    rig.certificate("shoal", "DNS:db.shoal.test")
    rig.certificate("postgres", "DNS:db.shoal.test")
    endpoint = servers.start_postgres(rig)
    rig.start_shoal(tunnel_to(endpoint, shared_port, "shared", TLS, "db.shoal.test") + tunnel_to(endpoint, port))

    # With `hostaddr`, the name is not looked up.
    login = f"host=db.shoal.test hostaddr=127.0.0.1 user={USER} dbname=postgres gssencmode=disable"
    psql = [program(rig, "bin/psql"), "--no-psqlrc", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]
    # psql would look for a user's own certificates and password in the real home folder.
    environment = {"PGPASSWORD": PASSWORD, "PGSSLCERTMODE": "disable", "PGSSLROOTCERT": "postgres.pem"}
    ways = {
        f"port={port} sslmode=disable": "f",
        f"port={port} sslmode=require": "t",
        f"port={shared_port} sslmode=verify-full sslnegotiation=direct": "t",
    }
    sessions = [rig.client(*psql, f"{login} {way}", **environment) for way in ways]

    backend = "SELECT pid, ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid();"
    before = [session.ask(backend) for session in sessions]
    same([row.split("|")[1] for row in before], list(ways.values()))
    rig.reload()
    same([session.ask(backend) for session in sessions], before)
    for session in sessions:
        same(session.finish(f"SELECT repeat('x', {LARGE});".encode()), "x" * LARGE + "\n")

    # The row is sent well after the FIN has arrived.
    answer = half_closed(port, postgres_messages("SELECT 'still ' || 'open' FROM pg_sleep(0.2)"))
    assert b"still open" in answer, answer
    rig.wait_for_log(4, proto="TCP", status=200)
    rig.wait_for_log(1, proto="TCP", host="db.shoal.test")


def postgres_by_name(rig: Rig) -> None:
    """Two servers share a port: one has its own TLS, and shoal terminates that of the other, with and without TLS behind it."""
    port = rig.port()
    rig.certificate("postgres", "DNS:*.shoal.test")
    first, second = servers.start_postgres(rig), servers.start_postgres(rig, "second")
    ways = {
        "passed": (f"tcp://127.0.0.1:{first}", "passthrough = true", f"{first}|t"),
        "plain": (f"tcp://127.0.0.1:{second}", "", f"{second}|f"),
        "again": (f"tls://127.0.0.1:{second}", "", f"{second}|t"),
    }
    tables = f'[listen.main]\nbind = "127.0.0.1:{port}"\ntls = {{ cert = "postgres.pem", key = "postgres.key" }}\n'
    for name, (endpoint, keys, _) in ways.items():
        tls = 'tls = { ca = "postgres.pem", server_name = "db.shoal.test" }' if name == "again" else ""
        tables += f'[service.{name}]\nendpoints = ["{endpoint}"]\n{tls}\n'
        tables += f'[[tunnel]]\nlisten = "main"\nhost = "{name}.shoal.test"\nservice = "{name}"\nstarttls = "postgres"\n{keys}\n'
    rig.start_shoal(tables)

    psql = [program(rig, "bin/psql"), "--no-psqlrc", "--no-align", "--tuples-only"]
    environment = {"PGPASSWORD": PASSWORD, "PGSSLCERTMODE": "disable", "PGSSLROOTCERT": "postgres.pem"}
    for name, (*_, expected) in ways.items():
        for start in ("postgres", "direct"):
            login = f"host={name}.shoal.test hostaddr=127.0.0.1 port={port} user={USER} dbname=postgres gssencmode=disable"
            session = rig.client(*psql, f"{login} sslmode=verify-full sslnegotiation={start}", **environment)
            same(session.ask("SELECT inet_server_port(), ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid();"), expected)


def grpc(rig: Rig) -> None:
    """gRPC's libraries insist on `h2` by ALPN, as a client and as a server."""
    rig.certificate("shoal", "IP:127.0.0.1")
    echo = [rig.installed("grpc/bin/python"), Path(__file__).resolve().with_name("grpc_echo.py")]
    ports, tables = [], ""
    for scheme, certificate in ("tcp", ""), ("tls", "shoal"):
        port, endpoint = rig.port(), rig.port()
        rig.start(f"grpc-{scheme}", [*echo, "serve", endpoint, certificate], endpoint)
        trust = '\ntls.ca = "shoal.pem"' if certificate else ""
        table = TUNNEL.format(name=scheme, port=port, endpoint=endpoint, listener=TLS, tunnel='alpn = ["h2"]')
        tables += table.replace(f'tcp://127.0.0.1:{endpoint}"]', f'{scheme}://127.0.0.1:{endpoint}"]{trust}')
        ports.append(port)

    rig.start_shoal(tables)
    for port in ports:
        same(rig.client(*echo, "call", port, "shoal").finish(), "hello\n")


def mariadb(rig: Rig) -> None:
    port = rig.port()
    rig.start_shoal(tunnel_to(servers.start_mariadb(rig), port))
    login = ["--no-defaults", "--protocol=tcp", "--host=127.0.0.1", f"--port={port}", f"--user={USER}"]
    options = ["--batch", "--unbuffered", "--skip-column-names", "--skip-reconnect"]
    session = rig.client(rig.installed("mariadb/usr/bin/mariadb"), *login, *options, MYSQL_PWD=PASSWORD, **servers.mariadb_environment(rig))

    same(session.ask("SELECT @kept := 'of this session';"), "of this session")
    rig.reload()
    same(session.ask("SELECT @kept;"), "of this session")
    same(session.finish(f"SELECT repeat('x', {LARGE});".encode()), "x" * LARGE + "\n")

    greeting = half_closed(port, b"")
    assert b"MariaDB" in greeting, greeting
    rig.wait_for_log(2, proto="TCP", status=200)


def key_hash(rig: Rig, name: str) -> str:
    rig.run("openssl", "pkey", "-in", f"{name}.key", "-pubout", "-outform", "DER", "-out", f"{name}.der")
    return base64.b64encode(hashlib.sha256((rig.folder / f"{name}.der").read_bytes()).digest()).decode()


def chromium(rig: Rig) -> None:
    """The node's certificate has both names, so Chromium first asks for the page's script on the page's connection."""
    port = rig.port()
    rig.certificate("shoal", "DNS:www.shoal.test", "DNS:vault.shoal.test")
    rig.certificate("vault", "DNS:vault.shoal.test")
    rig.start_shoal(PAGE.format(port=port) + tunnel_to(servers.start_nginx(rig), port, listener=TLS, passed_through="vault.shoal.test"))

    names = [os.environ.get("CHROMIUM", "chromium"), "chromium-browser", "google-chrome"]
    browser = rig.client(
        rig.on_path(next(filter(shutil.which, names), names[0])),
        *["--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--no-proxy-server"],
        *["--disable-background-networking", "--disable-component-update", "--disable-sync"],
        f"--user-data-dir={rig.folder}/profile",
        "--host-resolver-rules=MAP *.shoal.test 127.0.0.1, MAP * ~NOTFOUND",
        f"--ignore-certificate-errors-spki-list={key_hash(rig, 'shoal')},{key_hash(rig, 'vault')}",
        "--dump-dom",
        f"https://www.shoal.test:{port}/",
    )

    page = browser.finish()
    assert "<p>shoal, and " in page and "nginx as vault.shoal.test</p>" in page, page
    rig.wait_for_log(1, path="/script", status=421)
    rig.wait_for_log(1, proto="TCP", host="vault.shoal.test", status=200)


def main() -> None:
    checks = {check.__name__: check for check in (mosquitto, sshd, postgres, postgres_by_name, grpc, mariadb, chromium)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("shoal", type=Path)
    parser.add_argument("programs", type=Path, help="the folder in which `.ci/run peers` has linked them")
    parser.add_argument("check", choices=checks)
    options = parser.parse_args()

    with Rig(options.check, options) as rig:
        checks[options.check](rig)


if __name__ == "__main__":
    main()
