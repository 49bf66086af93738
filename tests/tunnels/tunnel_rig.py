"""Gives a check of tunnel_checks.py a node that it can reload, certificates, and clients that stay connected."""

# mypy: allow-untyped-calls

import argparse
import contextlib
import json
import select
import socket
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parent.parent / "applications"))

from trial import PATIENCE, Trial, ask, end, same, until

__all__ = ["Client", "Rig", "half_closed", "half_closed_with_tls", "same", "until"]

NODE = """
node.workers = 1
admin.enabled = false
telemetry.access_log.to.file = "access.log"

[listen.revision]
bind = "127.0.0.1:{port}"

[[route]]
listen = ["revision"]
match = "/revision"
respond = {{ body = "{revision}" }}
"""


class Client:
    """A program that stays connected, and prints a line for each line that it is given or receives."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin and process.stdout
        self.process, self.input, self.output = process, process.stdin, process.stdout

    def line(self) -> str:
        assert select.select([self.output], [], [], PATIENCE)[0], f"{self.process.args!r} prints nothing"
        line = self.output.readline()
        assert line, f"{self.process.args!r} has ended"
        return line.decode().rstrip("\n")

    def ask(self, line: str) -> str:
        self.input.write(f"{line}\n".encode())
        return self.line()

    def finish(self, last_input: bytes = b"") -> str:
        """Ends the program's input, and returns what it prints after that. It has to succeed."""
        printed = self.process.communicate(last_input, timeout=PATIENCE)[0]
        same(self.process.returncode, 0)
        return printed.decode()


class Rig(Trial):
    def __init__(self, title: str, options: argparse.Namespace) -> None:
        super().__init__(title, options)
        self.revision, self.revision_port, self.tables = 0, self.port(), ""

    def start_shoal(self, tables: str) -> None:
        """Starts a node. The last of these tables has to be a tunnel, which `reload` changes."""
        self.tables = tables
        self.write_revision()
        self.start("shoal", [self.options.shoal.absolute(), "run", "--config", "shoal.toml"], self.revision_port)
        self.logs.append(self.folder / "access.log")
        self.wait_for_revision()

    def reload(self) -> None:
        self.revision += 1
        self.write_revision()
        self.wait_for_revision()

    def write_revision(self) -> None:
        node = NODE.format(port=self.revision_port, revision=self.revision)
        self.write("next.toml", f'{node}{self.tables}\ndeadlines.idle = "{self.revision + 1}h"\n').rename(self.folder / "shoal.toml")

    def wait_for_revision(self) -> None:
        url = f"http://127.0.0.1:{self.revision_port}/revision"
        until(f"revision {self.revision} is in use", lambda: ask("GET", url).body == b"%d" % self.revision)

    def wait_for_log(self, count: int, **fields: object) -> None:
        """Waits until the access log has at least so many lines with these fields."""

        def lines() -> list[dict[str, Any]]:
            # The last line may be incomplete.
            return [json.loads(line) for line in (self.folder / "access.log").read_text().split("\n")[:-1]]

        until(f"{count} lines have {fields}", lambda: sum(fields.items() <= line.items() for line in lines()) >= count)

    def certificate(self, name: str, *hosts: str) -> None:
        """Writes NAME.pem, which is self-signed, and NAME.key. Hosts begin with `DNS:` or `IP:`."""
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
        extensions = ["-addext", f"subjectAltName={','.join(hosts)}", "-addext", "basicConstraints=critical,CA:FALSE"]
        self.run("openssl", "req", "-x509", *key, *extensions, "-subj", f"/CN={name}", "-out", f"{name}.pem")

    def client(self, *command: object, **environment: object) -> Client:
        log = self.folder / f"client-{len(self.logs)}.log"
        self.logs.append(log)
        with log.open("wb") as errors:
            process = subprocess.Popen(
                [str(word) for word in command],
                cwd=self.folder,
                env=self.environment | {name: str(value) for name, value in environment.items()},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                # A line in a buffer would be hidden from `select`.
                bufsize=0,
                start_new_session=True,
            )
        self.callback(end, process)
        return Client(process)


def rest_of(connection: socket.socket) -> bytes:
    with connection.makefile("rb") as stream:
        return stream.read(1 << 20)


def half_closed(port: int, message: bytes) -> bytes:
    """Sends a message and a FIN, and returns all that arrives until the server closes, which it does when it gets the FIN."""
    with socket.create_connection(("127.0.0.1", port), PATIENCE) as connection:
        connection.sendall(message)
        connection.shutdown(socket.SHUT_WR)
        return rest_of(connection)


def half_closed_with_tls(port: int, trusted: Path, message: bytes) -> bytes:
    """As `half_closed`, with a close_notify. Python's TLS sockets cannot read after they have sent one, so this uses buffers."""
    received, to_send = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = ssl.create_default_context(cafile=trusted).wrap_bio(received, to_send, server_hostname="127.0.0.1")

    with socket.create_connection(("127.0.0.1", port), PATIENCE) as connection:
        while not tls.version():
            try:
                tls.do_handshake()
            except ssl.SSLWantReadError:
                connection.sendall(to_send.read())
                assert received.write(connection.recv(1 << 16)), "the connection has ended during the handshake"

        tls.write(message)
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.unwrap()
        connection.sendall(to_send.read())
        connection.shutdown(socket.SHUT_WR)
        received.write(rest_of(connection))

    # Without the node's close_notify, this raises another error.
    answer = b""
    with contextlib.suppress(ssl.SSLZeroReturnError):
        while part := tls.read():
            answer += part
    return answer
