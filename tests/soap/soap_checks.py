"""Runs the recipes of docs/xml.md as they are written, with spyne as the SOAP server and zeep as the SOAP client."""

import argparse
import itertools
import json
import re
import sys
from pathlib import Path

import zeep

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "applications"))

from trial import PATIENCE, Trial, ask, same

MANUAL = HERE.parent.parent / "docs" / "xml.md"

NODE = """
node.workers = 1
admin.enabled = false

[listen.main]
bind = "127.0.0.1:{port}"

[service.shop]
endpoints = ["http://127.0.0.1:{shop}"]

"""

# Each needs escaping in XML or JSON, or is changed by a parser that is careless.
AWKWARD_TEXTS = [
    "<b>Tom & \"Jerry\"</b> 'n' \\",
    "&amp; &#65; ]]> <![CDATA[ <!-- -->",
    "</t:customer><t:customer>other",
    "{{ body }} {% raw %}",
    "Zoë € 東京 🐟",
    "a\tb\nc\r\nd ",
]


def section_of(heading):
    return MANUAL.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]


def for_soap_12(text):
    """Makes the replacements that the manual lists."""
    for row in re.findall(r"^\| (`.*`) \| (`.*`) \|$", section_of("SOAP 1.2"), re.MULTILINE):
        for old, new in zip(*(re.findall(r"`(.*?)`", cell) for cell in row), strict=True):
            text = text.replace(old, new)
    return text


def start(trial, heading, version, encoding):
    """Starts the shop, and a node with the route and the templates under this heading. Returns the URLs of both."""
    section = section_of(heading).replace("charset=utf-8", f"charset={encoding}")
    if version == "1.2":
        section = for_soap_12(section)
    [route] = re.findall(r"```toml\n(.*?)```", section, re.DOTALL)
    for name, template in re.findall(r"^`(\S+\.j2)`[^\n]*\n\n```jinja\n(.*?)```", section, re.DOTALL | re.MULTILINE):
        trial.write(name, template)

    shop, port = trial.port(), trial.port()
    trial.write("shoal.toml", NODE.format(port=port, shop=shop) + route)
    trial.start("shop", [sys.executable, "-B", HERE / "soap_shop.py", shop, version], shop)
    trial.start("shoal", [trial.options.shoal.absolute(), "run", "--config", "shoal.toml"], port)
    return f"http://127.0.0.1:{shop}", f"http://127.0.0.1:{port}"


def rest_to_soap(trial, version, encoding):
    _, gateway = start(trial, "REST to SOAP", version, encoding)

    def search(customer):
        answer = ask("POST", f"{gateway}/orders/search", json.dumps({"customer": customer}), {"content-type": "application/json"})
        assert answer.headers.get_content_type() == "application/json", (customer, answer.status, answer.body)
        return answer.status, json.loads(answer.body)

    same(search("none"), (200, []))
    same(search("null"), (200, []))
    same(search("one"), (200, [{"id": 1, "item": "one"}]))
    same(search("several"), (200, [{"id": number, "item": "several"} for number in (1, 2, 3)]))
    same(search("broken"), (502, {"error": "Internal Error"}))

    for text in AWKWARD_TEXTS:
        same(search(f"one {text}"), (200, [{"id": 1, "item": f"one {text}"}]))
        same(search(f"unknown {text}"), (400, {"error": f"unknown {text}"}))


def soap_to_rest(trial, version, encoding):
    shop, gateway = start(trial, "SOAP to REST", version, encoding)
    of_caller, of_server = ("s:Client", "s:Server") if version == "1.1" else ("s:Sender", "s:Receiver")
    transport = zeep.Transport(timeout=PATIENCE, operation_timeout=PATIENCE)
    transport.session.trust_env = False
    client = zeep.Client(f"{shop}/?wsdl", transport=transport)
    service = client.create_service("{shop}Application", f"{gateway}/soap")

    statuses = []
    transport.session.hooks["response"].append(lambda response, **_: statuses.append(response.status_code))

    def place(customer, *items):
        """Returns the status, and the order as the shop has got it, or the code and the text of the fault."""
        try:
            result = json.loads(service.place_order(customer, list(items)))
        except zeep.exceptions.Fault as fault:
            result = (fault.code, fault.message)
        return statuses.pop(), result

    # The recipe names no lists, so only several items are one.
    same(place("ann"), (200, {"customer": "ann"}))
    same(place("ann", "7"), (200, {"customer": "ann", "item": "7"}))
    same(place("ann", "7", "tea", "7"), (200, {"customer": "ann", "item": ["7", "tea", "7"]}))
    same(place("broken"), (500, (of_server, "broken")))

    for text in AWKWARD_TEXTS:
        same(place(f"ann {text}"), (200, {"customer": f"ann {text}"}))
        same(place(f"unknown {text}"), (500, (of_caller, f"unknown {text}")))


def main():
    checks = {check.__name__: check for check in (rest_to_soap, soap_to_rest)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("shoal", type=Path)
    parser.add_argument("check", choices=checks)
    options = parser.parse_args()

    for version, encoding in itertools.product(["1.1", "1.2"], ["utf-8", "ISO-8859-1", "windows-1252"]):
        with Trial(f"{options.check}-{version}-{encoding}", options) as trial:
            checks[options.check](trial, version, encoding)


if __name__ == "__main__":
    main()
