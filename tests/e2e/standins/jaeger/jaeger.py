#!/usr/bin/env python3
"""A stand-in for Jaeger: stores the spans that it receives and serves the queries of the tests.

Supported: OTLP over HTTP on port 4318, as protobuf or JSON, with or without gzip. Spans of
different senders are combined into traces by their ids. Like Jaeger's memory store, it drops the
trace that arrived first when it has `max_traces`. Port 16686 serves /api/v3/services and
/api/v3/traces/{id}, which Jaeger 2.20 and 2.21 both have.
Not supported: web pages, OTLP over gRPC, search, sampling, dependencies.
"""

import base64
import collections
import gzip
import http.server
import json
import os
import re
import signal
import sys
import threading

from google.protobuf import json_format
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2
from opentelemetry.proto.trace.v1 import trace_pb2

TRACES_MAX_FLAG = "--set=extensions.jaeger_storage.backends.some_storage.memory.max_traces="
TRACES_MAX_DEFAULT = 100_000
BODY_SIZE_MAX = 64 << 20
ID_FIELDS = ("traceId", "spanId", "parentSpanId")


class Store:
    """The newest traces."""

    def __init__(self, traces_max):
        self.traces_max = traces_max
        # {trace id: [an encoded ResourceSpans for each span]}, the oldest trace first.
        self.traces = collections.OrderedDict()
        self.services = set()
        self.lock = threading.Lock()

    def keep(self, request):
        """Stores the spans. Returns how many were rejected because of invalid ids."""
        refused = 0
        for sender in request.resource_spans:
            for scoped in sender.scope_spans:
                for span in scoped.spans:
                    if len(span.trace_id) == 16 and len(span.span_id) == 8:
                        self.keep_span(sender.resource, scoped.scope, span)
                    else:
                        refused += 1
        return refused

    def keep_span(self, resource, scope, span):
        scoped = trace_pb2.ScopeSpans(scope=scope, spans=[span])
        encoded = trace_pb2.ResourceSpans(resource=resource, scope_spans=[scoped])
        with self.lock:
            self.services.update(
                item.value.string_value
                for item in resource.attributes
                if item.key == "service.name"
            )
            self.traces.setdefault(span.trace_id.hex(), []).append(encoded.SerializeToString())
            if len(self.traces) > self.traces_max:
                self.traces.popitem(last=False)

    def find(self, trace_id):
        with self.lock:
            spans = list(self.traces.get(trace_id, []))
        return trace_pb2.TracesData(resource_spans=map(trace_pb2.ResourceSpans.FromString, spans))

    def service_names(self):
        with self.lock:
            return sorted(self.services)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    store = None

    def log_message(self, *_):
        pass

    def respond(self, status, body, kind="application/json"):
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)


class Receiver(Handler):
    """OTLP over HTTP."""

    def body(self):
        size = self.headers.get("Content-Length")
        if size is not None:
            if int(size) > BODY_SIZE_MAX:
                raise ValueError("the body is too large")
            data = self.rfile.read(int(size))
        else:
            chunks = []
            while size := int(self.rfile.readline().split(b";")[0], 16):
                chunks.append(self.rfile.read(size))
                self.rfile.readline()
            self.rfile.readline()
            data = b"".join(chunks)
        return gzip.decompress(data) if self.headers.get("Content-Encoding") == "gzip" else data

    def do_POST(self):
        kind = self.headers.get("Content-Type", "").split(";")[0].strip()
        data = self.body()
        if self.path != "/v1/traces":
            return self.respond(404, {"message": "only /v1/traces is here"})
        request = trace_service_pb2.ExportTraceServiceRequest()
        response = trace_service_pb2.ExportTraceServiceResponse()
        try:
            if kind == "application/x-protobuf":
                request.ParseFromString(data)
            elif kind == "application/json":
                request = from_json(data)
            else:
                return self.respond(415, {"message": f"unknown content type {kind!r}"})
        except Exception as error:  # every parser error is the sender's fault
            print(f"a request that is not OTLP: {error}", flush=True)
            return self.respond(400, {"message": str(error)})
        refused = self.store.keep(request)
        if refused:
            response.partial_success.rejected_spans = refused
            response.partial_success.error_message = "ids of the wrong length"
        if kind == "application/json":
            return self.respond(200, json_format.MessageToDict(response))
        return self.respond(200, response.SerializeToString(), kind)


def convert_ids(value, convert):
    """OTLP's JSON has hexadecimal ids, where protobuf's own JSON uses base64."""
    if isinstance(value, dict):
        return {
            key: convert(item) if key in ID_FIELDS else convert_ids(item, convert)
            for key, item in value.items()
        }
    return [convert_ids(item, convert) for item in value] if isinstance(value, list) else value


def from_json(data):
    fields = convert_ids(
        json.loads(data), lambda text: base64.b64encode(bytes.fromhex(text)).decode()
    )
    request = trace_service_pb2.ExportTraceServiceRequest()
    return json_format.ParseDict(fields, request, ignore_unknown_fields=True)


def to_json(message):
    fields = json_format.MessageToDict(message, use_integers_for_enums=True)
    return convert_ids(fields, lambda text: base64.b64decode(text).hex())


class Questions(Handler):
    """Jaeger's query API."""

    def not_found(self, message):
        self.respond(404, {"error": {"httpCode": 404, "message": message}})

    def do_GET(self):
        if self.path == "/":
            return self.respond(200, b"A stand-in for Jaeger: it draws nothing.\n", "text/plain")
        if self.path == "/api/v3/services":
            return self.respond(200, {"services": self.store.service_names()})
        if match := re.fullmatch(r"/api/v3/traces/([0-9a-f]{32})", self.path):
            trace = self.store.find(match[1])
            if not trace.resource_spans:
                return self.not_found("No traces found")
            return self.respond(200, {"result": to_json(trace)})
        return self.not_found("not in this stand-in")


def read_traces_max(arguments):
    traces_max = TRACES_MAX_DEFAULT
    for argument in arguments:
        if not argument.startswith(TRACES_MAX_FLAG):
            sys.exit(f"stand-in for jaeger: unknown argument {argument}")
        traces_max = int(argument.removeprefix(TRACES_MAX_FLAG))
    return traces_max


def main():
    Handler.store = Store(read_traces_max(sys.argv[1:]))
    host = os.environ.get("JAEGER_LISTEN_HOST", "localhost")
    receiver = http.server.ThreadingHTTPServer((host, 4318), Receiver)
    questions = http.server.ThreadingHTTPServer((host, 16686), Questions)
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    # Process 1 ignores SIGTERM unless it has a handler.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    print(f"stand-in for jaeger: OTLP on {host}:4318, questions on {host}:16686", flush=True)
    questions.serve_forever()


if __name__ == "__main__":
    main()
