"""Hooks for schemathesis: what test_openapi.py changes in its requests and adds to its checks."""

import json
import re

import jsonschema_rs
import schemathesis
from hypothesis import strategies
from schemathesis.core.failures import AcceptedNegativeData

LINES = "application/x-ndjson"
OPERATIONS = [
    b'{"key":"a","value":1}',
    b'{"op":"delete","key":"b"}',
    b'{"key":"c","value_base64":"/w=="}',
]
# Why valid requests may be refused: rules of the API that a JSON schema cannot express.
RULES = [
    "use if-match or if-none-match, not both",
    "use lease or ttl, not both",
    "use key for one key, or prefix, start and end for several",
    "gives the current keys, so it needs no from=",
    "must be from 1s to 365 days",
    "is in the future",
    "must be JSON, but does not parse",
    # A node may be older than the `max_staleness` with which these hooks end a stream.
    "ms old: the node is cut off or behind",
    # The limit is for all parameters together.
    "has more than 32 parameters",
    # Its limit counts bytes, and its header must be UTF-8.
    "a message is one line of text",
    # The name of a token or a certificate, or one of two fixed names.
    "author: ",
    # The name of a lock is a part of keys.
    "a key may have at most 4096 bytes",
    # schemathesis sends the name of the parameter instead of a value.
    'found \\"{id}',
    "max_staleness works only with consistency=stale",
    "a batch can change each key only once",
    "the transaction has no operation",
    "the token would have no right",
    "a URL cannot name this token",
    "another write has used this Idempotency-Key",
    "needs the Idempotency-Key of the first attempt",
    "not possible for slow-peer",
    "peer: expected one of",
    # All errors of etcd's API: only etcd describes its messages.
    "google.rpc.ErrorInfo",
    # schemathesis removes the quotes.
    "must be * or an ETag like",
]
# Valid parameters that would take long or harm the cluster, and what is sent instead.
REPLACEMENTS = {
    "acks": (r"\d+", "all"),
    "at": (r"\d+", "1"),
    "dry_run": (r"false|", "true"),
    "follow": (r"true|", "false"),
    "max_staleness": (r"(\d+(ms|s|m|h|d|w))+", "1ms"),
    "min_index": (r"\d+", "0"),
    "timeout": (r"\d+(ms|s|m)", "10s"),
    "wait": (r"\d+(ms|s|m)", "1s"),
}
# Calls of etcd's API that wait for other clients, also as they stand in a URL.
WAITING = {
    call.replace("/", slash)
    for call in ("lock/lock", "election/campaign", "election/observe")
    for slash in ("/", "%2F")
}
FAULTS = ["disconnect", "drop", "slow-peer", "slow-disk", "pause", "crash", "panic"]

document = {}
schemathesis.openapi.media_type(
    LINES,
    strategies.lists(strategies.sampled_from(OPERATIONS), min_size=1, unique=True).map(b"\n".join),
)


def close(schema):
    """Forbids fields that the document does not describe. Clients must expect such fields."""
    if isinstance(schema, dict):
        if schema.get("type") == "object" and "properties" in schema:
            schema.setdefault("additionalProperties", False)
        schema = list(schema.values())
    if isinstance(schema, list):
        for one in schema:
            close(one)


def sanitize(body):
    """Replaces parts of a body that would harm the cluster or somebody else."""
    if isinstance(body, float) and body.is_integer() and abs(body) < 2**63:
        # An integer for a JSON schema, but not for bitacora.
        return int(body)
    if isinstance(body, list):
        return [sanitize(one) for one in body]
    if not isinstance(body, dict):
        return body
    body = {name: sanitize(value) for name, value in body.items()}
    if str(body.get("url")).lower().startswith("http:"):
        # The node sends requests to this address.
        body["url"] = "http://127.0.0.1:1"
    if body.get("kind") in FAULTS:
        body |= {"kind": "slow-peer", "delay": "1ms", "for": "100ms"}
    return body


@schemathesis.hook
def before_load_schema(context, raw_schema):
    close(raw_schema["components"]["schemas"])
    document.update(raw_schema)


@schemathesis.hook
def before_call(context, case, kwargs):
    if case.path.startswith("/v1/cluster/") and case.method != "GET":
        case.query = {"dry_run": "false", **(case.query or {})}
    if case.path == "/v1/watch":
        # Otherwise the response would not end.
        case.query = {"max_staleness": "1ms", **(case.query or {})}
    if (case.path_parameters or {}).get("call") in WAITING:
        case.path_parameters["call"] = "election/leader"
    for name, (valid, replacement) in REPLACEMENTS.items():
        if name in (case.query or {}) and re.fullmatch(valid, str(case.query[name]).lower()):
            case.query[name] = replacement
    if isinstance(case.body, dict | list):
        case.body = sanitize(case.body)


@schemathesis.hook
def filter_failure(context, failure, case, response):
    if isinstance(failure, AcceptedNegativeData):
        # For most optional fields of a request, null is the same as no field.
        has_null = "null" in json.dumps(case.body, default=str)
        # Every server ignores unknown headers.
        has_unknown = any("unknown" in name.lower() for name in case.headers or {})
        return not has_null and not has_unknown
    # No pattern can say that the sum of a duration fits into 64 bits.
    if re.search(r'\d{10}[dw]\w*\\" is not a duration', response.text):
        return False
    return not any(rule in response.text for rule in RULES)


@schemathesis.check
def each_line_is_described(context, response, case):
    """Validates each line of a response. schemathesis itself validates only whole documents."""
    if response.status_code != 200 or LINES not in response.headers.get("content-type", [""])[0]:
        return
    operation = document["paths"][case.path][case.method.lower()]
    schema = operation["responses"]["200"]["content"][LINES]["schema"]["contentSchema"]
    validator = jsonschema_rs.validator_for({**schema, "components": document["components"]})
    for line in response.content.splitlines():
        for error in validator.iter_errors(json.loads(line)):
            raise AssertionError(f"{case.method} {case.path}: {line[:500]}: {error.message[:500]}")
