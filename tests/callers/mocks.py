"""One server that is the issuer, the authoriser, the lookups' service and the endpoint of identities.py."""

import base64
import hashlib
import json
import re
import secrets
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

from rig import openssl

SHA256_IN_DER = bytes.fromhex("3031300d060960864801650304020105000420")


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Mocks:
    def __init__(self, folder):
        openssl(folder, "genpkey", "-algorithm", "RSA", "-out", "issuer.key")
        described = openssl(folder, "rsa", "-in", "issuer.key", "-text", "-noout")
        number = lambda name: int(re.sub(r"[\s:]", "", re.search(name + r":\n((?: .*\n)+)", described)[1]), 16)
        self.modulus, self.exponent = number("modulus"), number("privateExponent")

        # The claims of each token, authorisation code and authoriser's ticket.
        self.claims = {}
        self.introspected, self.looked_up, self.received = [], [], []
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), self.handler())
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def complete(self, claims):
        now = int(time.time())
        return {"iss": self.url, "aud": "shop", "iat": now, "exp": now + 600, **claims, "jti": secrets.token_hex(8)}

    def opaque(self, claims):
        token = secrets.token_hex(16)
        self.claims[token] = self.complete(claims)
        return token

    def signed(self, claims):
        claims = self.complete(claims)
        text = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        digest = SHA256_IN_DER + hashlib.sha256(text.encode()).digest()
        padded = b"\0\1" + b"\xff" * (253 - len(digest)) + b"\0" + digest
        signature = pow(int.from_bytes(padded, "big"), self.exponent, self.modulus)

        token = f"{text}.{base64url(signature.to_bytes(256, 'big'))}"
        self.claims[token] = claims
        return token

    def as_issuer(self, path, form):
        if path == "/keys":
            return {"keys": [{"kty": "RSA", "kid": "1", "e": "AQAB", "n": base64url(self.modulus.to_bytes(256, "big"))}]}
        if path == "/introspect":
            self.introspected.append(form["token"])
            return {"active": True, "token_type": "Bearer", **self.claims[form["token"]]}
        if path == "/token":
            claims = self.claims[form.get("subject_token") or form["code"]]
            return {"access_token": self.opaque(claims), "id_token": self.signed(claims), "token_type": "Bearer", "expires_in": 600}

        pages = {"authorization_endpoint": "authorize", "token_endpoint": "token", "jwks_uri": "keys", "introspection_endpoint": "introspect"}
        return {"issuer": self.url, **{name: f"{self.url}/{page}" for name, page in pages.items()}}

    def told(self, path, headers):
        """Returns all that the request says about its caller, except for what a renewal changes."""
        of_token = self.claims.get(headers.get("authorization", "").removeprefix("Bearer "), {})
        return {
            "path": path,
            "client": headers.get("x-shoal-client"),
            "tenant": headers.get("x-tenant"),
            "token": [of_token.get("sub"), of_token.get("tenant")],
        }

    def as_directory(self, path, headers):
        told = json.dumps(self.told(path, headers))
        self.looked_up.append(told)
        return {"told": told}

    def as_endpoint(self, path, headers):
        told = self.told(path, headers)
        self.received.append((headers.get("idempotency-key"), told))
        return told

    def answer(self, path, headers, body):
        if path.startswith("/app"):
            return {"cache-control": "max-age=600"}, self.as_endpoint(path, headers)
        if path.startswith("/directory"):
            return {}, self.as_directory(path, headers)
        if path == "/check":
            claims = self.claims[headers["x-ticket"]]
            return {"remote-user": claims["sub"], "x-tenant": json.dumps(claims["tenant"])}, {}
        return {}, self.as_issuer(path, dict(parse_qsl(body)))

    def handler(self):
        mocks = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

            def do_GET(self):
                body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
                headers, content = mocks.answer(self.path, self.headers, body)
                content = json.dumps(content).encode()

                self.send_response(200)
                for name, value in {**headers, "content-type": "application/json", "content-length": len(content)}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(content)

            do_POST = do_GET

            def log_message(self, *_):
                pass

        return Handler
