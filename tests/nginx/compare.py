"""Sends the same requests to nginx on a configuration, and to shoal on what `shoal convert` makes of it.

compare.py SHOAL files FILE...     these files, with their addresses changed to those of echoing endpoints on loopback
compare.py SHOAL seeds FIRST LAST  generated files with overlapping locations
compare.py SHOAL weakened FILE     the comparison has to notice each protecting line that is taken out of the output

It fails if shoal forwards a request that nginx does not, or if a difference has no comment in the output.
"""

import base64
import contextlib
import http.client
import http.server
import json
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse

import generate

# The password is "open".
USERS = "ann:{SHA}X8fji//gDKRq3YkUVGSi6vdZ1cI=\n"
LOGIN = {"Authorization": "Basic " + base64.b64encode(b"ann:open").decode()}
CALLERS = ["127.0.0.1", "127.0.1.1", "127.0.1.200", "127.0.2.1"]
FILES = ["index.html", "about.html", "a/index.html", "a/x.js", "static/x.js", "x.js", ".git/config"]


class Echo(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def answer(self):
        target = self.requestline.split()[1]
        got = {"port": self.server.server_port, "method": self.command, "target": target}
        got["headers"] = {name.lower(): value for name, value in self.headers.items()}
        is_refused = target.startswith("/verify") and "authorization" not in self.headers
        self.send_response(401 if is_refused else 404 if "missing" in target else 200)
        self.send_header("X-User", "ann")
        if not target.startswith("/verify"):
            self.send_header("X-Echo", json.dumps(got))
        self.send_header("Content-Length", "0")
        self.send_header("Connection", "close" if self.close_connection else "keep-alive")
        self.end_headers()

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = do_OPTIONS = do_PROPFIND = answer

    def log_message(self, *_):
        pass


ENDPOINTS = []


def endpoint(number):
    while len(ENDPOINTS) <= number:
        ENDPOINTS.append(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Echo))
        threading.Thread(target=ENDPOINTS[-1].serve_forever, daemon=True).start()
    return f"127.0.0.1:{ENDPOINTS[number].server_port}"


def free_port(stack):
    """It stays bound, so that the system gives it to nobody else. A listener can share it, as nothing listens on it."""
    holder = stack.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return holder.getsockname()[1]


def on_loopback(text, folder, stack):
    """Changes only addresses and folders, and returns the ports of nginx."""
    text = re.sub(r"(?m)(^|\s)#.*", r"\1", text)
    text = re.sub(r"(?<![\w$/-])(user|pid|daemon|worker_\w+|error_log|resolver)\s[^;]*;|\baccess_log\s+/[^;]*;|\blisten\s+\[[^;]*;", "", text)
    upstreams, numbers, ports = re.findall(r"upstream\s+(\S+?)\s*\{", text), {}, {}

    def local(found):
        return found[0] if found[2] in upstreams else found[1] + endpoint(numbers.setdefault(found[2], len(numbers)))

    def listen(found):
        if found[1] not in ports:
            ports[found[1]] = free_port(stack)
        return f"listen 127.0.0.1:{ports[found[1]]}"

    text = re.sub(r"""((?:proxy_pass|set\s+\$\w+)\s+["']?http://|\bserver\s+|set\s+\$\w+\s+["']?(?=[\w.-]+:\d))([\w.-]+(?::\d+)?)""", local, text)
    text = re.sub(r"listen\s+(?:[\d.]+:)?(\d+)", listen, text)
    text = re.sub(r"\b(root|alias|auth_basic_user_file)\s+/", rf"\1 {folder}/", text)
    for root in re.findall(r"\b(?:root|alias)\s+([^;]+);", text):
        for name in FILES:
            pathlib.Path(root, name).parent.mkdir(parents=True, exist_ok=True)
            pathlib.Path(root, name).write_text(f"file {root} {name}")
    for users in re.findall(r"auth_basic_user_file\s+([^;]+);", text):
        pathlib.Path(users).parent.mkdir(parents=True, exist_ok=True)
        pathlib.Path(users).write_text(USERS)
    if not re.search(r"\bhttp\s*\{", text):
        text = f"events {{}} http {{ {text} }}"
    own = "".join(f"{kind}_temp_path {folder}/{kind}; " for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    text = re.sub(r"\bhttp\s*\{", f"http {{ access_log {folder}/access; {own}", text, count=1)
    return f"daemon off; master_process off; pid {folder}/pid; error_log {folder}/log; {text}", list(ports.values())


def sample(pattern):
    """A text that a usual expression matches, for each of its first alternatives."""
    pattern = re.sub(r"\(\?[!=][^)]*\)|\?P?<\w+>|\?:|[\^$](?!/\])", "", pattern)
    group = re.search(r"\(([^()]*)\)[?*+]?", pattern)
    if group:
        return [text for choice in group[1].split("|")[:3] for text in sample(pattern[: group.start()] + choice + pattern[group.end() :])][:6]
    pattern = re.sub(r"(\[0-9\]|\\d)[+*]?", "7", pattern)
    return [re.sub(r"(?<!\\)\.[+*]|\[[^]]*\][+*]?|\\w[+*]?", "x", pattern).replace("\\", "").replace("?", "")]


def requests_for(text):
    """They come from the original, so that a location which the output lacks is still asked."""
    prefixes = ["/", *re.findall(r"location\s+(?:=|\^~)?\s*(/[^\s{]*)", text)]
    patterns = re.findall(r"""(?:location\s+~\*?|rewrite)\s+["']?([^\s"']+)""", text)
    samples = [found for pattern in patterns for found in sample(pattern)]
    paths = ["/" + name for name in FILES] + ["/about", "/missing"]
    for path in prefixes + [found for found in samples if found.startswith("/")]:
        bare = path.rstrip("/")
        paths += [path, bare or "/", f"{bare}/", f"{bare or '/'}X", f"{bare}/x/y?q=1&r=a%20b", f"{bare}/missing", path.upper(), f"{bare}/x%20y"]
        paths += [f"/{path}", f"/x/..{path}", f"{bare}/../x", f"{bare}%2Fx" if bare else "/", f"{path};x", f"{bare}/x.js"]
        paths += [path.replace("a", "%61", 1), *(f"{bare}/x{found}" for found in samples if path in prefixes)]
    hosts = [name.replace("*", "x") for names in re.findall(r"server_name\s+([^;]+);", text) for name in names.split()]
    hosts = sorted({"other.test", *(host.lstrip(".") for host in hosts if re.fullmatch(r"[\w.-]{2,}", host))})
    sets = {name.lower() for name in re.findall(r"proxy_set_header\s+([\w-]+)", text)} - {"host", "connection", "upgrade"}
    forged = {name: "forged" for name in sets - {"content-length", "authorization"}} | {"Origin": "http://localhost:3000"}
    ways = [("GET", {}, CALLERS[0]), ("POST", forged, CALLERS[0])]
    if re.search("request_method|limit_except", text):
        ways += [(method, forged, CALLERS[0]) for method in ["HEAD", "OPTIONS", "DELETE", "PROPFIND"]]
    if re.search(r"auth_|\b(allow|deny)\s+\d", text):
        ways += [("GET", LOGIN | forged, caller) for caller in CALLERS] + [("GET", {}, CALLERS[1]), ("POST", LOGIN, CALLERS[1])]
    return [(host, path, *way) for host in hosts for path in sorted(set(paths)) for way in ways]


def outcomes(port, requests, text):
    """For each request: what the caller got, and what an endpoint got."""
    of_request = {name.lower() for name in re.findall(r"proxy_set_header\s+([\w-]+)", text)} - {"connection", "upgrade"} | {"host"}
    of_response = {name.lower() for name in re.findall(r"(?:add|proxy_hide)_header\s+['\"]?([\w-]+)", text)} - {"content-length"}
    connections = {}
    for host, path, method, headers, caller in requests:
        if caller not in connections:
            connections[caller] = http.client.HTTPConnection("127.0.0.1", port, timeout=60, source_address=(caller, 0))
        try:
            connections[caller].request(method, path, headers={"Host": host, **headers})
            response = connections[caller].getresponse()
            body = response.read().decode()
        except http.client.RemoteDisconnected:
            connections.pop(caller).close()
            yield {"status": 444}
            continue
        seen = {"status": response.status, "location": re.sub(rf"^http://{re.escape(host)}(:{port})?(?=/)", "", response.getheader("location", ""))}
        seen |= {f"response {name}": ", ".join(response.headers.get_all(name, [])) for name in of_response}
        if response.getheader("x-echo"):
            got = json.loads(response.getheader("x-echo"))
            seen |= {"endpoint": got["port"], "method": got["method"], "target": got["target"]}
            seen |= {f"request {name}": got["headers"].get(name, "").replace(str(port), "PORT") for name in of_request}
        elif response.status < 300 or "is closed" in body or "<html>" not in body and "about:blank" not in body and '"code":"E' not in body:
            seen["body"] = body
        yield seen
    for connection in connections.values():
        connection.close()


def normal(target):
    path, mark, query = target.partition("?")
    segments = []
    for segment in urllib.parse.unquote(path).split("/")[1:]:
        segments = [*filter(None, segments)]
        segments = [*segments[:-1], ""] if segment == ".." else [*segments, "" if segment == "." else segment]
    return "/" + "/".join(segments) + mark + query


def comment_for(key, path, theirs, ours):
    """The words that the output has to have for this difference. `None` if there is no excuse for it."""
    statuses = (theirs["status"], ours["status"])
    if statuses[1] == 400 and (re.search("%2F|;", path) or statuses[0] == 400):
        return "gets 400"
    if statuses[1] == 503 and not ours.get("endpoint"):
        return "# closed:"
    if statuses == (405, 302):
        return "of the server answer before it"
    if statuses[1] in (404, 405) and "index.html" in theirs.get("target", "") and "index.html" not in path:
        return "get no index"
    if statuses == (444, 403):
        return "closing the connection"
    if statuses[0] != statuses[1] and "endpoint" not in theirs and "endpoint" not in ours and statuses[1] in (404, 405):
        return "404 for any method" if statuses == (405, 404) else "counts as missing|it has no `root`|get no index"
    if theirs.get("body", "").endswith(" .git/config") and is_served(ours):
        return "counts as missing"
    if key in ("target", "location") and key in theirs and key in ours and sorted(re.split("[?&]", normal(theirs.get(key, "")))) == sorted(re.split("[?&]", normal(ours.get(key, "")))):
        return "normal form" if normal(theirs[key]) == normal(ours[key]) else "parameters come last"
    if key.startswith("request x-forwarded-") or key == "request x-real-ip" or key == "request x-request-id":
        return "never from a caller" if ours.get(key) != "forged" else None
    if key == "request authorization" and not ours.get(key):
        return "no `Authorization`"
    if key.startswith("request ") and theirs.get(key) == path and normal(path.split("?")[0]) == normal(ours.get(key, "")):
        return "has no query"
    if key == "body" and statuses[0] >= 300:
        return "errors have other bodies"
    if key == "response content-type" and "endpoint" not in theirs:
        return "errors have other bodies" if theirs.get("body", "") == "" or theirs[key].endswith(ours.get(key, "").split(";")[0]) else None
    return "are not filled in" if key == "body" and re.search(r"\(\w+\)", ours.get(key, "")) else None


def is_served(seen):
    return "endpoint" in seen or seen.get("body", "").startswith("file ")


def differences(requests, theirs, ours, output):
    for request, a, b in zip(requests, theirs, ours, strict=True):
        if is_served(b) and not is_served(a):
            yield f"OPENED {request}: nginx {a}, shoal {b}"
            continue
        keys = ["status"] if a["status"] != b["status"] else [key for key in sorted(a | b) if a.get(key, "") != b.get(key, "")]
        comments = {key: comment_for(key, request[1], a, b) for key in keys}
        unexplained = [key for key, comment in comments.items() if comment is None or not re.search(comment, output)]
        if unexplained:
            yield f"{request}: " + "; ".join(f"{key}: nginx {a.get(key)!r}, shoal {b.get(key)!r}" for key in unexplained)


@contextlib.contextmanager
def running(command, ports):
    with tempfile.TemporaryFile("w+") as said, subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=said) as process:
        try:
            deadline = time.monotonic() + 60
            for port in ports:
                while True:
                    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                        break
                    said.seek(0)
                    assert process.poll() is None and time.monotonic() < deadline, f"{command[0]} does not listen: {said.read()}"
                    time.sleep(0.02)
            yield
        finally:
            process.kill()


def weakened(output):
    """The output without one of its protections, for each of them."""
    for found in re.finditer(r'(?m)^(allow|deny) .*\n|^auth +=(?! "none").*\n|^\[\[route\]\]\n(?:.+\n)*?respond .*status = 40[35].*\n(?:.+\n)*', output):
        yield found[0], output[: found.start()] + ('auth = "none"\n' if found[0].startswith("auth") else "") + output[found.end() :]


def compare(shoal, name, original, weakens=False):
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        text, ports = on_loopback(original, folder, stack)
        (folder / "nginx.conf").write_text(text)
        converted = subprocess.run([shoal, "convert", folder / "nginx.conf"], capture_output=True, text=True, check=False)
        output, requests = converted.stdout, requests_for(text)
        assert output, converted.stderr
        assert all(host == "127.0.0.1" for host in re.findall(r'(?:endpoints|url) += \[?"\w+://([^:"/]+)', output)), output
        with running(["nginx", "-p", folder, "-e", "stderr", "-c", folder / "nginx.conf"], ports):
            theirs = [list(outcomes(port, requests, text)) for port in ports]

        def found_with(output, statuses=range(1000)):
            own = [free_port(stack) for _ in ports]
            for port, other in zip(ports, own, strict=True):
                output = output.replace(f"127.0.0.1:{port}", f"127.0.0.1:{other}")
            (folder / "shoal.toml").write_text(output + '\n[admin]\nenabled = false\n')
            with running([shoal, "run", "--config", folder / "shoal.toml"], own):
                for port, expected in zip(own, theirs, strict=True):
                    asked, expected = zip(*((it, seen) for it, seen in zip(requests, expected, strict=True) if seen["status"] in statuses), strict=True)
                    yield from differences(asked, expected, outcomes(port, asked, text), output)

        problems = list(found_with(output))
        if weakens:
            weak = list(weakened(output))
            for line, rest in weak:
                with contextlib.closing(found_with(rest, (401, 403))) as found:
                    problems += [] if any(it.startswith("OPENED") for it in found) else [f"not noticed: {line}"]
            problems += [] if len(weak) >= 4 else ["the file has too few protections"]
    print(f"{name}: {len(requests) * len(ports)} requests, {len(problems)} problems; {converted.stderr.splitlines()[-1]}")
    if problems:
        print(original, output, *sorted(problems, key=lambda it: not it.startswith("OPENED"))[:20], sep="\n")
    return not problems


def main():
    shoal, mode, *rest = sys.argv[1:]
    if mode == "seeds":
        cases = [(f"seed {seed}", generate.configuration(seed)) for seed in range(int(rest[0]), int(rest[1]) + 1)]
    else:
        cases = [(name, pathlib.Path(name).read_text()) for name in rest]
    passed = [compare(shoal, name, text, mode == "weakened") for name, text in cases]
    sys.exit(0 if all(passed) else 1)


main()
