//! Tests for the paths and queries that real-world protobuf definitions and callers use, and for
//! which gRPC services are exposed.

use super::*;

const LIBRARY: &str = r#"
syntax = "proto3";
package library;
import "google/api/annotations.proto";
import "google/protobuf/field_mask.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
message Author { string first_name = 1; int32 born = 2; oneof reach { string mail = 3; string phone = 4; } }
message Book {
  string name = 1; int32 page_count = 2; Author author = 3; repeated Author editors = 4; map<string, string> labels = 5;
  google.protobuf.Timestamp at = 6; google.protobuf.Struct extra = 7; google.protobuf.StringValue code = 8; map<int32, bool> shelves = 9;
  oneof place { string room = 10; Author lent_to = 11; }
  map<string, Author> people = 12; string version = 13; string line_1 = 14; string z = 15 [json_name = "zed"];
}
message Update { Book book = 1; google.protobuf.FieldMask update_mask = 2; }
service Books {
  rpc File(Book) returns (Book) { option (google.api.http) = { get: "/v1/{name=files/**}" }; }
  rpc Versions(Book) returns (Book) { option (google.api.http) = { get: "/v1/{name=files/**}/versions" }; }
  rpc Version(Book) returns (Book) { option (google.api.http) = { get: "/v1/{name=files/**}/versions/{version}:read" }; }
  rpc Day(Book) returns (Book) { option (google.api.http) = { get: "/v1/days/{at}/{code}" }; }
  rpc Now(Book) returns (Book) { option (google.api.http) = { get: "/v1/jobs/{name}:now" }; }
  rpc RunNow(Book) returns (Book) { option (google.api.http) = { get: "/v1/jobs/{name}:run:now" }; }
  rpc Get(Book) returns (Book) { option (google.api.http) = { get: "/v1/books" }; }
  rpc Exists(Book) returns (Book) { option (google.api.http) = { custom: { kind: "HEAD" path: "/v1/books" } }; }
  rpc Ping(Book) returns (Book) { option (google.api.http) = { custom: { kind: "HEAD" path: "/v1/ping" } }; }
  rpc Change(Update) returns (Book) {
    option (google.api.http) = { patch: "/v1/books" body: "book" additional_bindings { put: "/v1/books" body: "book" } };
  }
}
"#;

fn library() -> Transcoder {
    load(&settings(), &[("/shop/shop.proto", LIBRARY)]).unwrap_or_else(|error| panic!("{error:?}"))
}

#[test]
fn paths_beyond_the_grammar_of_google_api_http_lead_to_their_methods() {
    let library = library();
    assert!(library.unmapped_paths().is_empty());

    for (request, method, message) in [
        (
            "GET /v1/files/a/b/versions",
            "Versions",
            json!({ "name": "files/a/b" }),
        ),
        (
            "GET /v1/files/versions",
            "Versions",
            json!({ "name": "files" }),
        ),
        (
            "GET /v1/files/versions/a",
            "File",
            json!({ "name": "files/versions/a" }),
        ),
        (
            "GET /v1/files/a/versions/versions/3:read",
            "Version",
            json!({ "name": "files/a/versions", "version": "3" }),
        ),
        (
            "GET /v1/days/1970-01-01T00:00:07Z/abc",
            "Day",
            json!({ "at": "1970-01-01T00:00:07Z", "code": "abc" }),
        ),
        ("GET /v1/jobs/j1:run:now", "RunNow", json!({ "name": "j1" })),
        (
            "GET /v1/jobs/a:b:run:now",
            "RunNow",
            json!({ "name": "a:b" }),
        ),
        (
            "GET /v1/jobs/j1:walk:now",
            "Now",
            json!({ "name": "j1:walk" }),
        ),
    ] {
        assert_eq!(
            call(&library, request, ""),
            Ok((method.to_string(), vec![message])),
            "{request}"
        );
    }
}

#[test]
fn a_binding_for_head_is_called_also_beside_one_for_get() {
    let library = library();
    for (request, method) in [
        ("HEAD /v1/books", "Exists"),
        ("GET /v1/books", "Get"),
        ("HEAD /v1/ping", "Ping"),
        ("HEAD /v1/files", "File"),
    ] {
        assert_eq!(
            call(&library, request, "")
                .map(|(method, _)| method)
                .as_deref(),
            Ok(method),
            "{request}"
        );
    }

    assert_eq!(
        call(&library, "GET /v1/ping", ""),
        Err(CallRefusal::Method(vec![Method::HEAD]))
    );
}

#[test]
fn a_query_has_entries_of_maps_and_one_member_of_each_oneof() {
    let library = library();
    for (query, expected) in [
        (
            "labels[team]=shop&labels%5Ba.b%5D=c",
            Ok(json!({ "labels": { "team": "shop", "a.b": "c" } })),
        ),
        ("shelves[3]=true", Ok(json!({ "shelves": { "3": true } }))),
        (
            "shelves[top]=true",
            Err("invalid query parameter `shelves[top]`: expected a 32-bit integer, got `top`"),
        ),
        (
            "labels=shop",
            Err(
                "invalid query parameter `labels`: a map key is required, for example \
                 `labels[key]`",
            ),
        ),
        (
            "name[a]=b",
            Err("invalid query parameter `name[a]`: field `name` is not a map"),
        ),
        (
            "people[a]=b",
            Err(
                "invalid query parameter `people[a]`: a map with message values can only be sent \
                 in the request body",
            ),
        ),
        ("room=a&room=b", Ok(json!({ "room": "b" }))),
        (
            "lentTo.mail=a&lent_to.born=1&author.phone=b",
            Ok(json!({ "lentTo": { "mail": "a", "born": 1 }, "author": { "phone": "b" } })),
        ),
        (
            "room=a&lent_to.born=1",
            Err(
                "invalid query parameter `lent_to.born`: only one field of oneof `place` may be \
                 set, and `room` is already set",
            ),
        ),
        (
            "author.mail=a&author.phone=b",
            Err(
                "invalid query parameter `author.phone`: only one field of oneof `reach` may be \
                 set, and `mail` is already set",
            ),
        ),
    ] {
        let expected = expected
            .map(|message| ("Get".to_string(), vec![message]))
            .map_err(|why| CallRefusal::Content(why.to_string()));
        assert_eq!(
            call(&library, &format!("GET /v1/books?{query}"), ""),
            expected,
            "{query}"
        );
    }
}

/// Returns the paths in the update mask (`FieldMask`) that the gRPC service receives for this
/// request.
fn mask(
    library: &Transcoder,
    method: &Method,
    query: &str,
    body: &str,
) -> Result<String, CallRefusal> {
    let framed = library
        .find(method, &PathAndQuery::from_static("/v1/books"))?
        .encode(body.as_bytes(), query, None)?;
    let mask = wire::parts(&framed[5..], 2)
        .expect("the message is whole")
        .concat();

    Ok(String::from_utf8(
        wire::parts(&mask, 1)
            .expect("the mask is whole")
            .join(&b' '),
    )
    .expect("paths are text"))
}

#[test]
fn a_patch_gets_the_mask_that_its_caller_names_or_else_one_of_its_body() {
    let library = library();
    for (query, body, expected) in [
        (
            "update_mask=page_count,author.first_name",
            r#"{"name":"a"}"#,
            "page_count author.first_name",
        ),
        (
            "updateMask=pageCount,lent_to.firstName",
            "{}",
            "page_count lent_to.first_name",
        ),
        (
            "updateMask=line1,zed,labels.myKey,extra.a.myKey,otherName",
            "{}",
            "line_1 z labels.myKey extra.a.myKey other_name",
        ),
        ("update_mask=*", r#"{"name":"a"}"#, "*"),
        ("update_mask.paths=code", r#"{"name":"a"}"#, "code"),
        ("update_mask=", r#"{"name":"a"}"#, "name"),
        (
            "",
            r#"{"pageCount":0,"author":{"firstName":"","born":1}}"#,
            "author.born author.first_name page_count",
        ),
        (
            "",
            r#"{"author":null,"lentTo":{},"code":"a","at":"2026-01-01T00:00:00Z"}"#,
            "at author code lent_to",
        ),
        (
            "",
            r#"{"labels":{"a":"b"},"editors":[{"born":1}]}"#,
            "editors labels",
        ),
        (
            "",
            r#"{"extra":{"a":{"b":1,"c":[{"d":2}]}}}"#,
            "extra.a.b extra.a.c",
        ),
        ("", "{}", ""),
        ("", "", ""),
    ] {
        assert_eq!(
            mask(&library, &Method::PATCH, query, body).as_deref(),
            Ok(expected),
            "{query} {body}"
        );
    }

    assert_eq!(
        mask(&library, &Method::PUT, "", r#"{"name":"a"}"#).as_deref(),
        Ok("")
    );

    // Each path repeats the long name.
    let members: Vec<_> = (0..100).map(|number| format!("\"{number}\":1")).collect();
    let body = format!(
        "{{\"extra\":{{\"{}\":{{{}}}}}}}",
        "x".repeat(1000),
        members.join(",")
    );
    assert_eq!(
        mask(&library, &Method::PATCH, "", &body),
        Err(CallRefusal::TooLarge)
    );
}

#[test]
fn a_path_that_cannot_be_mapped_costs_only_itself() {
    for (rule, why) in [
        (
            "get: \"/v1/{ix}\"",
            "invalid path `/v1/{ix}`: A has no field `ix`",
        ),
        (
            "get: \"/v1/{a}\"",
            "invalid path `/v1/{a}`: field `a` must be a string, a number or another scalar value",
        ),
        (
            "get: \"v1\"",
            "invalid path `v1`: the path must start with a slash",
        ),
        (
            "post: \"/v1\" body: \"b\"",
            "invalid `body` for path `/v1`: A has no field `b`",
        ),
        (
            "body: \"*\"",
            "the `google.api.http` option is missing a path",
        ),
    ] {
        let text = format!(
            "syntax=\"proto3\";\nimport \"google/api/annotations.proto\";\n\
             message A {{ string id = 1; A a = 2; }}\n\
             service S {{\n  rpc M(A) returns (A) {{ option (google.api.http) = {{ {rule} \
             additional_bindings {{ get: \"/v2\" }} }}; }}\n}}\n"
        );

        let service = load(&settings(), &[("/shop/shop.proto", &text)])
            .unwrap_or_else(|error| panic!("{error:?}"));
        let [
            DefinitionError {
                place: Some(place),
                message,
            },
        ] = service.unmapped_paths()
        else {
            panic!("{rule}")
        };

        assert_eq!(
            ((place.line, place.column), message),
            (
                (5, 3),
                &format!("skipped an HTTP binding of method `S.M`: {why}")
            )
        );
        assert!(
            call(&service, "GET /v2", "").is_ok() && call(&service, "POST /S/M", "").is_ok(),
            "{rule}"
        );
    }
}

#[test]
fn services_of_imports_are_published_only_if_they_are_listed() {
    let service = |name: &str| format!("service {name} {{ rpc Get(Id) returns (Id); }}");
    let inner = format!(
        "syntax=\"proto3\"; package p; message Id {{}} {}",
        service("Internal")
    );
    let published = |own: &str, listed: &[&str]| {
        let outer = format!("syntax=\"proto3\"; package p; import \"inner.proto\"; {own}");
        let settings = GrpcTranscoding {
            services: listed.iter().map(ToString::to_string).collect(),
            ..settings()
        };
        match load(
            &settings,
            &[("/shop/shop.proto", &outer), ("/shop/inner.proto", &inner)],
        ) {
            Ok(loaded) => loaded
                .paths()
                .into_iter()
                .map(|path| path.method)
                .collect::<Vec<_>>()
                .join(" "),
            Err(error) => error.message,
        }
    };

    let own = service("Orders") + &service("Stock");
    assert_eq!(published(&own, &[]), "p.Orders.Get p.Stock.Get");
    assert_eq!(
        published(&own, &["p.Stock", "p.Internal"]),
        "p.Internal.Get p.Stock.Get"
    );
    assert_eq!(
        published(&own, &["Stock"]),
        "unknown gRPC service `Stock` in `services`; defined services: `p.Internal`, `p.Orders`, \
         `p.Stock`"
    );
    assert_eq!(
        published("", &[]),
        "services are defined only in imported files (`p.Internal`); add those files to `proto`, \
         or list the services in `services`"
    );
}
