"""Prints as JSON the document of a file beside this one, its changed forms, and requests that schemathesis makes for it."""

import copy
import json
import pathlib
import sys
from typing import Any

import hypothesis
import requests
import schemathesis
import yaml

REQUESTS_OF_OPERATION = 20


def changed(document: Any, edits: dict[str, Any]) -> Any:
    """Each key is a path with spaces between its names. `null` removes what is there."""
    result = copy.deepcopy(document)
    for path, value in edits.items():
        *above, last = path.split()
        part = result
        for name in above:
            part = part[int(name) if isinstance(part, list) else name]
        key = int(last) if isinstance(part, list) else last
        if value is None:
            del part[key]
        else:
            part[key] = value
    return result


def requests_of(operation: Any) -> list[dict[str, Any]]:
    made: list[dict[str, Any]] = []

    def keep(case: Any) -> None:
        parts = case.as_transport_kwargs(base_url="http://shop.test")
        sent = requests.Request(**{name: value for name, value in parts.items() if name != "timeout"}).prepare()
        body = sent.body.encode() if isinstance(sent.body, str) else sent.body or b""
        headers = [f"{name}: {value}" for name, value in sent.headers.items()]
        if all(line.isascii() and line.isprintable() for line in headers):
            made.append({"line": f"{sent.method} {sent.path_url}", "headers": headers, "body": bytes(body).decode()})

    settings = hypothesis.settings(
        max_examples=3 * REQUESTS_OF_OPERATION, derandomize=True, database=None, deadline=None, suppress_health_check=list(hypothesis.HealthCheck)
    )
    settings(hypothesis.given(operation.as_strategy())(keep))()
    return made[-REQUESTS_OF_OPERATION:]


def main() -> None:
    document = yaml.safe_load((pathlib.Path(__file__).parent / sys.argv[1]).read_text())
    written = document.pop("x-changes")
    changes = [{**change, "document": changed(document, change["edits"])} for change in written]
    operations = [found.ok() for found in schemathesis.openapi.from_dict(document).get_all_operations()]
    made = [request for operation in operations for request in requests_of(operation)]
    json.dump({"document": document, "changes": changes, "requests": made}, sys.stdout)


main()
