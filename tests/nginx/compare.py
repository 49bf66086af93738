"""Sends the same requests to nginx on a configuration, and to shoal on what `shoal convert` makes of it.

compare.py SHOAL files FILE...     these files, with their addresses changed to those of echoing endpoints on loopback
compare.py SHOAL part N ALL FILE   the same with one of ALL parts of the requests, counted from 0
compare.py SHOAL seeds FIRST LAST  generated files with overlapping locations
compare.py SHOAL weakened FILE     the comparison has to notice each protecting line that is taken out of the output

It fails if shoal forwards a request that nginx does not, or if a difference has no comment at the route that has answered.
"""

import base64
import contextlib
import http.client
import http.server
import json
import pathlib
import random
import re
import socket
import ssl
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
FORWARDED = {"X-Forwarded-For": "127.0.1.1", "X-Real-IP": "127.0.1.1", "X-Forwarded-Proto": "https", "X-Forwarded-Host": "forged"}
# The paths at which the usual services judge callers.
JUDGING = re.compile(r"/verify$|/api/authz/|/oauth2/auth$|/outpost.goauthentik.io/auth/")
IDENTITY = ["X-User", "Remote-User", "X-Auth-Request-User", "X-authentik-username"]
# They describe the connection, the time or the version of a file.
UNCOMPARED = {"connection", "content-length", "transfer-encoding", "date", "server", "etag", "last-modified", "accept-ranges", "x-request-id", "x-echo"}
REQUESTS_MAX = 1500


class Echo(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def answer(self):
        target = self.requestline.split()[1]
        got = {"port": self.server.server_port, "method": self.command, "target": target}
        got["headers"] = {name.lower(): value for name, value in self.headers.items()}
        is_judge = JUDGING.match(target)
        is_refused = is_judge and "authorization" not in self.headers
        self.send_response(401 if is_refused else 404 if "missing" in target else 200)
        for name in IDENTITY if is_judge else []:
            self.send_header(name, "ann")
        if is_refused and "authz" in target:
            self.send_header("Location", "https://login.test/")
        if not is_judge:
            self.send_header("X-Echo", json.dumps(got))
            self.send_header("Set-Cookie", "id=1; Path=/")
            self.send_header("Content-Disposition", "inline")
            # nginx would answer later requests with the echo of this one.
            self.send_header("X-Accel-Expires", "0")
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


def hosts_of(text):
    names = [name.replace("*", "x") for names in re.findall(r"server_name\s+([^;]+);", text) for name in names.split()]
    names += re.findall(r"\$host\s+!?=\s+([\w.-]+)", text)
    return sorted({"other.test", *(name.lstrip(".") for name in names if re.fullmatch(r"[\w.-]{2,}", name))})


def with_certificate(text, folder):
    """All servers with TLS get one certificate, with all names but that of no server."""
    names = ",".join(f"DNS:{name}" for name in ["localhost", *hosts_of(text)] if name != "other.test")
    command = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=test -addext subjectAltName={names}"
    subprocess.run(["openssl", *command.split(), "-keyout", folder / "key", "-out", folder / "cert"], check=True, capture_output=True)
    text = re.sub(r"\b(ssl_certificate(_key)?|ssl_dhparam|ssl_trusted_certificate)\s[^;]*;", "", text)
    return re.sub(r"\bhttp\s*\{", f"http {{ ssl_certificate {folder}/cert; ssl_certificate_key {folder}/key; ", text, count=1)


def on_loopback(text, folder, stack):
    """Changes only addresses, folders and certificates. Returns the ports of nginx, each with whether it has TLS."""
    text = re.sub(r"(?m)(^|\s)#.*", r"\1", text)
    text = re.sub(r"(?<![\w$/-])(user|pid|daemon|worker_\w+|error_log|resolver|http2(?= on)|\w+_temp_path)\s[^;]*;|\baccess_log\s+/[^;]*;|\blisten\s+\[[^;]*;", "", text)
    upstreams, numbers, ports, tls = re.findall(r"upstream\s+(\S+?)\s*\{", text), {}, {}, set()

    def local(found):
        return found[0] if found[2] in upstreams else found[1].replace("https", "http") + endpoint(numbers.setdefault(found[2], len(numbers)))

    def listen(found):
        if found[1] not in ports:
            ports[found[1]] = free_port(stack)
        tls.update([ports[found[1]]] if "ssl" in found[2] else [])
        return f"listen 127.0.0.1:{ports[found[1]]}{found[2]}"

    text = re.sub(r"""((?:proxy_pass|set\s+\$\w+)\s+["']?https?://|\bserver\s+|set\s+\$\w+\s+["']?(?=[\w.-]+:\d))([\w.-]+(?::\d+)?)""", local, text)
    text = re.sub(r"listen\s+(?:[\d.]+:)?(\d+)([^;]*)", listen, text)
    text = re.sub(r"\b(root|alias|auth_basic_user_file|proxy_cache_path|set\s+\$public)\s+/", rf"\1 {folder}/", text)
    below = [f"{path.rstrip('/')}/x.js" for path in paths_of(text)] + re.findall(r"error_page[^;/]+(/[\w./]+);", text)
    for root in re.findall(rf"\b(?:root|alias|\$public)\s+({folder}[^;$]+)", text):
        for name in FILES + [name.lstrip("/") for name in below]:
            with contextlib.suppress(OSError):
                pathlib.Path(root, name).parent.mkdir(parents=True, exist_ok=True)
                pathlib.Path(root, name).write_text(f"file {root} {name}")
    for name in re.findall(r"(?:auth_basic_user_file|proxy_cache_path)\s+([^;\s]+)", text):
        pathlib.Path(name).parent.mkdir(parents=True, exist_ok=True)
    for users in re.findall(r"auth_basic_user_file\s+([^;]+);", text):
        pathlib.Path(users).write_text(USERS)
    if not re.search(r"\bhttp\s*\{", text):
        text = f"events {{}} http {{ include /etc/nginx/mime.types; {text} }}"
    own = "".join(f"{kind}_temp_path {folder}/{kind}; " for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    text = re.sub(r"\baccess_log\s+off;", "", text)
    text = re.sub(r"\bhttp\s*\{", f"http {{ access_log {folder}/access; {own}", with_certificate(text, folder) if tls else text, count=1)
    return f"daemon off; master_process off; pid {folder}/pid; error_log {folder}/log; {text}", {port: port in tls for port in ports.values()}


def sample(pattern):
    """A text that a usual expression matches, for each of its first alternatives."""
    pattern = re.sub(r"\(\?[!=][^)]*\)|\?P?<\w+>|\?:|[\^$](?!/\])", "", pattern)
    group = re.search(r"\(([^()]*)\)[?*+]?", pattern)
    if group:
        return [text for choice in group[1].split("|")[:3] for text in sample(pattern[: group.start()] + choice + pattern[group.end() :])][:6]
    pattern = re.sub(r"(\[0-9\]|\\d)[+*]?", "7", pattern)
    return [re.sub(r"(?<!\\)\.[+*]|\[[^]]*\][+*]?|\\w[+*]?", "x", pattern).replace("\\", "").replace("?", "")]


def prefixes_and_samples(text):
    prefixes = ["/", *re.findall(r"location\s+(?:=|\^~)?\s*'?(/[^\s{']*)", text)]
    patterns = re.findall(r"""(?:location\s+~\*?|rewrite|uri\s+!?~\*?)\s+["']?([^\s"']+?)(?:["']|\)?\s)""", text)
    return prefixes, [found for pattern in patterns for found in sample(pattern + ")" * (pattern.count("(") - pattern.count(")")))]


def paths_of(text):
    prefixes, samples = prefixes_and_samples(text)
    return prefixes + [found for found in samples if found.startswith("/")]


def requests_for(text, most):
    """They come from the original, so that a location which the output lacks is still asked."""
    prefixes, samples = prefixes_and_samples(text)
    paths = ["/" + name for name in FILES] + ["/about", "/missing"]
    for path in paths_of(text):
        bare = path.rstrip("/")
        paths += [path, bare or "/", f"{bare}/", f"{bare or '/'}X", f"{bare}/x/y?q=1&r=a%20b", f"{bare}/missing", path.upper(), f"{bare}/x%20y"]
        paths += [f"/{path}", f"/x/..{path}", f"{bare}/../x", f"{bare}%2Fx" if bare else "/", f"{bare}/x%2Fy%252Fz", f"{path};x", f"{bare}/x.js"]
        paths += [path.replace("a", "%61", 1), *(f"{bare}/x{found}" for found in samples if path in prefixes)]
        paths += [f"{path}?{name}={value}" for name, value in re.findall(r"\$arg_(\w+)\s+=\s+(\w+)", text)]
    sets = {name.lower() for name in re.findall(r"proxy_set_header\s+([\w-]+)", text)} - {"host", "connection", "upgrade"}
    forged = {name: "forged" for name in sets - {"content-length", "authorization"}} | {"Origin": "http://localhost:3000", "X-Beta": "1"}
    ways = [("GET", {}, CALLERS[0]), ("POST", forged, CALLERS[0]), ("GET", FORWARDED, CALLERS[3])]
    if re.search("request_method|limit_except", text):
        ways += [(method, forged, CALLERS[0]) for method in ["HEAD", "OPTIONS", "DELETE", "PROPFIND"]]
    if re.search(r"auth_|\b(allow|deny)\s+\d", text):
        ways += [("GET", LOGIN | forged, caller) for caller in CALLERS] + [("GET", {}, CALLERS[1]), ("POST", LOGIN, CALLERS[1])]
    requests = [(host, path, *way) for host in hosts_of(text) for path in sorted(set(paths)) for way in ways]
    return requests if most is None or len(requests) <= most else random.Random(0).sample(requests, most)


def connect(port, is_tls, host, caller):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60, source_address=(caller, 0))
    connection.connect()
    if is_tls:
        # The default context would load all CA certificates of the system for each connection.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection.sock = context.wrap_socket(connection.sock, server_hostname=host)
    return connection


def outcomes(port, is_tls, requests, text):
    """For each request: what the caller got, and what an endpoint got."""
    of_request = {name.lower() for name in re.findall(r"proxy_set_header\s+([\w-]+)", text)} - {"connection", "upgrade", "content-length"}
    of_request |= {"host", *(name.lower() for name in FORWARDED)}
    connections = {}
    for host, path, method, headers, caller in requests:
        try:
            if (host, caller) not in connections or not connections[host, caller].sock:
                connections[host, caller] = connect(port, is_tls, host, caller)
            connections[host, caller].request(method, path, headers={"Host": host, **headers})
            response = connections[host, caller].getresponse()
            body = response.read().decode()
        except (http.client.RemoteDisconnected, ssl.SSLError) as error:
            connections.pop((host, caller), None)
            yield {"status": 525 if isinstance(error, ssl.SSLError) else 444}
            continue
        names = {name.lower() for name in response.headers} - UNCOMPARED
        seen = {f"response {name}": ", ".join(response.headers.get_all(name)) for name in names}
        own = rf"^http{'s' if is_tls else ''}://{re.escape(host)}(:{port})?(?=/)"
        seen |= {"status": response.status, "location": re.sub(own, "", seen.pop("response location", "").replace(":443/", "/")), "id": response.getheader("x-request-id")}
        seen["response content-type"] = seen.get("response content-type", "").split(";")[0].replace("application/javascript", "text/javascript")
        seen["response set-cookie"] = sorted(seen.get("response set-cookie", "").split("; "))
        if response.getheader("x-echo"):
            got = json.loads(response.getheader("x-echo"))
            seen |= {"endpoint": got["port"], "method": got["method"], "target": got["target"]}
            seen |= {f"request {name}": got["headers"].get(name, "") for name in of_request}
        elif method == "HEAD" and response.getheader("etag"):
            seen["body"] = "file .git/config" if path.endswith("/.git/config") else "file "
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


def comment_for(key, request, theirs, ours):
    """The words that the route's comments have to have for this difference. `None` if there is no excuse for it."""
    path, statuses = request[1], (theirs["status"], ours["status"])
    their, our = theirs.get(key, ""), ours.get(key, "")
    if statuses[1] == 400 and (re.search(r"%61|%2F|;|//|/\.\.?(/|$)", path) or statuses[0] == 400) or statuses[0] == 400 and statuses[1] > 400:
        return "rejected with 400"
    if statuses[1] == 403 and "%2F" in path:
        return "its own route rejects it first"
    if statuses == (403, 403) and key.startswith("response x-"):
        return "403 and the route's headers|not to errors|header is also added|not added when a request is denied"
    if statuses == (302, 302) and "rd=" in theirs["location"] and key.startswith("response ") and not our:
        return "only headers marked `always`"
    if statuses[1] == 503 and not ours.get("endpoint") and statuses[0] != 503:
        return "# closed:"
    if statuses[1] in (421, 525) and statuses[0] != statuses[1]:
        return "handshake"
    if statuses in [(403, 401), (403, 405), (405, 403), (403, 302), (403, 404)] or statuses[1] == 403 and statuses[0] in (401, 404, 410):
        return "evaluated after authentication|treated as not found"
    if statuses[1] in (404, 405) and "index.html" in theirs.get("target", "") and "index.html" not in path:
        return "no index file is served"
    if statuses == (444, 403):
        return "closing the connection"
    if statuses[0] != statuses[1] and "endpoint" not in theirs and "endpoint" not in ours and statuses[1] in (404, 405):
        return "404 for every method" if statuses == (405, 404) else "treated as not found|location has no `root`|no index file is served"
    if theirs.get("body", "").endswith(" .git/config") and is_served(ours) or key == "status" and statuses[0] == 405 and "/." in path:
        return "treated as not found"
    if key in ("target", "location") and their and our and sorted(re.split("[?&]", normal(their))) == sorted(re.split("[?&]", normal(our))):
        return "normalized" if normal(their) == normal(our) else "appended last"
    if key == "location" and "rd=" in their and normal(urllib.parse.unquote(our).split("rd=")[-1]) == normal(their.split("rd=")[-1]):
        return "URL-encodes the return address"
    if key == "location" and "*" in their:
        return "the request's host is used"
    if key == "response x-accel-expires" and not their:
        return "`X-Accel-.` headers are passed on to callers"
    if key == "request host" and their.split(":")[0] == our.split(":")[0] and request[0] in their:
        return "`Host` is forwarded with its port"
    if key.startswith("request x-forwarded-") or key == "request x-real-ip":
        if our == "forged" or request[3] is FORWARDED and key in ("request x-forwarded-for", "request x-real-ip") and "127.0.1.1" in our:
            return None
        return "drops those sent by callers"
    if key == "request x-request-id" and their and our:
        return "sent by the caller is preserved" if our == "forged" else ""
    if key == "request authorization" and not our:
        return "no `Authorization`"
    if key.startswith("request ") and their.endswith(path) and normal(their.split("//" + request[0])[-1]) == normal(our.split("//" + request[0])[-1]):
        return "normalized"
    is_own = "endpoint" not in theirs and not theirs.get("body")
    if key == "body" and statuses[0] >= 300 and not their or is_own and key in ("response content-type", "response allow", "response vary"):
        return "error responses have different bodies"
    if key == "response www-authenticate" and their.startswith("Basic") and our.startswith("Basic"):
        return "endpoints receive the user name"
    if key == "response content-type" and theirs.get("body", "").startswith("text") and our == "text/plain":
        return "error responses have different bodies"
    if key == "response cache-control" and our.replace(their, "").strip(", ") in ("no-cache", "no-store", "private", "private, no-cache", "no-cache, private"):
        return "its own `Cache-Control`"
    if key in ("response x-cached", "response cache-status", "response age"):
        return "the cache is in memory"
    excuses = {"response expires": "not `Expires`", "response vary": "are compressed|treated as not found", "response set-cookie": "these attributes" if not is_own else None}
    if key in excuses:
        return excuses[key]
    if key.startswith("response ") and theirs.get("body", "").startswith("file "):
        return "header is also added|with the headers of this location|uses this location's headers" if our else "with the headers of this location|uses this location's headers"
    if key.startswith("response ") and statuses[0] >= 400 and is_own:
        return "not to errors|not added when a request is denied" if their else "header is also added"
    return "are not expanded" if key == "body" and re.search(r"\(\w+\)", our) else None


def comments_by_route(output):
    """The comments at the top are those of `None`. A comment that stands "as above" is written out."""
    head, *tables = output.split("\n\n")
    written = {(found[1], found[2]): [] for found in re.finditer(r"(?m)^# (\w+): (`\S+` \([^)]*\)): ", output)}
    for found in re.finditer(r"(?m)^# (\w+): (`\S+` \([^)]*\)): .*", output):
        written[found[1], found[2]].append(found[0])
    comments = {None: head}
    for table in tables:
        if name := re.search(r'(?m)^\[\[route\]\]\nid += "(.*)"', table):
            above = [(kind, origin) for kind, rest in re.findall(r"(?m)^# (\w+) as above: (.*)", table) for origin in re.findall(r"`\S+` \([^)]*\)", rest)]
            comments[name[1]] = "\n".join([head, table, *(line for key in above for line in written[key])])
    return comments


def routes_by_request(log, ids):
    """Waits until the access log has all these requests."""
    deadline = time.monotonic() + 60
    while True:
        lines = [json.loads(line) for line in log.read_text().splitlines(keepends=True) if line.startswith("{") and line.endswith("\n")]
        routes = {line["request_id"]: line.get("route") for line in lines if "request_id" in line}
        if ids <= routes.keys() | {None} or time.monotonic() > deadline:
            return routes
        time.sleep(0.05)


def is_served(seen):
    return "endpoint" in seen or seen.get("body", "").startswith("file ")


def differences(requests, theirs, ours, comments):
    """`comments` has those of the route for each request."""
    for request, a, b, said in zip(requests, theirs, ours, comments, strict=True):
        is_hidden = "/." in request[1] and "endpoint" in b and "treated as not found" in said
        if is_served(b) and not is_served(a) and not (is_hidden and a["status"] == 405):
            yield f"OPENED {request}: status: nginx {a['status']}, shoal {b['status']} {b.get('target', b.get('body'))}"
            continue
        if is_hidden and "endpoint" not in a:
            continue
        keys = ["status"] if a["status"] != b["status"] else [key for key in sorted(a | b) if key != "id" and a.get(key, "") != b.get(key, "")]
        needed = {key: comment_for(key, request, a, b) for key in keys}
        unexplained = [key for key, words in needed.items() if words is None or not re.search(words, said)]
        if unexplained:
            yield f"{request}: " + "; ".join(f"{key}: nginx {a.get(key)!r}, shoal {b.get(key)!r}" for key in unexplained)


@contextlib.contextmanager
def running(command, ports, output=subprocess.DEVNULL):
    with tempfile.TemporaryFile("w+") as said, subprocess.Popen(command, stdout=output, stderr=said) as process:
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
    for found in re.finditer(r'(?m)^(allow|deny) +=(?! \[\]).*\n|^auth +=(?! "none").*\n|^\[\[route\]\]\n(?:.+\n)*?respond .*status = 40[35].*\n(?:.+\n)*', output):
        instead = {"auth": 'auth = "none"\n', "allow": "allow = []\n"}.get(found[0].split()[0], "")
        # `check` refuses an open route that leads around another one's `allow`, unless it has that key too.
        table = output[: found.start()].rpartition("\n\n")[2] + output[found.start() :].partition("\n\n")[0]
        if found[0].startswith("auth") and not re.search(r"(?m)^allow ", table):
            instead += "allow = []\n"
        yield found[0], output[: found.start()] + instead + output[found.end() :]


def compare(shoal, name, original, mode, part):
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        text, ports = on_loopback(original, folder, stack)
        (folder / "nginx.conf").write_text(text)
        converted = subprocess.run([shoal, "convert", folder / "nginx.conf"], capture_output=True, text=True, check=False)
        output, requests = converted.stdout, requests_for(text, REQUESTS_MAX if mode == "seeds" else None)[part]
        assert output, converted.stderr
        assert all(host == "127.0.0.1" for host in re.findall(r'(?:endpoints|url) += \[?"\w+://([^:"/]+)', output)), output
        with running(["nginx", "-p", folder, "-e", "stderr", "-c", folder / "nginx.conf"], ports):
            theirs = [list(outcomes(*port, requests, text)) for port in ports.items()]

        def found_with(output, statuses=range(1000)):
            (folder / "shoal.toml").write_text(output + "\n[admin]\nenabled = false\n")
            comments = comments_by_route(output)
            with open(folder / "lines", "w") as log, running([shoal, "run", "--config", folder / "shoal.toml"], ports, log):
                for port, expected in zip(ports.items(), theirs, strict=True):
                    asked, expected = zip(*((it, seen) for it, seen in zip(requests, expected, strict=True) if seen["status"] in statuses), strict=True)
                    ours = list(outcomes(*port, asked, text))
                    routes = routes_by_request(folder / "lines", {seen.get("id") for seen in ours})
                    yield from differences(asked, expected, ours, [comments[routes.get(seen.get("id"))] for seen in ours])

        problems = list(found_with(output))
        if mode == "weakened":
            weak = list(weakened(output))
            for line, rest in weak:
                with contextlib.closing(found_with(rest, (401, 403))) as found:
                    problems += [] if any(it.startswith("OPENED") for it in found) else [f"not noticed: {line}"]
            problems += [] if len(weak) >= 4 else ["the file has too few protections"]
    print(f"{name}: {len(requests) * len(ports)} requests, {len(problems)} problems; {converted.stderr.splitlines()[-1]}")
    if problems:
        # One for each kind of difference.
        kinds = {tuple(re.findall(r"^OPENED|(?:\): |; )([\w -]+): nginx (\d*)", it)): it for it in reversed(problems)}
        print(original, output, *sorted(kinds.values(), key=lambda it: not it.startswith("OPENED"))[:20], sep="\n")
    return not problems


def main():
    shoal, mode, *rest = sys.argv[1:]
    part = slice(int(rest.pop(0)), None, int(rest.pop(0))) if mode == "part" else slice(None)
    if mode == "seeds":
        cases = [(f"seed {seed}", generate.configuration(seed)) for seed in range(int(rest[0]), int(rest[1]) + 1)]
    else:
        cases = [(name, pathlib.Path(name).read_text()) for name in rest]
    passed = [compare(shoal, name, text, mode, part) for name, text in cases]
    sys.exit(0 if all(passed) else 1)


if __name__ == "__main__":
    main()
