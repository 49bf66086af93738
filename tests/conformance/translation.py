#!/usr/bin/env python3
"""The services of `translation.proto`, on a free port of loopback, which it prints.

They never parse a message of the suite, so that what the runner judges is the work of shoal alone.
"""

from concurrent.futures import ThreadPoolExecutor

import grpc
from google.api.httpbody_pb2 import HttpBody  # type: ignore[import-untyped, import-not-found, unused-ignore]


def encode(request: bytes, _context: grpc.ServicerContext) -> bytes:
    return bytes(HttpBody(data=request).SerializeToString())


def decode(request: bytes, _context: grpc.ServicerContext) -> bytes:
    return bytes(HttpBody.FromString(request).data)


def main() -> None:
    server = grpc.server(ThreadPoolExecutor(max_workers=2))
    handlers: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
        "Encode": grpc.unary_unary_rpc_method_handler(encode),
        "Decode": grpc.unary_unary_rpc_method_handler(decode),
    }
    services = ["conformance.Proto3", "conformance.Proto2"]
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers) for service in services])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    print(port, flush=True)
    server.wait_for_termination()


if __name__ == "__main__":
    main()
