"""A gRPC server that repeats a message, and a client that calls it over TLS. Both need the environment `grpc`."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc


def serve(port: str, name: str) -> None:
    """Serves with the certificate NAME.pem, or without TLS if the name is empty."""
    server = grpc.server(ThreadPoolExecutor(2))
    say: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(lambda message, _: message)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Echo", {"Say": say})])
    if name:
        pair = Path(f"{name}.key").read_bytes(), Path(f"{name}.pem").read_bytes()
        server.add_secure_port(f"127.0.0.1:{port}", grpc.ssl_server_credentials([pair]))
    else:
        server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


def call(port: str, name: str) -> None:
    trust = grpc.ssl_channel_credentials(Path(f"{name}.pem").read_bytes())
    with grpc.secure_channel(f"127.0.0.1:{port}", trust, [("grpc.enable_http_proxy", 0)]) as channel:
        say: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/Echo/Say")
        print(say(b"hello", timeout=20).decode())


if __name__ == "__main__":
    {"serve": serve, "call": call}[sys.argv[1]](*sys.argv[2:])
