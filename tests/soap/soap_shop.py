"""A shop that speaks SOAP at `/`, with spyne, and JSON at `/orders`.

    soap_shop.py PORT VERSION

In both, the name of the customer chooses the response.
"""

import json
import sys
from wsgiref.simple_server import make_server

from spyne import (
    Application,
    Array,
    ComplexModel,
    Fault,
    Integer,
    ServiceBase,
    Unicode,
    rpc,
)
from spyne.protocol.soap import Soap11, Soap12
from spyne.server.wsgi import WsgiApplication

COUNTS = {"none": 0, "one": 1, "several": 3}
REFUSALS = {"unknown": "404 Not Found", "broken": "503 Service Unavailable"}


class Order(ComplexModel):
    __namespace__ = "shop"

    id = Integer
    item = Unicode


class Shop(ServiceBase):
    @rpc(Unicode, _returns=Array(Order))
    def find_orders(context, customer):
        kind = customer.split()[0]
        if kind == "unknown":
            raise Fault("Client.Unknown", customer)
        if kind == "broken":
            raise RuntimeError(customer)
        if kind == "null":
            return None
        return [Order(id=number + 1, item=customer) for number in range(COUNTS[kind])]

    @rpc(Unicode, Unicode(max_occurs="unbounded"), _returns=Unicode)
    def place_order(context, customer, item):
        """Only declared, so that a client finds it in the WSDL."""
        raise Fault("Server", "orders are placed at /orders")


def place_order(environment, respond):
    """The ID of an order is its JSON, so that the caller sees what has arrived."""
    assert environment["CONTENT_TYPE"] == "application/json", environment["CONTENT_TYPE"]
    order = json.loads(environment["wsgi.input"].read(int(environment["CONTENT_LENGTH"])))

    refusal = REFUSALS.get(order["customer"].split()[0])
    answer = {"error": order["customer"]} if refusal else {"id": json.dumps(order, ensure_ascii=False)}
    respond(refusal or "201 Created", [("content-type", "application/json")])
    return [json.dumps(answer).encode()]


def main(port, version):
    protocol = {"1.1": Soap11, "1.2": Soap12}[version]

    # The validator refuses an envelope that does not match the schema.
    soap = WsgiApplication(Application([Shop], "shop", in_protocol=protocol(validator="lxml"), out_protocol=protocol()))

    def shop(environment, respond):
        return (place_order if environment["PATH_INFO"] == "/orders" else soap)(environment, respond)

    make_server("127.0.0.1", int(port), shop).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
