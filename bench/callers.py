"""The callers of the design's load: an issuer, an RS256 token for each caller, and a file with the request that each sends.

wrk and the project's own generator both read that file, so they send the same bytes. All of it is made once, in $BENCH_HOME/callers.
"""

import base64
import json
import random
import subprocess
import time

from loads import LOAD
from peers import ISSUER_JWKS, ISSUER_PEM, REQUESTS
from scenarios import AUDIENCE, ISSUER, KEYS, ROUTES, SCENARIOS, TENANT

PRIVATE_KEY = ISSUER_PEM.with_name("issuer.key")
BODY = '{"note":"' + "x" * 2037 + '"}'
"""2 KiB of JSON."""
YEAR = 365 * 24 * 3600


def encoded(part: bytes) -> str:
    return base64.urlsafe_b64encode(part).decode().rstrip("=")


def printed(*command: object, given: str = "") -> str:
    return subprocess.run(list(map(str, command)), input=given, capture_output=True, text=True, check=True).stdout


def claims(caller: int) -> dict[str, object]:
    now = int(time.time())
    return {"iss": ISSUER, "aud": AUDIENCE, "sub": f"caller-{caller:06}", "iat": now - 7200, "exp": now + 10 * YEAR, "scope": "items.read items.write"}


def signed(all_claims: list[dict[str, object]]) -> list[str]:
    header = {"alg": "RS256", "typ": "JWT", "kid": "bench"}
    texts = [".".join(encoded(json.dumps(part, separators=(",", ":")).encode()) for part in (header, one)) for one in all_claims]
    signatures = printed(LOAD, "sign", PRIVATE_KEY, given="\n".join(texts)).split()
    return [f"{text}.{encoded(bytes.fromhex(signature))}" for text, signature in zip(texts, signatures, strict=True)]


def samples() -> tuple[str, dict[str, str]]:
    """A good token, and tokens that have to be refused, by what is wrong with them."""
    changes: dict[str, dict[str, object]] = {
        "expiry": {"exp": int(time.time()) - 3600},
        "issuer": {"iss": "https://other.bench.local"},
        "audience": {"aud": "other"},
    }
    good, other, *bad = signed([claims(0), claims(1), *(claims(0) | change for change in changes.values())])
    mixed = f"{good.rpartition('.')[0]}.{other.rpartition('.')[2]}"
    return good, {"signature": mixed, **dict(zip(changes, bad, strict=True))}


def request(caller: int, token: str) -> str:
    """Each route has as many callers, and every fifth of them posts. `x-api-key` is for the limit of nginx, which cannot read the token."""
    path = SCENARIOS["s10"].path.format(f"{caller % ROUTES:05}")
    head = f"{path} HTTP/1.1\r\nHost: bench.local\r\nUser-Agent: load\r\nAccept: */*\r\nAuthorization: Bearer {token}\r\n"
    head += f"x-tenant: {TENANT}\r\nx-api-key: key-{caller:06}\r\n"
    if caller // ROUTES % 5:
        return f"GET {head}\r\n"
    return f"POST {head}Content-Type: application/json\r\nContent-Length: {len(BODY)}\r\n\r\n{BODY}"


def prepare() -> None:
    if REQUESTS.exists():
        return
    REQUESTS.parent.mkdir(exist_ok=True)
    printed("openssl", "genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048", "-out", PRIVATE_KEY)
    printed("openssl", "rsa", "-in", PRIVATE_KEY, "-pubout", "-out", ISSUER_PEM)
    modulus = bytes.fromhex(printed("openssl", "rsa", "-in", PRIVATE_KEY, "-noout", "-modulus").partition("=")[2])
    ISSUER_JWKS.write_text(json.dumps({"keys": [{"kty": "RSA", "alg": "RS256", "kid": "bench", "n": encoded(modulus), "e": "AQAB"}]}))
    requests = [request(caller, token) for caller, token in enumerate(signed([claims(caller) for caller in range(KEYS)]))]
    random.Random(0).shuffle(requests)
    # The file says that all is there, so it appears whole.
    partial = REQUESTS.with_suffix(".partial")
    partial.write_bytes("".join(f"{one}\0" for one in requests).encode())
    partial.rename(REQUESTS)
