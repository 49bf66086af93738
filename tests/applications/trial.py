"""Gives one run of an application a folder, ports and processes, and removes them at its end. If the run fails, it prints their logs.

Programs get an environment of their own, so that no proxy, credential or registry of the user reaches them.
"""

import contextlib
import hashlib
import http.client
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

HERE = Path(__file__).resolve().parent
MIB = 1 << 20
# Seconds for one step, on a machine that also compiles.
PATIENCE = 120


class Missing(Exception):
    """A program is not installed."""


class Trial(contextlib.ExitStack):
    def __init__(self, title, options):
        super().__init__()
        self.title, self.options, self.logs = title, options, []
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="shoal-application-"))).resolve()
        home = str(self.folder)
        self.environment = {"PATH": os.environ["PATH"] + ":/usr/sbin", "HOME": home, "TMPDIR": home, "LANG": "C.UTF-8"}

    def __exit__(self, kind, error, trace):
        if error is not None and not isinstance(error, Missing):
            print(f"---- {self.title} has failed", file=sys.stderr)
            for log in self.logs:
                print(f"---- the end of {log.name}\n{log.read_text(errors='replace')[-5000:]}", file=sys.stderr)
        return super().__exit__(kind, error, trace)

    def installed(self, path):
        """Returns a file or folder that .ci/run has put beside the build."""
        found = self.options.programs.absolute() / path
        if not found.exists():
            raise Missing(f"{found} is not installed")
        return found

    def on_path(self, name):
        found = shutil.which(name, path=self.environment["PATH"])
        if found is None:
            raise Missing(f"{name} is not installed")
        return found

    def write(self, name, content):
        file = self.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        return file

    def port(self):
        """Returns a free port. On Linux it stays bound, so that no other test gets it; a server with SO_REUSEADDR can still listen."""
        kept = self.enter_context(socket.socket())
        kept.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        kept.bind(("127.0.0.1", 0))
        port = kept.getsockname()[1]
        if sys.platform != "linux":
            kept.close()
        return port

    def start(self, name, command, port, **environment):
        """Starts a server, and returns its port when it accepts connections there."""
        log = self.folder / f"{name}-{port}.log"
        self.logs.append(log)
        with log.open("wb") as output:
            process = self.spawn(command, self.folder, environment, stdout=output, stderr=output)
        self.callback(end, process)

        def listens():
            assert process.poll() is None, f"{name} has ended with {process.returncode}"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        until(f"{name} listens", listens)
        return port

    def run(self, *command, folder=".", **environment):
        """Runs a client to its end, and returns what it has printed on both outputs. It has to succeed."""
        process = self.spawn(command, self.folder / folder, environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        try:
            said = process.communicate(timeout=PATIENCE)[0].decode(errors="replace")
        finally:
            end(process)
        assert process.returncode == 0, f"{process.args} has ended with {process.returncode}:\n{said[-3000:]}"
        return said

    def spawn(self, command, folder, environment, **outputs):
        words = [str(word) for word in command]
        environment = self.environment | {name: str(value) for name, value in environment.items()}
        return subprocess.Popen(words, cwd=folder, env=environment, stdin=subprocess.DEVNULL, start_new_session=True, **outputs)

    def shoal(self, endpoint_port, further_routes=""):
        """Starts shoal with the smallest file, and returns its port."""
        port = self.port()
        file = self.write(
            f"shoal-{port}.toml",
            f"""
[admin]
enabled = false

[listen.main]
bind = "127.0.0.1:{port}"

[service.application]
endpoints = ["http://127.0.0.1:{endpoint_port}"]

[[route]]
match = "/**"
service = "application"
{"" if self.options.plain else "transparent = true"}
{"" if self.options.plain else "above_root = 'keep'"}
{further_routes}""",
        )
        return self.start("shoal", [self.options.shoal.absolute(), "run", "--config", file], port)


def end(process):
    """Kills a process with its children, which are in its group. Nothing is kept, so nothing has to end in order."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def until(what, is_so):
    deadline = time.monotonic() + PATIENCE
    while not is_so():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.05)


class Answer(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes


def ask(method, url, body=None, headers=None):
    """Sends one request with path and query as they are written. It keeps no cookies and follows no redirect."""
    parts = urlsplit(url)
    assert parts.hostname == "127.0.0.1", url
    with contextlib.closing(http.client.HTTPConnection(parts.netloc, timeout=PATIENCE)) as connection:
        connection.request(method, url.removeprefix(f"http://{parts.netloc}"), body, headers or {})
        response = connection.getresponse()
        return Answer(response.status, response.headers, response.read())


def noise(size):
    """Returns bytes that cannot be compressed, the same in each run."""
    return random.Random(size).randbytes(size)


def digest(content):
    return hashlib.sha256(content).hexdigest()


def same(found, expected):
    assert found == expected, f"\n   found {found!r:.3000}\nexpected {expected!r:.3000}"
