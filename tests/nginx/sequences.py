"""Plays sequences of requests against nginx, and against shoal on what `shoal convert` makes of the same file.

sequences.py SHOAL

Each sequence returns what callers and endpoints can notice, in a form that does not depend on a hash function. The two have to be equal.
"""

import collections
import contextlib
import http.client
import http.server
import json
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time

from compare import free_port


class Application(http.server.BaseHTTPRequestHandler):
    """Reads as many bytes as `Content-Length` says, as programs behind WSGI do."""

    wbufsize = -1

    def answer(self):
        self.server.heads.append(self.path)
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        seen = json.dumps({"endpoint": self.server.name, "read": len(body), "told": self.headers.get("x-told")}).encode()
        self.send_response(500 if self.path == "/error" else 200)
        self.send_header("Content-Length", len(seen))
        self.end_headers()
        self.wfile.write(seen)

    do_GET = do_POST = answer

    def log_message(self, *_):
        pass


class Site:
    """A proxy in front of endpoints. In an `upstream`, {a}, {b} and {c} are their addresses, and nothing listens at {x} and {y}."""

    def __init__(self, shoal, stack):
        self.shoal, self.stack, self.heads, self.process, self.version = shoal, stack, [], None, 0
        self.folder, self.port = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory())), free_port(stack)
        # The workers of nginx may be another user.
        self.folder.chmod(0o755)
        self.addresses = {name: f"127.0.0.1:{free_port(stack)}" for name in "xy"}
        for name in "abc":
            server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Application)
            server.name, server.heads, self.addresses[name] = name, self.heads, f"127.0.0.1:{server.server_port}"
            threading.Thread(target=server.serve_forever, daemon=True).start()

    def serve(self, upstream, location="", server=""):
        self.version += 1
        file, converted = self.folder / "nginx.conf", self.folder / "shoal.toml"
        own = "".join(f"{kind}_temp_path {self.folder}/{kind}; " for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        file.write_text(f"""daemon off; pid {self.folder}/pid; error_log {self.folder}/log; events {{}}
            http {{ access_log off; {own} upstream app {{ {upstream.format(**self.addresses)} }}
            server {{ listen 127.0.0.1:{self.port}; {server} location = /version {{ return 200 '{{"version": {self.version}}}'; }}
            location / {{ {location} proxy_pass http://app; }} }} }}""")
        command = ["nginx", "-p", self.folder, "-e", self.folder / "log", "-c", file]
        if self.shoal:
            text = subprocess.run([self.shoal, "convert", file], capture_output=True, text=True, check=True).stdout
            converted.write_text(text + "\n[admin]\nenabled = false\n")
            command = [self.shoal, "run", "--config", converted]
        if self.process:
            self.process.send_signal(signal.SIGHUP)
        else:
            self.process = self.stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
            self.stack.callback(self.process.kill if self.shoal else self.process.terminate)
        deadline = time.monotonic() + 60
        while self.ask("/version").get("version") != self.version or self.has_old_worker():
            assert time.monotonic() < deadline and self.process.poll() is None, f"{command[0]} does not serve {file.read_text()}"
            time.sleep(0.02)

    def has_old_worker(self):
        parents = []
        for status in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                parents.append(f"PPid:\t{self.process.pid}\n" in (status / "status").read_text())
        return sum(parents) > 1

    def ask(self, path="/", cookie="", body=None, length=None):
        headers = {"cookie": cookie} | ({"content-length": length} if length else {})
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            try:
                connection.request("POST" if body else "GET", path, body, headers)
                response = connection.getresponse()
                return json.loads(response.read()) | {"status": response.status}
            except (OSError, ValueError):
                return {}

    def sessions(self, name="sid"):
        return [self.ask(cookie=f"a=1; {name}=user{number}").get("endpoint") for number in range(30)]

    def shares(self):
        """In sixths."""
        return {name: round(count / 10) for name, count in collections.Counter(self.ask().get("endpoint") for _ in range(60)).items()}


def returning_browsers(site):
    site.serve("hash $cookie_JSESSIONID consistent; server {a}; server {b};", "proxy_set_header X-Told $arg_tenantId;")
    stay = [site.sessions(name) == site.sessions("JSESSIONID") for name in ["JSESSIONID", "jsessionid"]]
    return stay, [site.ask(f"/?{name}=7")["told"] for name in ["tenantId", "TENANTID", "tenant"]]


def errors_of_one_browser(site):
    site.serve("hash $cookie_sid consistent; server {a}; server {b};")
    before = site.sessions()
    statuses = {site.ask("/error", "sid=unlucky")["status"] for _ in range(12)}
    return statuses, site.heads.count("/error"), site.sessions() == before


def added_endpoint(site):
    site.serve("server {a}; server {b} weight=2;")
    before = site.shares()
    site.serve("server {a}; server {b} weight=2; server {c} weight=3;")
    return before, site.shares()


def dead_endpoints(site):
    site.serve("server {x}; server {y}; server {a}; server {b} backup;")
    with_one_left = site.shares()
    site.serve("server {x}; server {y}; server {b} backup;")
    return with_one_left, site.shares()


def chunked_uploads(site):
    site.serve("server {a};")
    return [site.ask(body=iter([b"x" * size] * 3)).get("read") for size in [5, 100_000]]


def slow_upload(site):
    site.serve("server {a};")

    def pieces():
        for _ in range(20):
            yield b"x" * 10_000
            site.ask("/between")
        yield b"x"

    return site.ask("/upload", body=pieces(), length=200_001).get("read"), site.heads.index("/upload")


def computed_variable(site):
    steps = "set $kind none; if ($cookie_Beta) { set $kind beta; } if ($arg_Mode = old) { set $kind old; }"
    site.serve("server {a};", "proxy_set_header X-Told $kind;", steps)
    return [site.ask(path, cookie)["told"] for path in ["/", "/?MODE=old"] for cookie in ["", "BETA=1"]]


def captured_variable(site):
    steps = "set $kind none; if ($cookie_Beta) { set $kind beta; } rewrite ^/old/(?<kind>[a-z]+)$ /new;"
    site.serve("server {a};", "proxy_set_header X-Told $kind;", steps)
    return [site.ask(path, cookie)["told"] for path in ["/", "/old/named"] for cookie in ["", "beta=1"]]


def play(sequence, shoal):
    with contextlib.ExitStack() as stack:
        return sequence(Site(shoal, stack))


def main():
    sequences = [returning_browsers, errors_of_one_browser, added_endpoint, dead_endpoints, chunked_uploads, slow_upload]
    sequences += [computed_variable, captured_variable]
    results = {sequence.__name__: (play(sequence, None), play(sequence, sys.argv[1])) for sequence in sequences}
    for name, (theirs, ours) in results.items():
        print(f"{name}: {theirs}" if theirs == ours else f"DIFFERENT {name}: nginx {theirs}, shoal {ours}")
    sys.exit(any(theirs != ours for theirs, ours in results.values()))


main()
