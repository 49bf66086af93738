# OpenAPI 3.1 as FastAPI writes it, with alternatives. `orders.yaml` says what the kinds of changes are.
openapi: 3.1.0
info: { title: payments, version: "1" }
paths:
  /payments:
    post:
      operationId: pay
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/Payment" } } } }
      responses: &fine { "200": { description: fine } }
  /refunds:
    put:
      operationId: refund
      requestBody: { content: { application/json: { schema: { $ref: "#/components/schemas/Refund" } } } }
      responses: *fine
components:
  schemas:
    Payment:
      type: object
      required: [amount, by]
      properties:
        amount: { type: number, minimum: 0, maximum: 1000 }
        by: { oneOf: [{ $ref: "#/components/schemas/Card" }, { $ref: "#/components/schemas/Account" }] }
        reference: { anyOf: [{ type: string, maxLength: 8 }, { type: "null" }] }
        labels: { type: object, maxProperties: 3, additionalProperties: { type: [string, integer] } }
    Card:
      type: object
      additionalProperties: false
      required: [number]
      properties:
        number: { type: string, pattern: "^[0-9]{4}$" }
        holder: { type: string }
    Account:
      type: object
      additionalProperties: false
      required: [iban]
      properties:
        iban: { type: string }
    Refund:
      type: object
      properties:
        reason: { type: string }
        parts: { type: array, maxItems: 2, items: { anyOf: [{ type: integer }, { type: boolean }] } }
x-changes:
  - { is: foretold, edits: { components schemas Card required: [number, holder] } }
  - { is: foretold, edits: { components schemas Payment properties by oneOf 1: null } }
  - { is: foretold, edits: { components schemas Payment properties amount type: integer } }
  - { is: foretold, edits: { components schemas Payment properties labels additionalProperties: { type: string } } }
  - { is: foretold, edits: { components schemas Payment required: [amount, by, currency] } }
  - { is: foretold, edits: { components schemas Refund additionalProperties: false } }
  - { is: foretold, edits: { components schemas Refund properties parts items: { type: integer } } }
  - { is: open, edits: { components schemas Card properties number pattern: "^[1-9][0-9]{3}$" } }
  - { is: harmless, edits: { components schemas Payment properties amount maximum: 5000 } }
  - { is: harmless, edits: { components schemas Card properties holder: { anyOf: [{ type: string }, { type: "null" }] } } }
