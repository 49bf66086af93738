//! Templates write a new body, in which no value can leave its place.

use serde_json::json;
use shoal_tests::setups::bodies::{JSON, SAYS_JSON, last_body, send, serving};

const FORM: &str = "content-type: application/x-www-form-urlencoded";

#[tokio::test]
async fn values_are_escaped_for_the_type_that_is_written() {
    let body = r#"{"text":"a\"b <&>\n]]> x=y","list":[1,{"z":null,"a":2.5}],"big":123456789012345678901234567890123456789012}"#;
    for (content_type, template, expected) in [
        (
            "application/json",
            r#"{% macro m(v) %}"<{{ v }}>"{% endmacro %}[{{ body.text }}, "\"{{ body.text }}", {{ body.list | tojson }}, {{ body.big }}, {{ m(body.list) }}]"#,
            r#"["a\"b <&>\n]]> x=y", "\"a\"b <&>\n]]> x=y", [1,{"z":null,"a":2.5}], 123456789012345678901234567890123456789012, "<[1,{\"z\":null,\"a\":2.5}]>"]"#,
        ),
        (
            "text/xml",
            "<a b='{{ body.text | e }}'><![CDATA[{{ body.text[4:7] }}]]>{{ query.q }}{{ \
             body.list[1].z }}</a>",
            "<a b='a&quot;b &lt;&amp;&gt;&#10;]]&gt; \
             x=y'><![CDATA[]]>&lt;&amp;&gt;<![CDATA[]]>ä&apos;</a>",
        ),
        (
            "application/x-www-form-urlencoded",
            "t={{ body.text | urlencode }}\r\n  &h={{ headers['x-h'] }}\r\n",
            "t=a%22b%20%3C%26%3E%0A%5D%5D%3E%20x%3Dy&h=1%262",
        ),
    ] {
        let keys =
            format!("request.body = {{ template = 'DIR/t', content_type = '{content_type}' }}");
        let (gateway, origin, _) = serving(&keys, &[("t", template)]).await;
        send(
            gateway.main(),
            "POST /?q=%C3%A4%27",
            &[JSON, "x-h: 1&2"],
            body,
        )
        .await;

        assert_eq!(
            (
                last_body(&origin).as_str(),
                origin.request().fields.get("content-type")
            ),
            (expected, Some(content_type))
        );
    }
}

#[tokio::test]
async fn a_form_becomes_json_and_a_response_is_written_by_its_status() {
    let response = r#"{% if status >= 400 %}{"error": {{ body.why }}}{% else %}{"got": {{ body }}}{% endif %}"#;
    let keys = "request.body.template = 'DIR/in'\nresponse.body.template = 'DIR/out'";
    let (gateway, _origin, _) =
        serving(keys, &[("in", "\u{feff}{{ body }}\r\n"), ("out", response)]).await;
    let answer = send(
        gateway.main(),
        "POST /",
        &[FORM, SAYS_JSON],
        "a=1+%2B&b=x&b=y&c[]=z&d",
    )
    .await;

    assert_eq!(
        answer.json(),
        json!({ "got": { "a": "1 +", "b": ["x", "y"], "c": ["z"], "d": "" } })
    );
    assert_eq!(
        send(
            gateway.main(),
            "POST /",
            &[FORM, SAYS_JSON, "status: 404"],
            "why=gone"
        )
        .await
        .json(),
        json!({ "error": "gone" })
    );

    let unfit = send(
        gateway.main(),
        "POST /",
        &[FORM, SAYS_JSON, "status: 404"],
        "other=1",
    )
    .await;
    assert_eq!((unfit.status, unfit.text().as_str()), (404, ""));
}

#[tokio::test]
async fn a_body_that_does_not_fit_its_template_or_takes_too_much_work_is_refused() {
    let template =
        "[{% for a in body.list %}{% for b in body.list %}{% endfor %}{{ a.n + 1 }}{% endfor %}]";
    let (gateway, origin, _) = serving("request.body.template = 'DIR/t'", &[("t", template)]).await;
    let post = async |body: &str| send(gateway.main(), "POST /", &[JSON], body).await;
    let mistyped = post(r#"{"list":[{"n":"hunter2"}]}"#).await;
    assert!(!mistyped.text().contains("hunter2"));

    mistyped.refuses(400, "E4004");
    let list = |count| format!(r#"{{"list":[{}]}}"#, vec![r#"{"n":0}"#; count].join(","));
    let long = post(&list(2000)).await;
    assert!(long.text().contains("execution limit"), "{}", long.text());

    post(r#"{"list":[{"n":-2},{"n":-2}]}"#)
        .await
        .refuses(500, "E5001");
    send(
        gateway.main(),
        "POST /",
        &["content-type: text/xml"],
        "<a/>",
    )
    .await
    .refuses(415, "E4151");

    assert_eq!(origin.count(), 0);
    assert_eq!(
        post(&list(150)).await.text(),
        format!("[{}]", "1".repeat(150)),
        "more work than a worker does"
    );
}

#[tokio::test]
async fn a_missing_value_can_be_asked_about_and_cannot_be_written() {
    let template = "[{{ body.a.b | default(1) }}{{ 2 if body.a.b == 'c' }}{% for a in body.list \
                    | default([]) %}3{% endfor %}, {{ body.n | float }}, {{ body.x.y }}]";
    let (gateway, _origin, _) =
        serving("request.body.template = 'DIR/t'", &[("t", template)]).await;
    let post = async |body: &str| send(gateway.main(), "POST /", &[JSON], body).await;
    assert_eq!(
        post(r#"{"n":1e-7,"x":{"y":null}}"#).await.text(),
        "[1, 0.0000001, null]"
    );

    post(r#"{"x":{"y":null}}"#).await.refuses(400, "E4004");
    let missing = post(r#"{"n":1}"#).await;
    assert!(
        missing.text().contains("body.x.y` is missing"),
        "{}",
        missing.text()
    );

    missing.refuses(400, "E4004");
}

#[tokio::test]
async fn a_namespace_collects_values_and_nests_none_without_end() {
    for (rounds, value, result, expected) in [
        (1_000, "ns.a + [{'i': i}]", "ns.a[-1]", Some(r#"{"i":999}"#)),
        (30_000, "ns.a[:]", "ns.a", Some("[1]")),
        (1, "i, 2", "ns.a == (0, 2)", Some("true")),
        (
            1,
            "[body] | groupby('n') | first",
            "ns.a.grouper",
            Some("7"),
        ),
        (2, "ns", "ns == ns.a", Some("false")),
        (60, "ns.a + [ns.a]", "1", None),
        (50_000, "[ns.a]", "1", None),
        (60, "[ns.a, ns.a]", "ns.a | string", None),
    ] {
        let template = format!(
            "{{% set ns = namespace(a=[1]) %}}{{% for i in range({rounds}) %}}\
             {{%- set ns.a = {value} -%}}{{% endfor %}}{{{{ {result} }}}}"
        );
        let keys = "request.body.template = 'DIR/t'";
        let (gateway, origin, _) = serving(keys, &[("t", &template)]).await;

        let answer = send(gateway.main(), "POST /", &[JSON], r#"{"n":7}"#).await;
        match expected {
            Some(body) => assert_eq!(
                (answer.status, &*last_body(&origin)),
                (200, body),
                "{value}"
            ),
            None => answer.refuses(400, "E4004"),
        }
    }
}
