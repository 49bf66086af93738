#!/usr/bin/env python3
"""A caller, a service and a collector, all with OpenTelemetry's own packages, to be put around a gateway.

  traced_shop.py http|grpc [logs]

Prints the ports of the collector and of two servers of the service. Then reads lines `URL [HEADER: VALUE]`, calls each URL within a span, and
prints the spans that the collector has received from everyone, as one line of JSON, once those of the gateway are there; with `logs`, also its
log records, which have a `body`. With a header, the caller begins no trace by itself. An empty line calls nothing. The first request for
`/flaky` is answered 503.
"""
# mypy: disable-error-code="import-not-found, import-untyped, misc, unused-ignore"

import json
import queue
import sys
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import grpc
from google.protobuf.json_format import MessageToDict
from opentelemetry import propagate
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2 as log_messages
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2_grpc as log_service
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as messages
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc as service
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.trace import SpanKind

Span = dict[str, Any]

# All of one transfer is one entry, so that nothing is reported in part.
received: queue.Queue[list[Span]] = queue.Queue()
flaky = threading.Event()


def attributes(owner: Any) -> dict[str, Any]:
    return {pair.key: next(iter(MessageToDict(pair.value).values())) for pair in owner.attributes}


def take(request: messages.ExportTraceServiceRequest) -> None:
    batch: list[Span] = []
    for resource_spans in request.resource_spans:
        resource = attributes(resource_spans.resource)
        for scope_spans in resource_spans.scope_spans:
            for span in scope_spans.spans:
                batch.append(
                    {
                        "from": resource["service.name"],
                        "resource": resource,
                        "scope": scope_spans.scope.name,
                        "trace": span.trace_id.hex(),
                        "id": span.span_id.hex(),
                        "parent": span.parent_span_id.hex(),
                        "name": span.name,
                        "kind": span.kind,
                        "begin": span.start_time_unix_nano,
                        "end": span.end_time_unix_nano,
                        "status": span.status.code,
                        "flags": span.flags,
                        "attributes": attributes(span),
                    }
                )
    received.put(batch)


def take_logs(request: log_messages.ExportLogsServiceRequest) -> None:
    batch: list[Span] = []
    for resource_logs in request.resource_logs:
        resource = attributes(resource_logs.resource)
        for scope_logs in resource_logs.scope_logs:
            for record in scope_logs.log_records:
                batch.append(
                    {
                        "from": resource["service.name"],
                        "resource": resource,
                        "scope": scope_logs.scope.name,
                        "trace": record.trace_id.hex(),
                        "id": record.span_id.hex(),
                        "time": record.time_unix_nano,
                        "severity": [record.severity_number, record.severity_text],
                        "body": record.body.string_value,
                        "attributes": attributes(record),
                    }
                )
    received.put(batch)


class Quiet(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def answer(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class HttpCollector(Quiet):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        assert self.headers["content-type"] == "application/x-protobuf"
        if self.path == "/v1/logs":
            take_logs(log_messages.ExportLogsServiceRequest.FromString(body))
            self.answer(200, log_messages.ExportLogsServiceResponse().SerializeToString())
        else:
            assert self.path == "/v1/traces"
            take(messages.ExportTraceServiceRequest.FromString(body))
            self.answer(200, messages.ExportTraceServiceResponse().SerializeToString())


class GrpcCollector(service.TraceServiceServicer):
    def Export(self, request: messages.ExportTraceServiceRequest, context: Any) -> messages.ExportTraceServiceResponse:
        take(request)
        return messages.ExportTraceServiceResponse()


class GrpcLogCollector(log_service.LogsServiceServicer):
    def Export(self, request: log_messages.ExportLogsServiceRequest, context: Any) -> log_messages.ExportLogsServiceResponse:
        take_logs(request)
        return log_messages.ExportLogsServiceResponse()


class Server(ThreadingHTTPServer):
    def handle_error(self, request: Any, client_address: Any) -> None:
        """The gateway may close a connection at any time."""


def serve(handler: type[BaseHTTPRequestHandler]) -> int:
    server = Server(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def main() -> None:
    http_port = serve(HttpCollector)
    collector = http_port
    if sys.argv[1] == "grpc":
        server = grpc.server(ThreadPoolExecutor(2))
        service.add_TraceServiceServicer_to_server(GrpcCollector(), server)
        log_service.add_LogsServiceServicer_to_server(GrpcLogCollector(), server)
        collector = server.add_insecure_port("127.0.0.1:0")
        server.start()

    def tracer(name: str) -> Any:
        provider = TracerProvider(resource=Resource.create({"service.name": name}))
        provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(f"http://127.0.0.1:{http_port}/v1/traces")))
        return provider.get_tracer(name)

    caller, shop = tracer("caller"), tracer("service")

    class Service(Quiet):
        def do_GET(self) -> None:
            context = propagate.extract({name.lower(): value for name, value in self.headers.items()})
            with shop.start_as_current_span("serve", context=context, kind=SpanKind.SERVER):
                fails = self.path == "/flaky" and not flaky.is_set()
                if fails:
                    flaky.set()
                status = 503 if fails else 200
            self.answer(status, b"served")

    print(collector, serve(Service), serve(Service), flush=True)
    for line in sys.stdin:
        url, _, header = line.strip().partition(" ")
        request = urllib.request.Request(url or "http://nowhere")

        def call(request: urllib.request.Request) -> None:
            try:
                urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=10).read()
            except urllib.error.HTTPError:
                pass

        if header:
            request.add_header(*header.split(": "))
            call(request)
        elif url:
            with caller.start_as_current_span("call", kind=SpanKind.CLIENT):
                headers: dict[str, str] = {}
                propagate.inject(headers)
                for name, value in headers.items():
                    request.add_header(name, value)
                call(request)
        # Those of the caller and of the service were sent when they ended.
        spans: list[Span] = []
        awaited = {False, True} if "logs" in sys.argv else {False}
        while not awaited <= {"body" in span for span in spans if span["from"] not in ("caller", "service")}:
            spans.extend(received.get(timeout=10))
        while not received.empty():
            spans.extend(received.get())
        print(json.dumps(spans), flush=True)


if __name__ == "__main__":
    main()
