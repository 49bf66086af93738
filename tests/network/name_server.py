"""Serves the DNS name of the chart's headless Service. Each region is a Kubernetes cluster, so a pod learns only of its own region."""

import socket
import struct
from collections.abc import Callable
from pathlib import Path

from programs import in_background, run

ADDRESS = "10.77.0.10"
PEERS_NAME = b"\x0bshoal-peers\x07gateway\x03svc\x07cluster\x05local\0"
RESOLV_CONF = f"nameserver {ADDRESS}\nsearch gateway.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
TTL = 5
HEADER_BYTES = 12
TYPE_A = b"\0\1"
NOERROR, NXDOMAIN = 0x8580, 0x8583


def serve_names(folder: Path, peers_of: Callable[[str], list[str]]) -> None:
    """Becomes the resolver of this mount namespace. `peers_of` returns the addresses that the pod with a given address is told."""
    file = folder / "resolv.conf"
    file.write_text(RESOLV_CONF)
    run(["mount", "--bind", file, "/etc/resolv.conf"])
    run(["ip", "address", "add", ADDRESS, "dev", "lo"])
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind((ADDRESS, 53))

    def serve() -> None:
        while True:
            query, sender = server.recvfrom(1500)
            server.sendto(respond(query, peers_of(sender[0])), sender)

    in_background(serve)


def respond(query: bytes, peers: list[str]) -> bytes:
    """Builds the response to a query with one question (RFC 1035, section 4.1)."""
    name_end = query.index(0, HEADER_BYTES) + 1
    exists = query[HEADER_BYTES:name_end].lower() == PEERS_NAME and bool(peers)
    addresses = peers if exists and query.startswith(TYPE_A, name_end) else []
    header = query[:2] + struct.pack("!5H", NOERROR if exists else NXDOMAIN, 1, len(addresses), 0, 0)
    record = struct.pack("!3HIH", 0xC000 | HEADER_BYTES, 1, 1, TTL, 4)
    return header + query[HEADER_BYTES : name_end + 4] + b"".join(record + socket.inet_aton(address) for address in addresses)
