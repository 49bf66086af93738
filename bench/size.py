#!/usr/bin/env python3
"""Measures what routes and services cost a node that gets no requests.

  file       resident memory with 10,000 routes in one file, and after a reload that changes a tenth of them: at most 80 MB
  documents  the same routes in 100 documents: after they were applied, after a start from the disk, and after a reload
  services   5,000 routes with a service each, without probes: at most 100 MB, and 1 % of a core from 10 s after ready

Memory is read 15 s after each step, because the allocator keeps freed pages for some seconds. A MB is 1,000,000 bytes.
The peak is the most that the process has had since its start, and is not judged.

  SHOAL=target/release/shoal bench/size.py [file] [documents] [services]
"""

# The helpers that it imports have no annotations.
# mypy: allow-untyped-calls

import argparse
import pathlib
import time

import documents
import machine

import node

MB_MAX = 80
CORE_MAX = 0.01
SERVICES, SERVICES_MB_MAX = 5_000, 100


class Site:
    """The file and the ports of one node."""

    def __init__(self, folder: pathlib.Path, options: argparse.Namespace) -> None:
        self.file, self.options = folder / "shoal.toml", options
        self.listener, self.admin = node.ports(2)
        (folder / "operator").touch(0o600)
        (folder / "operator").write_text(documents.TOKEN)

    def write(self, rest: str) -> None:
        self.file.write_text(
            f'[node]\nstate_dir = "state"\nworkers = {self.options.workers}\n[listen.main]\nbind = "127.0.0.1:{self.listener}"\n'
            f'[admin]\nbind = "127.0.0.1:{self.admin}"\ntoken = {{ file = "operator" }}\n{rest}'
        )

    def change(self, method: str, path: str, body: str, media_type: str) -> None:
        status, answer = documents.ask(self.admin, method, path, body, media_type)
        if status not in (200, 201):
            raise RuntimeError(f"{method} {path}: {status} {answer.decode()}")

    def reload(self) -> None:
        self.change("POST", "/v1/reload", "{}", "application/json")

    def weigh(self, promises: node.Promises, running: node.Node, version: int, what: str) -> None:
        # A node that lacks its routes would look small.
        answer = documents.ask(self.listener, "GET", f"/{documents.DOCUMENTS - 1}/0/a")
        if answer != (200, str(version).encode()):
            raise RuntimeError(f"{what}: the last document is not served: {answer}")
        time.sleep(self.options.settle)
        now, peak = (mib * 2**20 / 1e6 for mib in running.resident_mib())
        promises.keep(now <= MB_MAX, f"10,000 routes {what}: {now:.1f} MB resident, peak {peak:.1f} MB")


def from_file(site: Site, promises: node.Promises) -> None:
    def write(version: int) -> None:
        site.write("".join(documents.document(number, version, site.listener) for number in range(documents.DOCUMENTS)))

    write(0)
    with node.running(site.file, site.admin) as running:
        site.weigh(promises, running, 0, "from a file")
        write(1)
        site.reload()
        site.weigh(promises, running, 1, "from a file, after a reload")


def from_documents(site: Site, promises: node.Promises) -> None:
    source = '[config]\nsource = "cluster"\n'
    site.write(source)
    # Without a document the node is not ready, so nothing waits for that.
    running = node.Node(site.file, site.admin)
    try:
        documents.until("the admin API", lambda: documents.ask(site.admin, "GET", "/v1/documents")[0] == 200)
        for number in range(documents.DOCUMENTS):
            site.change("PUT", f"/v1/documents/d{number}?now", documents.document(number, 0, site.listener), "application/toml")
        site.weigh(promises, running, 0, "from 100 documents, after they were applied")
    finally:
        running.process.kill()
        running.process.wait()
    with node.running(site.file, site.admin) as running:
        site.weigh(promises, running, 0, "from 100 documents, after a start")
        # A reload of the same file might do nothing.
        site.write(source + '[telemetry]\naccess_log = { to = "off" }\n')
        site.reload()
        site.weigh(promises, running, 0, "from 100 documents, after a reload")


def idle_services(site: Site, promises: node.Promises) -> None:
    # Each has an endpoint of its own. Nothing connects to them.
    service = '[service.s{0}]\nendpoints = ["http://127.1.{1}.{2}:{3}"]\n[[route]]\nmatch = "/{0}/**"\nservice = "s{0}"\n'
    site.write("".join(service.format(number, number // 250, 1 + number % 250, site.listener) for number in range(SERVICES)))
    with node.running(site.file, site.admin) as running:
        time.sleep(min(10, site.options.settle))
        before, begun = machine.cpu_seconds(running.pid), time.monotonic()
        time.sleep(site.options.seconds)
        share = (machine.cpu_seconds(running.pid) - before) / (time.monotonic() - begun)
        resident = running.resident_mib()[0] * 2**20 / 1e6
        promises.keep(share <= CORE_MAX and resident <= SERVICES_MB_MAX, f"{SERVICES:,} idle services: {100 * share:.2f} % of a core over {site.options.seconds:g} s, {resident:.1f} MB resident")


def main() -> None:
    parts = {"file": from_file, "documents": from_documents, "services": idle_services}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(parts)}; all where none is named")
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--settle", type=float, default=15, help="seconds before memory is read")
    parser.add_argument("--seconds", type=float, default=60, help="over which idle services are measured")
    options = parser.parse_args()
    for name in set(options.parts) - set(parts):
        parser.error(f"no part {name}")
    promises = node.Promises()
    for name in options.parts or parts:
        with node.folder() as folder:
            parts[name](Site(folder, options), promises)
    promises.end()


if __name__ == "__main__":
    main()
