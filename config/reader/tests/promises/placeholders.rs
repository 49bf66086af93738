//! Tests the errors about text that looks like a placeholder but would be sent literally.

use super::{BASE, Files};

/// The errors of the base configuration with further lines of its route.
fn errors(lines: &str) -> Vec<String> {
    let loaded = Files::new(&[("shoal.toml", &format!("{BASE}{lines}\n"))]).load("shoal.toml");

    loaded
        .problems
        .iter()
        .filter(|problem| problem.code == "E1211")
        .map(|problem| problem.render())
        .collect()
}

#[test]
fn what_looks_like_a_placeholder_is_refused_wherever_placeholders_work() {
    for (lines, said) in [
        (
            r#"request.set = { x-user = "{claims.sub}" }"#,
            "did you mean `{claim.sub}`?",
        ),
        (
            r#"request.add = { x-real-ip = "$remote_addr" }"#,
            "did you mean `{client_ip}`?",
        ),
        (
            r#"response.set = { x-id = "%REQ(x-request-id)%" }"#,
            "`%REQ(x-request-id)%` will not be substituted",
        ),
        (
            r#"request.query.set = { user = "{{ client }}" }"#,
            "did you mean `{client}`?",
        ),
        (
            r#"request.set.x-a = "a $top""#,
            r#"`{ expr = '"a $top"' }`"#,
        ),
        (r#"request.path = "/v2/$1""#, "`$1` is not a placeholder"),
        (
            "[[route]]\nmatch = \"/old\"\n\
             redirect = { to = \"https://shop.example/$request_uri\" }",
            "`$request_uri` is not a placeholder",
        ),
        (
            "[service.other]\nendpoints = [\"http://127.0.0.1:1\"]\nhost = \"preserve\"",
            "use \"keep\"",
        ),
    ] {
        let errors = errors(lines);
        assert!(
            matches!(&errors[..], [only] if only.contains(said)),
            "{lines}: {errors:?}"
        );
    }

    assert_eq!(
        errors(r#"request.set = { x-user = "{claim.sub} {client}", nel = '{"max_age":1}' }"#),
        [""; 0]
    );
}

#[test]
fn the_error_does_not_quote_a_secret() {
    let errors = errors(r#"request.set = { authorization = "Bearer ab$cdefgh" }"#);
    assert!(
        matches!(&errors[..], [only] if !only.contains("cdefgh")),
        "{errors:?}"
    );
}

#[test]
fn a_placeholder_in_text_that_is_sent_as_written_is_refused() {
    let service = "[service.other]\nendpoints = ['http://127.0.0.1:1']\n\
                   credentials = { type = 'oauth2', client_id = 'a', client_secret = { env = 'S', \
                   default = 's' }, token_url = 'https://login.test/token', ";
    for (lines, found) in [
        (
            "[[route]]\nmatch = '/hi/{name}'\nrespond.body = 'hi {name}'",
            "{name}",
        ),
        (
            "[[route]]\nmatch = '/ip'\nrespond.body = '$remote_addr'",
            "$remote_addr",
        ),
        (
            r#"errors.403.body = '{"a":"{status} for {client_ip}"}'"#,
            "{client_ip}",
        ),
        (
            &format!("{service}parameters.assertion = '{{header.authorization}}' }}"),
            "{header.authorization}",
        ),
        (
            &format!("{service}audience = '{{claim.tenant}}' }}"),
            "{claim.tenant}",
        ),
        (
            &format!("{service}scopes = ['a', '{{client}}'] }}"),
            "{client}",
        ),
    ] {
        let errors = errors(lines);
        let said = format!("`{found}` is not substituted");
        assert!(
            matches!(&errors[..], [only] if only.contains(&said)),
            "{lines}: {errors:?}"
        );
    }

    assert_eq!(
        errors("errors.403.body = '{\"a\":{\"b\":1}} p{color:red} `${total}` $5 {code}'"),
        [""; 0]
    );
}
