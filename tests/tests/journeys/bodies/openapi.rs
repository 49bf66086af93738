//! Only the operations of an OpenAPI document pass, with what it says of their parameters and
//! bodies.

use shoal_tests::{
    Gateway, in_front_of, peers,
    setups::bodies::{JSON, SAYS_JSON, admin, last_body, mirror, send, serving},
};

const DOCUMENT: &str = r##"
openapi: 3.0.3
info: { title: Pet shop, version: "1" }
servers: [{ url: "https://{host}/v1", variables: { host: { default: pets.example } } }]
security: [{ key: [] }]
paths:
  /pets:
    get:
      operationId: pets/list
      security: []
      parameters:
        - { name: limit, in: query, schema: { type: integer, maximum: 100, exclusiveMaximum: true } }
        - { name: ids, in: query, explode: false, schema: { type: array, items: { type: integer } } }
        - { name: tag, in: query, schema: { type: array, maxItems: 2, items: { type: string } } }
        - { name: born, in: query, style: deepObject, schema: { type: object, properties: { after: { type: string, format: date } } } }
        - { name: near, in: query, content: { application/json: { schema: { required: [lat] } } } }
        - { name: X-Count, in: header, schema: { type: boolean } }
        - { name: page, in: cookie, schema: { type: number } }
    post:
      operationId: addPet
      security: [{ token: [write] }]
      requestBody:
        required: true
        content:
          application/json: { schema: { $ref: "pet.yaml#/Pet" } }
          image/*: {}
  /pets/{id}:
    parameters: [{ name: id, in: path, required: true, schema: { type: integer, format: int32 } }]
    delete:
      parameters:
        - { name: why, in: query, required: true, schema: { type: string, minLength: 2, pattern: "^(?!x)" } }
components:
  securitySchemes:
    key: { type: apiKey, in: header, name: X-Key }
    token: { type: http, scheme: bearer }
"##;

const PET: &str = r##"
Pet:
  oneOf: [{ $ref: "#/Cat" }, { $ref: "#/Dog" }]
  discriminator: { propertyName: kind, mapping: { dog: "#/Dog" } }
Base:
  type: object
  required: [id, kind]
  properties:
    id: { type: integer, readOnly: true }
    size: { type: string, enum: [s, m], nullable: true }
    friend: { anyOf: [{ $ref: "#/Pet" }, { type: "null" }] }
Cat: { allOf: [{ $ref: "#/Base" }, { properties: { lives: { type: integer, maximum: 9 } } }] }
Dog: { $ref: "#/Base" }
"##;

const FILES: &[(&str, &str)] = &[("api.yaml", DOCUMENT), ("pet.yaml", PET)];

/// The first place of a refusal, or else the status.
async fn outcome(gateway: &Gateway, line: &str, fields: &[&str], body: &str) -> String {
    let answer = send(gateway.main(), line, fields, body).await;
    if answer.status != 400 {
        return answer.status.to_string();
    }

    let error = &answer.json()["errors"][0];
    format!(
        "{} {}",
        error["in"].as_str().unwrap_or_default(),
        error["pointer"].as_str().unwrap_or_default()
    )
}

#[tokio::test]
async fn a_request_passes_only_as_its_operation_describes_it() {
    let (gateway, _origin, _) = serving("openapi = 'DIR/api.yaml'", FILES).await;
    for (line, fields, expected) in [
        (
            "GET /v1/pets?limit=99&ids=1,2%2C3&tag=1&tag=b&born[after]=2026-01-31&near=%7B%22lat%22:1%7D&other=x",
            &["x-count: true", "cookie: page=1.5"][..],
            "200",
        ),
        ("HEAD /v1/pets", &[], "200"),
        (
            "OPTIONS /v1/pets",
            &[
                "origin: https://a.example",
                "access-control-request-method: POST",
            ],
            "200",
        ),
        ("GET /v1/pets?limit=100", &[], "query /limit"),
        ("GET /v1/pets?l%69mit=1.0", &[], "query /limit"),
        ("GET /v1/pets?limit=1&limit=2", &[], "query /limit"),
        ("GET /v1/pets?ids=1,b", &[], "query /ids/1"),
        ("GET /v1/pets?tag=a&tag=b&tag=c", &[], "query /tag"),
        (
            "GET /v1/pets?born%5Bafter%5D=soon",
            &[],
            "query /born/after",
        ),
        ("GET /v1/pets?near=%7B%7D", &[], "query /near/lat"),
        ("GET /v1/pets", &["X-COUNT: yes"], "header /x-count"),
        ("GET /v1/pets", &["cookie: a=b; page=c"], "cookie /page"),
        ("DELETE /v1/pets/7?why=ab", &[], "200"),
        ("DELETE /v1/pets/7?why=xy", &[], "query /why"),
        ("DELETE /v1/pets/7?why=a", &[], "query /why"),
        ("DELETE /v1/pets/7", &[], "query /why"),
        ("DELETE /v1/pets/2147483648?why=ab", &[], "path /id"),
        ("GET /pets", &[], "404"),
        ("GET /v1/pets/", &[], "404"),
        ("OPTIONS /v1/pets", &[], "405"),
    ] {
        assert_eq!(
            outcome(&gateway, line, fields, "").await,
            expected,
            "{line} {fields:?}"
        );
    }

    for (content_type, body, expected) in [
        (
            JSON,
            r#"{"kind":"Cat","lives":9,"size":null,"friend":{"kind":"dog","lives":10}}"#,
            "200",
        ),
        (
            JSON,
            r#"{"kind":"dog","friend":{"kind":"Cat","lives":10}}"#,
            "body /friend/lives",
        ),
        (JSON, r#"{"size":"s"}"#, "body "),
        (JSON, r#"{"kind":"fish","lives":10}"#, "body /kind"),
        (JSON, "", "body "),
        ("content-type: image/png", "anything", "200"),
        ("content-type: text/plain", "{}", "415"),
    ] {
        assert_eq!(
            outcome(&gateway, "POST /v1/pets", &[content_type], body).await,
            expected,
            "{body}"
        );
    }

    let other_method = send(gateway.main(), "PUT /v1/pets", &[], "").await;
    assert_eq!(other_method.fields.get("allow"), Some("GET, HEAD, POST"));
    other_method.refuses(405, "E4052");
}

#[tokio::test]
async fn an_operation_has_its_name_and_its_own_settings_beside_the_limit_of_its_route() {
    let keys = "openapi = 'DIR/api.yaml'\nlimit = '3/h per route'\n\
                [route.operations]\n'pets/list' = { limit = '1/h per client_ip', auth = 'none' }\n\
                'DELETE /pets/{id}'.auth = 'none'\n\
                [auth.keys]\ntype = 'api_key'";
    let (gateway, _origin, _) = serving(keys, FILES).await;
    let mut statuses = Vec::new();
    for line in [
        "GET /v1/pets",
        "GET /v1/pets",
        "DELETE /v1/pets/1?why=ab",
        "DELETE /v1/pets/1?why=ab",
        "DELETE /v1/pets/1?why=ab",
    ] {
        statuses.push(outcome(&gateway, line, &[], "").await);
    }

    assert_eq!(statuses, ["200", "429", "200", "200", "429"]);
    assert!(matches!(
        &*outcome(&gateway, "POST /v1/pets", &[], "").await,
        "401" | "429"
    ));

    for page in ["GET /v1/traffic", "GET /v1/requests", "GET /metrics"] {
        let text = admin(&gateway, page, "").await.text();
        assert!(
            text.contains("all:pets-list") && text.contains("all:delete-pets-id"),
            "{page}: {text}"
        );
    }
}

#[tokio::test]
async fn the_document_of_a_service_describes_what_it_gets_and_a_reload_reads_it_again() {
    let origin = mirror().await;
    let folder = tempfile::tempdir().expect("a folder");
    FILES
        .iter()
        .for_each(|(name, text)| std::fs::write(folder.path().join(name), text).expect("a file"));

    let keys = "request = { path = '/v1/pets', json.rename.type = 'kind' }\n[[route]]\n\
                match = '/health'\nservice = 'up'\nopenapi = 'none'";
    let with = |mode: &str| {
        let document = format!(
            "[service.up]\nopenapi = {{ file = {:?}, mode = '{mode}' }}",
            folder.path().join("api.yaml")
        );
        in_front_of(&origin.url(), keys).replace("[service.up]", &document)
    };

    let gateway = Gateway::start(&with("enforce")).await;
    let cat = r#"{"type":"Cat","lives":10}"#;
    assert_eq!(
        outcome(&gateway, "POST /animals", &[JSON], cat).await,
        "body /lives"
    );
    assert_eq!(
        (
            outcome(&gateway, "PUT /animals", &[], "").await,
            outcome(&gateway, "PUT /health", &[], "").await
        ),
        ("405".into(), "200".into())
    );

    gateway.reload(&with("shadow")).await.expect("it is served");
    assert_eq!(
        (
            outcome(&gateway, "PUT /animals", &[], "").await,
            outcome(&gateway, "POST /animals", &[JSON], cat).await
        ),
        ("200".into(), "200".into())
    );

    std::fs::write(
        folder.path().join("pet.yaml"),
        PET.replace("maximum: 9", "maximum: 10"),
    )
    .expect("a file");

    gateway
        .reload(&with("enforce"))
        .await
        .expect("it is served");
    assert_eq!(
        (
            outcome(&gateway, "POST /animals", &[JSON], cat).await,
            last_body(&origin)
        ),
        ("200".into(), r#"{"kind":"Cat","lives":10}"#.into())
    );
}

#[tokio::test]
async fn a_document_becomes_a_configuration_that_is_closed_where_the_document_is() {
    let folder = tempfile::tempdir().expect("a folder");
    FILES
        .iter()
        .for_each(|(name, text)| std::fs::write(folder.path().join(name), text).expect("a file"));

    let [document, file] =
        ["api.yaml", "shoal.toml"].map(|name| folder.path().join(name).display().to_string());
    let converted = peers::shoal(&["convert", &document], &[], "").await;
    let text = peers::printed(&converted);
    for line in [
        "endpoints = [\"https://pets.example\"]",
        "header = \"X-Key\"",
        "# change: set the issuer",
        "scopes = [\"write\"]",
    ] {
        assert!(text.contains(line), "{line}: {text}");
    }

    std::fs::write(&file, &converted.stdout).expect("a file");
    let said = async |arguments: &[&str]| peers::printed(&peers::shoal(arguments, &[], "").await);
    assert!(
        said(&["explain", "--on", &file, "GET", "http://a/v1/pets"])
            .await
            .contains("would forward")
    );
    assert!(
        said(&["explain", "--on", &file, "DELETE", "http://a/v1/pets/1"])
            .await
            .contains("would reject 401")
    );

    let routes = said(&["routes", &file]).await;
    assert!(
        routes.contains("image/*: only the content type is checked")
            && !routes.contains("unchecked"),
        "{routes}"
    );

    let lax = format!("{{ file = {document:?}, thorough = false }}");
    let lax = text.replace(&format!("= {document:?}"), &format!("= {lax}"));
    std::fs::write(&file, lax).expect("a file");
    assert!(said(&["routes", &file]).await.contains(
        "unchecked: cannot use pattern `^(?!x)`: lookaround and backreferences require `thorough"
    ));
}

#[tokio::test]
async fn an_operation_has_policies_of_its_own() {
    let keys = "openapi = 'DIR/api.yaml'\nmax_body = '2B'\nrequest.set.x-a = 'route'\n\
                operations.addPet = { max_body = '1KiB', request.set.x-b = 'own', \
                response.json.remove = 'kind' }\n\
                operations.pets-list.cache.ttl = '1m'\n\
                operations.'DELETE /pets/{id}'.allow = ['10.0.0.0/8']";
    let (gateway, origin, _folder) = serving(keys, FILES).await;
    let added = send(
        gateway.main(),
        "POST /v1/pets",
        &[JSON, SAYS_JSON],
        r#"{"kind":"dog"}"#,
    )
    .await;

    let sent = origin.request().fields;
    assert_eq!(
        (&*added.text(), sent.get("x-a"), sent.get("x-b")),
        ("{}", Some("route"), Some("own"))
    );

    for _ in 0..2 {
        assert_eq!(
            (
                send(gateway.main(), "GET /v1/pets", &[], "").await.status,
                origin.count()
            ),
            (200, 2)
        );
    }

    send(
        gateway.main(),
        "POST /v1/pets",
        &[JSON],
        r#"{"kind":"dog"}"#,
    )
    .await;

    assert_eq!(
        (
            send(gateway.main(), "GET /v1/pets", &[], "").await.status,
            origin.count()
        ),
        (200, 4),
        "a write purges its path"
    );
    assert_eq!(
        send(gateway.main(), "DELETE /v1/pets/1?why=old", &[], "")
            .await
            .status,
        403
    );
}

const FORMS: &str = r##"
openapi: 3.2.0
info: { title: Charges, version: "1" }
paths:
  /charges:
    query:
      requestBody: { content: { application/json: { schema: { properties: { at: { format: time }, mail: { format: email } } } } } }
    post:
      requestBody:
        content:
          application/x-www-form-urlencoded: { schema: { $ref: "#/components/schemas/Charge" }, encoding: { tags: { explode: false } } }
          multipart/form-data: { schema: { $ref: "#/components/schemas/Charge" } }
  /files/{name:path}:
    get:
      parameters: [{ name: name, in: path, required: true, schema: { maxLength: 5 } }, { name: n, in: cookie, schema: { type: integer } }]
components:
  schemas:
    Charge:
      required: [amount]
      additionalProperties: false
      properties:
        amount: { type: integer, maximum: 18446744073709552000, minimum: -9223372036854776000 }
        month: { type: string, enum: [01, 02] }
        code: { type: string, pattern: "^(?!x)(?=.*[0-9])" }
        tags: { type: array, items: { type: integer } }
        items: { type: array, items: { properties: { price: { properties: { cents: { type: integer }, id: { type: string } } } } } }
"##;

#[tokio::test]
async fn forms_and_patterns_that_look_ahead_are_checked_unless_the_route_declines() {
    let files = [("forms.yaml", FORMS)];
    let (thorough, origin, _folder) = serving("openapi = 'DIR/forms.yaml'", &files).await;

    let (lax, _origin, _folder) = serving(
        "openapi = { file = 'DIR/forms.yaml', thorough = false }",
        &files,
    )
    .await;
    let form = ["content-type: application/x-www-form-urlencoded"];
    for (body, expected) in [
        (
            "amount=5&month=01&code=a1&tags=1,2&items[0][price][cents]=7&items%5B0%5D%5Bprice%5D%5Bid%5D=8",
            "200",
        ),
        ("month=01", "body /amount"),
        ("amount=5&amount=6", "body /amount"),
        ("amount=5&month=1", "body /month"),
        ("amount=5&code=x1", "body /code"),
        ("amount=5&tags=1,b", "body /tags/1"),
        (
            "amount=5&items[0][price][cents]=many",
            "body /items/0/price/cents",
        ),
        ("amount=5&admin=1", "body /admin"),
    ] {
        assert_eq!(
            outcome(&thorough, "POST /charges", &form, body).await,
            expected,
            "{body}"
        );
        assert_eq!(
            outcome(&lax, "POST /charges", &form, body).await,
            "200",
            "{body}"
        );
    }

    assert!(
        last_body(&origin).ends_with("%5Bid%5D=8"),
        "the endpoint gets the form as it came"
    );

    let parts = |names: &str, amount: &str| {
        format!("--b\r\ncontent-disposition: form-data; {names}\r\n\r\n{amount}\r\n--b--\r\n")
    };

    for (names, amount, status) in [
        ("name=\"amount\"", "5", 200),
        ("name=amount", "five", 400),
        ("name=amount; name=admin", "5", 400),
    ] {
        let answer = send(
            thorough.main(),
            "POST /charges",
            &["content-type: multipart/form-data; boundary=b"],
            parts(names, amount),
        )
        .await;
        assert_eq!(answer.status, status, "{names} {amount}");
    }

    for (line, cookie, expected) in [
        ("GET /files/a/b", "n=1; n=2", "200"),
        ("GET /files/a", "n=1; n=b", "cookie /n"),
    ] {
        assert_eq!(
            outcome(&lax, line, &[&format!("cookie: {cookie}")], "").await,
            expected
        );
    }
}

#[tokio::test]
async fn a_property_that_says_itself_that_it_is_required_is_so() {
    let api = "{ openapi: 3.0.0, paths: { /a: { post: { requestBody: { content: { application/json: \
               { schema: { properties: { b: { type: string, required: true } } } } } } } } } }";
    let (gateway, _origin, _folder) = serving("openapi = 'DIR/a.yaml'", &[("a.yaml", api)]).await;

    let post = async |body| outcome(&gateway, "POST /a", &[JSON], body).await;
    assert_eq!(post(r#"{"b":"c"}"#).await, "200");
    assert_eq!(post("{}").await, "body /b");
}

#[tokio::test]
async fn formats_are_as_strict_as_the_route_says() {
    for (formats, expected) in [
        ("'lenient'", ["200", "body /mail"]),
        ("'strict'", ["body /at", "body /mail"]),
        ("'none'", ["200", "200"]),
        (
            "{ default = 'strict', email = 'none' }",
            ["body /at", "200"],
        ),
    ] {
        let keys = format!("openapi = {{ file = 'DIR/forms.yaml', formats = {formats} }}");
        let (gateway, _origin, _folder) = serving(&keys, &[("forms.yaml", FORMS)]).await;
        for (body, expected) in [r#"{"at":"10:30:00"}"#, r#"{"mail":"none"}"#]
            .into_iter()
            .zip(expected)
        {
            assert_eq!(
                outcome(&gateway, "QUERY /charges", &[JSON], body).await,
                expected,
                "{formats} {body}"
            );
        }
    }
}

#[tokio::test]
async fn the_base_path_of_a_service_is_a_part_of_that_of_its_document() {
    let (_gateway, origin, folder) = serving("", FILES).await;
    let service = format!(
        "endpoints = ['{}']\nbase_path = '/v1'\nopenapi = {:?}",
        origin.url(),
        folder.path().join("api.yaml")
    );

    let gateway = Gateway::start(&format!(
        "[service.pets]\n{service}\n[[route]]\nmatch = '/**'\nservice = 'pets'"
    ))
    .await;
    assert_eq!(
        outcome(&gateway, "GET /pets?limit=100", &[], "").await,
        "query /limit"
    );
    assert_eq!(
        (
            outcome(&gateway, "GET /pets", &[], "").await,
            origin.request().target
        ),
        ("200".into(), "/v1/pets".into())
    );
}
