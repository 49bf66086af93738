"""Produces what the Helm chart gives a pod: the file that `helm template` renders, and the Secrets of `shoal kubernetes init`."""

import base64
import json
import re
import textwrap
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from programs import Programs, in_background, run

CHART = Path(__file__).resolve().parents[2] / "deploy/helm/shoal"
MAIN_PORT, INTERNAL_PORT, PEERS_PORT = 8080, 8081, 7900
PROBE_SECONDS, PROBE_FAILURES, GRACE_SECONDS = 2, 2, 60
# The rig does the work of Kubernetes for these settings, and has to change with them.
IMITATED = [
    "rollingUpdate: maxUnavailable: 0 maxSurge: 1",
    f"/readyz, port: internal}} periodSeconds: {PROBE_SECONDS} timeoutSeconds: {PROBE_SECONDS} failureThreshold: {PROBE_FAILURES}",
    f"terminationGracePeriodSeconds: {GRACE_SECONDS}",
    "publishNotReadyAddresses: true",
    "name: state emptyDir: {}",
]


def render(programs: Programs, values: dict[str, object]) -> str:
    """Returns the node's file for these values. Its paths are relative, so that each pod can have a directory instead of mounts."""
    manifests = run([programs.helm, "template", "shoal", CHART, "--namespace=gateway", "--set=persistence.enabled=false", "--values=-"], json.dumps(values))
    for setting in IMITATED:
        if setting not in " ".join(manifests.split()):
            raise ValueError(f"the chart no longer has `{setting}`")
    text = textwrap.dedent(re.findall(r"shoal\.toml: \|\n((?: {4}.*\n|\n)+)", manifests)[0])
    text = text.replace("/etc/shoal/routes/*.toml", "routes.toml").replace("/var/lib/shoal", "state")
    text = re.sub(r'"/run/secrets/[^"]*/region"', '"region"', text)
    if '"/' in text:
        raise ValueError(f"the chart names a path that the rig does not replace:\n{text}")
    return text


def create_authorities(programs: Programs, regions: list[str]) -> dict[str, bytes]:
    """Runs the chart's init job in the first region against a stand-in for the API server, and returns each region's Secret."""
    secrets: dict[str, Any] = {}

    class SecretsApi(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            secret = secrets.get(self.path.rsplit("/")[-1])
            self.reply(200 if secret else 404, secret or {"kind": "Status", "reason": "NotFound", "code": 404})

        def do_POST(self) -> None:
            secret = json.loads(self.rfile.read(int(self.headers["content-length"])))
            secrets[secret["metadata"]["name"]] = secret
            self.reply(201, secret)

        def reply(self, status: int, content: object) -> None:
            body = json.dumps(content).encode()
            self.send_response_only(status)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    account = programs.folder / "service-account"
    account.write_text("unused")
    with HTTPServer(("127.0.0.1", 0), SecretsApi) as server:
        in_background(server.serve_forever)
        api = [f"--server=http://127.0.0.1:{server.server_port}", f"--token-file={account}", f"--ca-file={account}", "--namespace=gateway"]
        others = [f"--add-region={region}" for region in regions[1:]]
        run([programs.shoal, "kubernetes", "init", "--cluster=shoal", "--prefix=shoal", f"--region={regions[0]}", *others, *api])
        server.shutdown()
    return {region: base64.b64decode(secrets[f"shoal-region-{region}"]["data"]["region"]) for region in regions}
