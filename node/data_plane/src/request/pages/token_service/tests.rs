use super::{form::Form, oauth_error::OAuthErrorKind, *};
use http::HeaderMap;

fn parse(media_type: &'static str, body: &[u8]) -> Result<Form, OAuthError> {
    let headers =
        HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(media_type))]);
    Form::parse(&headers, Some(body))
}

const FORM: &str = "application/x-www-form-urlencoded";

#[test]
fn a_form_is_read_as_programs_write_it() {
    for media_type in [FORM, "Application/X-WWW-Form-Urlencoded; charset=UTF-8"] {
        let form = parse(
            media_type,
            b"scope=a+b%20c&client_secret=x%2By&empty=&&lone\r\n",
        )
        .unwrap_or_else(|_| panic!("{media_type}"));
        assert_eq!(
            (form.get("scope"), form.get("client_secret")),
            (Some("a b c"), Some("x+y"))
        );
        assert_eq!(
            (form.get("empty"), form.get("lone"), form.get("other")),
            (None, None, None)
        );
    }
}

#[test]
fn a_form_that_can_be_read_in_two_ways_is_refused() {
    let kind = |media_type, body: &[u8]| {
        parse(media_type, body)
            .map(|_| ())
            .map_err(|error| error.kind)
    };

    let refused = Err(OAuthErrorKind::InvalidRequest);
    assert_eq!(kind(FORM, b"scope=a&scope=b"), refused);
    assert_eq!(kind(FORM, b"scope=a&%73cope="), refused, "in any spelling");
    assert_eq!(kind("application/json", b"{}"), refused);
    assert_eq!(kind(FORM, b"scope=%ff"), refused);
    assert_eq!(
        Form::parse(&HeaderMap::new(), None)
            .map(|_| ())
            .map_err(|error| error.kind),
        refused
    );
}

#[test]
fn a_client_gets_the_scopes_that_it_asks_for_or_all_of_its_own() {
    let own: Vec<Arc<str>> = vec!["read".into(), "write".into()];
    let granted = |asked: Option<&str>| {
        granted_scopes(asked, &own)
            .map(|scopes| scopes.join(" "))
            .map_err(|error| error.kind)
    };

    assert_eq!(granted(None), Ok("read write".into()));
    assert_eq!(granted(Some("write  write")), Ok("write".into()));
    assert_eq!(
        granted(Some("write admin")),
        Err(OAuthErrorKind::InvalidScope)
    );
}

#[test]
fn errors_have_the_characters_that_the_standard_allows() {
    let errors = [
        OAuthError::no_client(),
        OAuthError::wrong_client(&HeaderMap::new()),
        OAuthError::throttled(Duration::from_millis(1_200)),
        OAuthError::method("POST"),
        OAuthError::unavailable("later"),
        granted_scopes(Some("x"), &["a".into()]).expect_err("it is not allowed"),
    ];
    for error in errors {
        let response = error.response();
        let body: Value = serde_json::from_slice(response.body()).expect("JSON");
        let text = body["error_description"].as_str().expect("a text");
        assert!(
            text.bytes()
                .all(|byte| matches!(byte, 0x20 | 0x21 | 0x23..=0x5b | 0x5d..=0x7e)),
            "{text}"
        );
        assert!(response.status().is_client_error() || response.status().is_server_error());
    }

    let throttled = OAuthError::throttled(Duration::from_millis(1_200)).response();
    assert_eq!(
        (
            throttled.status().as_u16(),
            &throttled.headers()["retry-after"]
        ),
        (429, &HeaderValue::from_static("2"))
    );
}
