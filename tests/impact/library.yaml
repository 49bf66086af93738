# Parameters in all places, a form, and a schema that refers to itself. `orders.yaml` says what the kinds of changes are.
openapi: 3.0.3
info: { title: library, version: "1" }
paths:
  /books/{shelf}:
    get:
      operationId: findBooks
      parameters:
        - { name: shelf, in: path, required: true, schema: { type: string, pattern: "^[a-c0-9]{1,2}$" } }
        - { name: X-Branch, in: header, schema: { type: string, enum: [north, south] } }
        - { name: years, in: query, schema: { type: array, minItems: 1, maxItems: 3, items: { type: integer } } }
        - { name: theme, in: cookie, schema: { type: string, enum: [dark, light] } }
      responses: &fine { "200": { description: fine } }
  /loans:
    post:
      operationId: lend
      requestBody:
        required: true
        content:
          application/x-www-form-urlencoded:
            schema:
              type: object
              additionalProperties: false
              required: [book]
              properties:
                book: { type: integer }
                days: { type: integer, minimum: 1, maximum: 30 }
      responses: *fine
  /topics:
    post:
      operationId: addTopic
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/Topic" } } } }
      responses: *fine
components:
  schemas:
    Topic:
      type: object
      additionalProperties: false
      properties:
        name: { type: string }
        below: { type: array, maxItems: 2, items: { $ref: "#/components/schemas/Topic" } }
x-changes:
  - { is: foretold, edits: { "paths /books/{shelf} get parameters 0 schema": { type: integer } } }
  - { is: foretold, edits: { "paths /books/{shelf} get parameters 1 required": true } }
  - { is: foretold, edits: { "paths /books/{shelf} get parameters 2 schema maxItems": 1 } }
  - { is: open, edits: { "paths /books/{shelf} get parameters 3 schema enum": [dark] } }
  - { is: foretold, edits: { paths /loans post requestBody content application/x-www-form-urlencoded schema required: [book, days] } }
  - { is: open, edits: { paths /loans post requestBody content application/x-www-form-urlencoded schema properties days maximum: 7 } }
  - { is: foretold, edits: { paths /loans post requestBody content: { application/json: {} } } }
  - { is: foretold, edits: { components schemas Topic required: [name] } }
  - { is: harmless, edits: { "paths /books/{shelf} get parameters 1 schema enum": [north, south, east] } }
  - { is: harmless, edits: { paths /topics post requestBody required: false, components schemas Topic additionalProperties: true } }
