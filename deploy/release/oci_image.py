"""Writes an image in the OCI layout, without a container engine: the program, the C library that it is linked to, and root certificates.

It equals what deploy/Dockerfile builds: no shell, a user that is not root, and nothing that needs a writable file system.
The libraries are those of this machine, which has to be Debian or Ubuntu. Root certificates are those that the package ca-certificates has from
Mozilla, and not the ones that were added to this machine.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import re
import subprocess
import tarfile
from datetime import UTC, datetime
from pathlib import Path

USER = 65532
"""The number of `nonroot` in distroless images."""

STATE = "var/lib/shoal"
"""A new volume that is mounted here gets the owner of this folder."""

CONFIG = {
    "User": f"{USER}:{USER}",
    "ExposedPorts": {"8080/tcp": {}, "8443/tcp": {}},
    "Env": ["PATH=/usr/bin", "SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt"],
    "Entrypoint": ["/usr/bin/shoal"],
    "Cmd": ["run", "-c", "/etc/shoal/shoal.toml"],
    "WorkingDir": "/etc/shoal",
    "StopSignal": "SIGTERM",
    # Docker reads it, Kubernetes has probes of its own. In nanoseconds. It asks whether the node lives, so that none is ended that drains.
    "Healthcheck": {
        "Test": ["CMD", "/usr/bin/shoal", "health", "--live"],
        "Interval": 5_000_000_000,
        "Timeout": 2_000_000_000,
        "StartPeriod": 5_000_000_000,
        "Retries": 3,
    },
}


def libraries(program: Path) -> list[Path]:
    """The loader and the libraries that it loads, at the paths where it looks for them."""
    listed = subprocess.run(["ldd", str(program)], check=True, capture_output=True, text=True).stdout
    return sorted({Path(path) for path in re.findall(r"(/\S+) \(0x", listed)})


def package_of(library: Path) -> str:
    """The Debian package of a library, whose licence has to come with it."""
    for path in (library, library.resolve(), Path("/usr") / library.relative_to("/")):
        found = subprocess.run(["dpkg-query", "--search", str(path)], check=False, capture_output=True, text=True)
        if found.returncode == 0:
            return found.stdout.split(":")[0]
    raise SystemExit(f"oci_image.py: {library} belongs to no package of this system")


def files(program: Path) -> dict[str, tuple[bytes, int]]:
    """Content and mode of every file in the image."""
    found = {"usr/bin/shoal": (program.read_bytes(), 0o755)}
    packages = {"ca-certificates"}
    for library in libraries(program):
        found[str(library.relative_to("/"))] = (library.read_bytes(), 0o755)
        packages.add(package_of(library))
    certificates = sorted(Path("/usr/share/ca-certificates/mozilla").glob("*.crt"))
    if not certificates:
        raise SystemExit("oci_image.py: install the package ca-certificates")
    found["etc/ssl/certs/ca-certificates.crt"] = (b"".join(certificate.read_bytes() for certificate in certificates), 0o644)
    found["etc/passwd"] = (f"root:x:0:0:root:/:/nologin\nnonroot:x:{USER}:{USER}:nonroot:/:/nologin\n".encode(), 0o644)
    found["etc/group"] = (f"root:x:0:\nnonroot:x:{USER}:\n".encode(), 0o644)
    found["etc/nsswitch.conf"] = (b"hosts: files dns\n", 0o644)
    found["usr/share/doc/shoal/LICENSE"] = (Path("LICENSE").read_bytes(), 0o644)
    for package in sorted(packages):
        found[f"usr/share/doc/{package}/copyright"] = (Path(f"/usr/share/doc/{package}/copyright").read_bytes(), 0o644)
        # Scanners for vulnerabilities look here for what an image without a package manager has.
        status = subprocess.run(["dpkg-query", "--status", package], check=True, capture_output=True).stdout
        found[f"var/lib/dpkg/status.d/{package}"] = (status, 0o644)
    return found


def layer(content: dict[str, tuple[bytes, int]], made: int) -> bytes:
    # `shoal run` needs the folder, and what is mounted there covers it.
    folders = {"etc/shoal", STATE} | {str(parent) for path in content for parent in Path(path).parents if str(parent) != "."}
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for path in sorted(folders | {str(parent) for parent in Path("etc/shoal").parents if str(parent) != "."}):
            entry = tarfile.TarInfo(path)
            entry.type, entry.mode, entry.mtime = tarfile.DIRTYPE, 0o755, made
            entry.uid = entry.gid = USER if path == STATE else 0
            archive.addfile(entry)
        for path, (data, mode) in sorted(content.items()):
            entry = tarfile.TarInfo(path)
            entry.size, entry.mode, entry.mtime = len(data), mode, made
            archive.addfile(entry, io.BytesIO(data))
    return written.getvalue()


class Layout:
    """The blobs of an image, each under its hash."""

    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}

    def add(self, kind: str, data: bytes) -> dict[str, object]:
        digest = hashlib.sha256(data).hexdigest()
        self.blobs[f"blobs/sha256/{digest}"] = data
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", type=Path, required=True)
    parser.add_argument("--version", required=True)
    parser.add_argument("--arch", required=True, help="as Debian and OCI name it: amd64, arm64")
    parser.add_argument("--level", type=int, default=9, help="how well to compress")
    parser.add_argument("output", type=Path)
    arguments = parser.parse_args()

    made = int(os.environ["SOURCE_DATE_EPOCH"])
    created = datetime.fromtimestamp(made, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    labels = {
        "org.opencontainers.image.title": "shoal",
        "org.opencontainers.image.version": arguments.version,
        "org.opencontainers.image.licenses": "Apache-2.0",
    }
    if revision := os.environ.get("GITHUB_SHA"):
        labels["org.opencontainers.image.revision"] = revision
    if repository := os.environ.get("GITHUB_REPOSITORY"):
        # The registry of GitHub connects an image to its repository by this label.
        labels["org.opencontainers.image.source"] = f"{os.environ['GITHUB_SERVER_URL']}/{repository}"

    layout = Layout()
    plain = layer(files(arguments.program), made)
    compressed = layout.add("layer.v1.tar+gzip", gzip.compress(plain, arguments.level, mtime=0))
    config = {
        "created": created,
        "architecture": arguments.arch,
        "os": "linux",
        "config": CONFIG | {"Labels": labels},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(plain).hexdigest()}"]},
        "history": [{"created": created, "created_by": "deploy/release.sh"}],
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": layout.add("config.v1+json", json.dumps(config).encode()),
        "layers": [compressed],
    }
    entry = layout.add("manifest.v1+json", json.dumps(manifest).encode())
    entry["platform"] = {"architecture": arguments.arch, "os": "linux"}
    entry["annotations"] = {"org.opencontainers.image.ref.name": arguments.version}
    index = {"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": [entry]}

    content = layout.blobs | {"index.json": json.dumps(index).encode(), "oci-layout": b'{"imageLayoutVersion":"1.0.0"}'}
    with tarfile.open(arguments.output, "w", format=tarfile.GNU_FORMAT) as archive:
        for path, data in sorted(content.items()):
            item = tarfile.TarInfo(path)
            item.size, item.mode, item.mtime = len(data), 0o644, made
            archive.addfile(item, io.BytesIO(data))


if __name__ == "__main__":
    main()
