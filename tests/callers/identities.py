"""Checks that all features agree on who a caller is, for every kind of credential.

    identities.py SHOAL SEED

The seed chooses the callers, their order, the names of some headers, and `clients` of each provider. Callers have few names and tenants, so that many of them
are nearly the same.
"""

import base64
import hashlib
import http.client
import json
import random
import ssl
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlencode, urlsplit

from mocks import Mocks
from rig import ADMIN_TOKEN, CA, LEAF, Party, free_port, serving, until

NAMES = ["ann", "bob"]
TENANTS = ["a", "b", ["a,b"], ["a", "b"]]
WITH_CLAIMS = ["jwt", "opaque", "login"]
KINDS = [*WITH_CLAIMS, "key", "password", "certificate", "authoriser"]

# The ways in which a lookup tells its service of a tenant. The route passes on what that service answers.
LOOKUPS = {
    "lookup_header": 'path = "/directory"\nheaders.x-tenant = "{claim.tenant}"',
    "lookup_query": 'path = "/directory"\nquery.tenant = "{claim.tenant}"',
    "lookup_path": 'path = "/directory/{claim.tenant}"',
}

# The ways in which a route tells its endpoint of a tenant.
TELLING = {
    "nothing": 'request.path = "/app"',
    "header": 'request.path = "/app"\nrequest.set.x-tenant = "{claim.tenant}"',
    "query": 'request.path = "/app"\nrequest.query.set.tenant = "{claim.tenant}"',
    "path": 'request.path = "/app/{claim.tenant}"',
    "exchange": 'request.path = "/app"',
    **dict.fromkeys(LOOKUPS, 'request.path = "/app"\nlookup = "$LOOKUP"\nrequest.set.x-tenant = "{lookup.$LOOKUP.told}"'),
}

# A message has no token, and a route with `enqueue` has no lookups.
NOT_QUEUED = ["exchange", *LOOKUPS]

# The ways in which a request names its tenant, whatever its credential is: the route's keys, and the headers for a tenant.
BY_REQUEST = {
    "wildcard": ('match = "*.test$PATH"', lambda tenant, _: {"host": f"{tenant}.test"}),
    "hosts": ('match = ["a.test$PATH", "b.test$PATH"]', lambda tenant, _: {"host": f"{tenant}.test"}),
    "read_host": ('match = "$PATH"\nrequest.set.x-tenant = "{host}"', lambda tenant, _: {"host": f"{tenant}.test"}),
    "host_header": ('match = "$PATH"\nrequest.set.x-tenant = "{header.host}"', lambda tenant, _: {"host": f"{tenant}.test"}),
    "template_host": ('match = "$PATH"\nrequest.body.template = "host.json"', lambda tenant, _: {"host": f"{tenant}.test"}),
    "template_header": ('match = "$PATH"\nrequest.body.template = "header.json"', lambda tenant, _: {"x-mandant": tenant}),
    "other_token": ('match = "$PATH"\nenqueue.headers = ["x-api-token"]', lambda tenant, _: {"x-api-token": tenant}),
    "own_header": ('match = "$PATH"\nenqueue.headers = ["x-mandant"]', lambda tenant, _: {"x-mandant": tenant}),
    "own_token": ('match = "$PATH"\nenqueue.headers = ["x-tenant-token"]', lambda tenant, _: {"x-tenant-token": tenant}),
    "own_jwt": (
        'match = "$PATH"\nenqueue.headers = ["x-org-jwt"]',
        lambda tenant, mocks: {"x-org-jwt": mocks.signed({"tenant": tenant})},
    ),
}

FILE = """
[node]
state_dir = "state"
workers = 1
[admin]
bind = "127.0.0.1:{admin}"
token = {{ file = "token" }}
[[admin.operators]]
auth = "jwt"
claims = {{ tenant = {{ any = ["a", "b"] }} }}
roles = ["viewer"]
[listen.main]
bind = "127.0.0.1:{plain}"
tls = "none"
serve = ["health"]
[listen.secure]
bind = "127.0.0.1:{secure}"
tls = {{ cert = "{own}", key = "{own}", client_ca = "ca.pem" }}

[defaults]
listen = []

[auth.jwt]
type = "jwt"
issuer = "{url}"
audiences = "shop"
clients = "records"
[auth.opaque]
type = "introspection"
issuer = "{url}"
audiences = "shop"
client_id = "gateway"
client_secret = {{ file = "token" }}
cache = "10m"
clients = "{clients[opaque]}"
[auth.login]
type = "oidc"
issuer = "{url}"
client_id = "shop"
userinfo = false
forward = true
clients = "{clients[login]}"
[auth.key]
type = "api_key"
[auth.password]
type = "basic"
file = "users"
[auth.certificate]
type = "mtls"
client_name = "dns"
clients = "{clients[certificate]}"
[auth.authoriser]
type = "external"
url = "{url}/check"
timeout = "10s"
endpoint_headers = ["x-tenant"]

[service.app]
endpoints = ["{url}"]
[service.exchanging]
endpoints = ["{url}"]
credentials = {{ type = "exchange", token_url = "{url}/token", client_id = "gateway", client_secret = {{ file = "token" }}, audience = "app" }}
[queue.orders]
deliver = {{ service = "app" }}
"""


def ways_of(kind):
    return list(TELLING) if kind in WITH_CLAIMS else ["nothing"]


def lookups():
    """A direct route has a lookup without a cache, so that it shows what a caller should get."""
    text = ""
    for way, keys in LOOKUPS.items():
        for name, cache in {"direct": "", "cached": 'cache.ttl = "10m"'}.items():
            text += f'[lookup.{way}_{name}]\nservice = "app"\n{keys}\n{cache}\n'
    return text


def draw_header(chance):
    """Most names have a word by which somebody might take the header for a credential, a tenant or neither."""
    words = ["merchant", "access", "code", "retry", "session", "trace", "name", "user", "org", "date", "key", "id"]
    invented = "".join(chance.choices("abcdefghijklmnopqrstuvwxyz", k=5))
    return "-".join(["x", *chance.sample([invented, *chance.sample(words, 2)], 3)])


def routes(headers):
    text = '[[route]]\nmatch = "/open/cached"\nauth = "none"\nservice = "app"\ncache = true\nrequest.path = "/app"\n'
    text += '[[route]]\nmatch = "/open/queued"\nauth = "none"\nrequest.path = "/app"\n'
    text += f'enqueue = {{ queue = "orders", id = "header:x-event", headers = {json.dumps(headers)} }}\n'
    for kind in KINDS:
        for way in ways_of(kind):
            service = f'service = "{"exchanging" if way == "exchange" else "app"}"'
            actions = {"direct": service, "cached": f"{service}\ncache = true"}
            if way not in NOT_QUEUED:
                actions["queued"] = 'enqueue = "orders"'
            for name, action in actions.items():
                telling = TELLING[way].replace("$LOOKUP", f"{way}_{name}")
                text += f'[[route]]\nmatch = "/{kind}/{way}/{name}"\nauth = "{kind}"\n{action}\n{telling}\n'
        for way, (keys, _) in BY_REQUEST.items():
            keys = keys.replace("$PATH", f"/{kind}/{way}")
            text += f'[[route]]\n{keys}\nauth = "{kind}"\nenqueue.queue = "orders"\nrequest.path = "/app"\n'
    return text


@dataclass
class Caller:
    kind: str
    name: str
    tenant: object
    has_subject: bool
    credential: dict = field(default_factory=dict, repr=False, compare=False)
    logged_name: str = field(default="", repr=False, compare=False)

    def claims(self):
        subject = {"sub": self.name} if self.has_subject else {"client_id": self.name}
        return {**subject, "tenant": self.tenant}


def draw_callers(chance):
    callers = []
    for kind in KINDS:
        for name in NAMES:
            tenants = chance.choice([TENANTS[:2], TENANTS]) if kind in [*WITH_CLAIMS, "authoriser"] else [None]
            has_subject = kind not in ("jwt", "opaque") or name == "ann" or chance.random() < 0.3
            callers += [Caller(kind, name, tenant, has_subject) for tenant in tenants]
    chance.shuffle(callers)
    return callers


def ask(connection, method, path, headers, body=None):
    connection.request(method, path, body, headers)
    response = connection.getresponse()
    answer = SimpleNamespace(status=response.status, headers=response.headers, text=response.read().decode())
    connection.close()
    return answer


class Check:
    def __init__(self, folder, ports, mocks, authority, chance):
        self.folder, self.ports, self.mocks, self.authority, self.chance = folder, ports, mocks, authority, chance
        self.callers, self.faults = draw_callers(chance), []

    def expect(self, holds, fault):
        if not holds:
            self.faults.append(fault)

    def admin(self, method, path, body=None, token=ADMIN_TOKEN):
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        connection = http.client.HTTPConnection("127.0.0.1", self.ports["admin"], timeout=20)
        return ask(connection, method, path, headers, None if body is None else json.dumps(body))

    def send(self, credential, path, method="GET", headers=None):
        headers = {**credential, **(headers or {})}
        if chain := headers.pop("certificate", None):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.load_cert_chain(chain)
            connection = http.client.HTTPSConnection("127.0.0.1", self.ports["secure"], timeout=20, context=context)
        else:
            connection = http.client.HTTPConnection("127.0.0.1", self.ports["plain"], timeout=20)
        return ask(connection, method, path, {"host": "localhost", **headers}, "{}" if method == "POST" else None)

    def sign_in(self, claims):
        cookies = lambda answer: "; ".join(line.split(";")[0] for line in answer.headers.get_all("set-cookie") if "=;" not in line)
        page = {"accept": "text/html"}
        until("the login begins", lambda: self.send(page, "/login/start").headers["location"])
        start = self.send(page, "/login/start")

        asked = dict(parse_qsl(urlsplit(start.headers["location"]).query))
        code = self.mocks.opaque({**claims, "nonce": asked["nonce"]})
        end = self.send({**page, "cookie": cookies(start)}, "/login/callback?" + urlencode({"code": code, "state": asked["state"]}))
        return {"cookie": cookies(end)}

    def renew(self, caller):
        """Gives the caller a new credential."""
        name, claims = caller.name, caller.claims()
        caller.credential = {
            "jwt": lambda: {"authorization": f"Bearer {self.mocks.signed(claims)}"},
            "opaque": lambda: {"authorization": f"Bearer {self.mocks.opaque(claims)}"},
            "login": lambda: self.sign_in(claims),
            "key": lambda: {"x-api-key": json.loads(self.admin("POST", "/v1/apikeys", {"client": name}).text)["key"]},
            "password": lambda: {"authorization": "Basic " + base64.b64encode(f"{name}:secret".encode()).decode()},
            "certificate": lambda: {"certificate": Party(self.folder, name, self.authority, f"{LEAF}\nsubjectAltName = DNS:{name}").file()},
            "authoriser": lambda: {"x-ticket": self.mocks.opaque(claims)},
        }[caller.kind]()

    def direct(self, caller, way="nothing"):
        return self.send(caller.credential, f"/{caller.kind}/{way}/direct")

    def usable_ways(self, caller):
        """A list of tenants is no segment of a path, and a lookup's query needs a single value too."""
        needs_single = ["path", "lookup_path", "lookup_query"]
        return [way for way in ways_of(caller.kind) if way not in needs_single or isinstance(caller.tenant, str)]

    def begin(self):
        for caller in self.callers:
            self.renew(caller)
            answer = self.direct(caller)
            assert answer.status == 200, (caller, answer.text)
            caller.logged_name = json.loads(answer.text)["client"]

    def no_caller_gets_the_cached_response_of_another(self):
        for caller in self.callers * 2:
            for way in self.usable_ways(caller):
                own = self.direct(caller, way)
                cached = self.send(caller.credential, f"/{caller.kind}/{way}/cached")
                self.expect(own.status == 200 and cached.text == own.text, f"cache: {caller} by {way} gets {cached.text}")

    def callers_that_a_lookup_does_not_tell_apart_share_its_response(self):
        """This runs while the cache is empty. Without it, lookups that are never cached would pass."""
        for way in LOOKUPS:
            callers = [caller for caller in self.callers if way in self.usable_ways(caller)]
            self.mocks.looked_up.clear()
            for caller in callers:
                self.send(caller.credential, f"/{caller.kind}/{way}/cached")

            tenants = {str(caller.tenant) for caller in callers}
            self.expect(len(self.mocks.looked_up) == len(tenants), f"lookup: {tenants} by {way} are fetched as {self.mocks.looked_up}")

    def different_tenants_have_different_headers(self):
        for way in ["header", *LOOKUPS]:
            told = {}
            for caller in self.callers:
                if way in self.usable_ways(caller):
                    header = json.loads(self.direct(caller, way).text)["tenant"]
                    self.expect(told.setdefault(header, caller.tenant) == caller.tenant, f"{way}: {caller} is told as {header}")

    def each_message_arrives_once(self):
        posts = [(caller, way) for caller in self.callers for way in self.usable_ways(caller) if way not in NOT_QUEUED]
        post = lambda caller, way: self.send(caller.credential, f"/{caller.kind}/{way}/queued", "POST", {"idempotency-key": f"{caller.kind} {way}"})

        stored = 0
        seen = set()
        for caller, way in posts:
            # A message has no token.
            told = (caller.kind, way, str({**json.loads(self.direct(caller, way).text), "token": None}))
            answer = post(caller, way)
            is_replayed = "idempotent-replayed" in answer.headers
            self.expect(answer.status == 202 and (told in seen or not is_replayed), f"queue: the message of {caller} by {way} is lost")
            seen.add(told)
            stored += not is_replayed

        for caller in self.callers:
            self.renew(caller)
        for caller, way in posts:
            is_replayed = "idempotent-replayed" in post(caller, way).headers
            self.expect(is_replayed, f"queue: the retry of {caller} by {way} is stored again")
            stored += not is_replayed

        until("all messages arrive", lambda: sum(key is not None for key, _ in self.mocks.received) == stored)

    def tenants_with_one_credential_lose_no_message(self):
        before = len(self.mocks.received)
        callers = [self.chance.choice([caller for caller in self.callers if caller.kind == kind]) for kind in KINDS]
        posts = [(caller, way, tenant) for caller in callers for way in BY_REQUEST for tenant in "ab"]
        # A browser's session is for one host.
        posts = [post for post in posts if post[0].kind != "login" or "host" not in BY_REQUEST[post[1]][1]("a", self.mocks)]

        stored = 0
        for is_retry in [False, True]:
            self.chance.shuffle(posts)
            for caller, way, tenant in posts:
                headers = {**BY_REQUEST[way][1](tenant, self.mocks), "idempotency-key": "1", "content-type": "application/json"}
                answer = self.send(caller.credential, f"/{caller.kind}/{way}", "POST", headers)
                is_replayed = "idempotent-replayed" in answer.headers
                fault = "is stored again" if is_retry else "is lost"
                self.expect(answer.status == 202 and is_replayed == is_retry, f"queue: {caller} for {tenant} by {way} {fault}")
                stored += answer.status == 202 and not is_replayed
            for caller in callers:
                self.renew(caller)

        until("all messages arrive", lambda: len(self.mocks.received) == before + stored)

    def any_header_keeps_anonymous_callers_apart(self, names):
        for name in names:
            for value, is_known in [("a", False), ("b", False), ("a", True)]:
                is_hit = "hit" in self.send({name: value}, f"/open/cached?{name}").headers["cache-status"]
                self.expect(is_hit == is_known, f"cache: {name}: {value} is a hit: {is_hit}")

                answer = self.send({name: value, "x-event": name}, "/open/queued", "POST")
                is_replayed = "idempotent-replayed" in answer.headers
                self.expect(answer.status == 202 and is_replayed == is_known, f"queue: {name}: {value} is a duplicate: {is_replayed}")

    def refused(self, among=None):
        return [caller for caller in among or self.callers if self.direct(caller).status != 200]

    def named(self, name, kinds=KINDS):
        return [caller for caller in self.callers if caller.logged_name == name and caller.kind in kinds]

    def a_ban_reaches_its_caller(self):
        for name in sorted({caller.logged_name for caller in self.callers}):
            self.admin("POST", "/v1/bans", {"client": name})
            self.expect(self.refused() == self.named(name), f"ban: {name} reaches {self.refused()}")
            self.admin("POST", "/v1/bans/lift", {"client": name})

    def forgetting_reaches_its_caller(self):
        opaque = [caller for caller in self.callers if caller.kind == "opaque"]
        name = self.chance.choice(opaque).logged_name
        self.admin("POST", "/v1/auth/forget", {"client": name})

        self.mocks.introspected.clear()
        self.refused(opaque)
        asked = [caller for caller in opaque if caller.credential["authorization"].split()[1] in self.mocks.introspected]
        self.expect(asked == self.named(name, ["opaque"]), f"forget: {name} reaches {asked}")

    def a_logout_reaches_its_caller(self):
        name = self.chance.choice([caller for caller in self.callers if caller.kind == "login"]).logged_name
        self.admin("POST", "/v1/auth/logout", {"user": name})
        self.expect(self.refused() == self.named(name, ["login"]), f"logout: {name} reaches {self.refused()}")

    def a_revocation_reaches_its_caller_also_as_an_operator(self):
        name, before = self.chance.choice(NAMES), self.refused()
        operators = [caller for caller in self.callers if caller.kind == "jwt" and isinstance(caller.tenant, str)]
        is_operator = lambda caller: self.admin("GET", "/v1/routes", token=caller.credential["authorization"].split()[1]).status == 200
        self.expect(all(map(is_operator, operators)), "operators: a token does not pass")

        self.admin("DELETE", f"/v1/clients/{name}")
        with_records = self.named(name, [*WITH_CLAIMS, "key", "certificate"])
        expected = [caller for caller in self.callers if caller in with_records or caller in before]
        self.expect(self.refused() == expected, f"revoke: {name} reaches {self.refused()}")
        for caller in operators:
            self.expect(is_operator(caller) == (caller.name != name), f"operators: after {name} was revoked, {caller} is wrong")


def main(shoal, seed):
    chance = random.Random(int(seed))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        mocks, authority = Mocks(folder), Party(folder, "root", extensions=CA)
        own = Party(folder, "localhost", extensions="subjectAltName = DNS:localhost").file()
        ports = {name: free_port() for name in ("admin", "plain", "secure")}
        clients = {kind: chance.choice(["records", "separate"]) for kind in ("opaque", "login", "certificate")}

        headers = [draw_header(chance) for _ in range(8)]

        hashed = "{SHA}" + base64.b64encode(hashlib.sha1(b"secret").digest()).decode()
        (folder / "users").write_text("".join(f"{name}:{hashed}\n" for name in NAMES))
        (folder / "host.json").write_text('{"tenant": {{ host }}}')
        (folder / "header.json").write_text('{"tenant": {{ headers["x-mandant"] }}}')
        (folder / "ca.pem").write_text(authority.pem)
        (folder / "token").write_text(ADMIN_TOKEN)
        (folder / "shoal.toml").write_text(FILE.format(url=mocks.url, own=own, clients=clients, **ports) + lookups() + routes(headers))

        with serving([shoal, "run", "-c", "shoal.toml"], folder, ports["plain"]) as is_up:
            assert is_up, (folder / "servers.log").read_text()
            check = Check(folder, ports, mocks, authority, chance)
            until("the node is ready", lambda: check.send({}, "/readyz").status == 200)

            check.begin()
            check.callers_that_a_lookup_does_not_tell_apart_share_its_response()
            check.no_caller_gets_the_cached_response_of_another()
            check.different_tenants_have_different_headers()
            check.each_message_arrives_once()
            check.tenants_with_one_credential_lose_no_message()
            check.any_header_keeps_anonymous_callers_apart(headers)
            check.a_ban_reaches_its_caller()
            check.forgetting_reaches_its_caller()
            check.a_logout_reaches_its_caller()
            check.a_revocation_reaches_its_caller_also_as_an_operator()

        print(*check.faults, f"seed {seed}: {len(check.callers)} callers, {len(check.faults)} faults", sep="\n")
        return bool(check.faults)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
