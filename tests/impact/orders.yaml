# OpenAPI 3.0 as people write it. A change is `foretold` if shoal has to know every request that it refuses, `harmless` if shoal has
# to know that it refuses none, and `open` if that depends on values.
openapi: 3.0.3
info: { title: orders, version: "1" }
paths:
  /orders:
    get:
      operationId: listOrders
      parameters:
        - { name: shop, in: query, schema: { type: string, minLength: 1 } }
        - { name: limit, in: query, schema: { type: integer, minimum: 1, maximum: 100 } }
      responses: &fine { "200": { description: fine } }
    post:
      operationId: createOrder
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/Order" } } } }
      responses: *fine
  /orders/{id}:
    delete:
      operationId: cancelOrder
      parameters: [{ name: id, in: path, required: true, schema: { type: integer, minimum: 1 } }]
      responses: *fine
components:
  schemas:
    Order:
      allOf:
        - $ref: "#/components/schemas/Record"
        - type: object
          required: [items]
          properties:
            items: { type: array, minItems: 1, maxItems: 3, items: { $ref: "#/components/schemas/Item" } }
            note: { type: string, nullable: true, maxLength: 20 }
            state: { type: string, enum: [new, paid, sent] }
    Record:
      type: object
      required: [id]
      properties:
        id: { type: integer, readOnly: true }
    Item:
      type: object
      required: [sku]
      properties:
        sku: { type: string }
        qty: { type: integer }
x-changes:
  - { is: foretold, edits: { paths /orders get parameters 0 required: true } }
  - { is: foretold, edits: { paths /orders get parameters 1 schema maximum: 10 } }
  - { is: foretold, edits: { components schemas Order allOf 1 required: [items, state] } }
  - { is: foretold, edits: { components schemas Item required: [sku, qty] } }
  - { is: foretold, edits: { components schemas Item properties qty type: string } }
  - { is: foretold, edits: { components schemas Order allOf 1 properties note nullable: false } }
  - { is: foretold, edits: { "paths /orders/{id}": null } }
  - { is: open, edits: { components schemas Item properties sku minLength: 3 } }
  - { is: harmless, edits: { components schemas Order allOf 1 properties state enum: [new, paid, sent, lost] } }
  - { is: harmless, edits: { components schemas Item properties gift_wrapping: { type: boolean }, components schemas Item description: One line } }
