use super::*;

const BROWSER: &str = "accept-encoding: gzip, deflate, br, zstd";
const GZIP: &str = "accept-encoding: gzip";
const JSON: &str = "content-type: application/json";

/// The head of a response with a body of `length` bytes, as the caller of a GET gets it.
fn answered(request: &str, status: u16, length: impl Into<Option<u64>>, response: &str) -> String {
    let (mut request, mut response) = (fields(request), fields(response));
    let compression = ResponseCompression::for_request(&Method::GET, &mut request);
    let status = StatusCode::from_u16(status).expect("a status");
    if let Some(coding) = compression.choose_coding(status, length.into(), &mut response) {
        describe_coding(coding, &mut response);
    }
    text(&response)
}

fn fields(text: &str) -> HeaderMap {
    let mut fields = HeaderMap::new();
    for line in text.split('\n').filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(": ").expect("a field");
        fields.append(
            HeaderName::try_from(name).expect("a name"),
            HeaderValue::try_from(value).expect("a value"),
        );
    }

    fields
}

fn text(fields: &HeaderMap) -> String {
    let mut lines: Vec<_> = fields
        .iter()
        .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
        .collect();
    lines.sort();
    lines.join("\n")
}

#[test]
fn only_what_gains_from_it_is_compressed() {
    const YES: &str = "content-encoding: gzip, vary";
    const COULD_BE: &str = "vary";
    const NO: &str = "";

    let cases: &[(&str, u16, Option<u64>, &str, &str)] = &[
        // Media types.
        (GZIP, 200, Some(5000), JSON, YES),
        (
            GZIP,
            200,
            Some(5000),
            "content-type: Text/HTML; charset=utf-8",
            YES,
        ),
        (GZIP, 200, Some(5000), "content-type: image/svg+xml", YES),
        (
            GZIP,
            200,
            Some(5000),
            "content-type: application/problem+json",
            YES,
        ),
        (GZIP, 200, Some(5000), "content-type: image/png", NO),
        (
            GZIP,
            200,
            Some(5000),
            "content-type: application/octet-stream",
            NO,
        ),
        (GZIP, 200, Some(5000), "", NO),
        (GZIP, 200, None, "content-type: text/event-stream", NO),
        (GZIP, 200, None, "content-type: application/grpc+json", NO),
        (
            GZIP,
            200,
            None,
            "content-type: application/grpc-web-text",
            NO,
        ),
        // Sizes.
        (GZIP, 200, Some(1024), JSON, YES),
        (GZIP, 200, Some(1023), JSON, COULD_BE),
        (GZIP, 200, None, JSON, YES),
        (GZIP, 200, Some(0), JSON, COULD_BE),
        (
            "accept-encoding: gzip, identity;q=0",
            200,
            Some(10),
            JSON,
            YES,
        ),
        (
            "accept-encoding: gzip, identity;q=0",
            200,
            Some(0),
            JSON,
            COULD_BE,
        ),
        // Statuses.
        (GZIP, 404, Some(5000), JSON, YES),
        (GZIP, 101, None, JSON, NO),
        (GZIP, 204, None, JSON, NO),
        (GZIP, 205, None, JSON, NO),
        (GZIP, 304, None, JSON, COULD_BE),
        // Callers.
        ("", 200, Some(5000), JSON, COULD_BE),
        ("accept-encoding: identity", 200, Some(5000), JSON, COULD_BE),
        (
            "accept-encoding: (nonsense;;q",
            200,
            Some(5000),
            JSON,
            COULD_BE,
        ),
    ];

    for (request, status, length, response, expected) in cases {
        let answer = answered(request, *status, *length, response);
        let seen = [
            ("content-encoding: gzip, ", "content-encoding: gzip"),
            ("vary", "vary: accept-encoding"),
        ];
        let seen: String = seen
            .iter()
            .filter(|(_, line)| answer.contains(line))
            .map(|(name, _)| *name)
            .collect();
        assert_eq!(
            seen, *expected,
            "{request} / {status} {length:?} {response}"
        );
    }
}

#[test]
fn the_head_describes_the_compressed_body() {
    let original = "accept-ranges: bytes\ncontent-length: 5000\ncontent-md5: x\n\
                    content-type: text/css\ndigest: x\netag: \"v1\"\n\
                    last-modified: x\nrepr-digest: x\nvary: origin";
    let expected = "content-encoding: zstd\ncontent-type: text/css\netag: \"v1~zstd\"\n\
                    last-modified: x\nvary: accept-encoding\nvary: origin";
    assert_eq!(answered(BROWSER, 200, 5000, original), expected);

    for (tag, expected) in [
        ("W/\"v1\"", "W/\"v1\""),
        ("\"\"", "\"~zstd\""),
        ("v1", "v1"),
        ("\"", "\""),
    ] {
        let answer = answered(
            BROWSER,
            200,
            5000,
            &format!("content-type: text/css\netag: {tag}"),
        );
        assert!(
            answer.contains(&format!("\netag: {expected}\n")),
            "{tag}: {answer}"
        );
    }
}

#[test]
fn a_response_that_is_not_changed_keeps_its_head() {
    for (status, kept) in [
        (
            200,
            "cache-control: max-age=60, No-Transform\ncontent-length: 5000\n\
             content-type: text/css\netag: \"v1\"",
        ),
        (
            200,
            "content-encoding: br\ncontent-type: text/css\netag: \"v1\"\nvary: Accept-Encoding",
        ),
        (
            200,
            "content-encoding: identity\ncontent-length: 5000\ncontent-type: text/css\nvary: *",
        ),
        (
            206,
            "content-length: 5000\ncontent-range: bytes 0-4999/9000\ncontent-type: text/css\n\
             etag: \"v1\"\nvary: origin, accept-encoding",
        ),
        (
            416,
            "content-range: bytes */9000\ncontent-type: text/css\nvary: accept-encoding",
        ),
    ] {
        assert_eq!(answered(BROWSER, status, 5000, kept), kept);
    }
}

#[test]
fn endpoints_get_the_tags_that_they_gave() {
    for (sent, expected) in [
        (
            "accept-encoding: gzip\nif-none-match: \"v1~gzip\"",
            "if-none-match: \"v1\"",
        ),
        (
            "accept-encoding: gzip\nif-none-match: \"v,1~gzip\", W/\"v2~gzip\",\"v3\"",
            "if-none-match: \"v,1\", W/\"v2\",\"v3\"",
        ),
        // The caller could not use the response that it holds.
        (
            "accept-encoding: br\nif-none-match: \"v1~gzip\", \"v1~br\"",
            "if-none-match: \"v1~gzip\", \"v1\"",
        ),
        ("if-none-match: \"v1~gzip\"", "if-none-match: \"v1~gzip\""),
        ("if-none-match: *", "if-none-match: *"),
        // A change depends on the version alone.
        (
            "if-match: \"v1~gzip\", \"v1~zstd\"",
            "if-match: \"v1\", \"v1\"",
        ),
        (
            "if-match: \"v1~lz4\", \"~gzip",
            "if-match: \"v1~lz4\", \"~gzip",
        ),
        // No part of the original is joined to one of a compressed response.
        (
            "accept-encoding: gzip\nif-range: \"v1~gzip\"",
            "if-range: \"v1~gzip\"",
        ),
    ] {
        let mut headers = fields(sent);
        ResponseCompression::for_request(&Method::GET, &mut headers);
        headers.remove(header::ACCEPT_ENCODING);
        assert_eq!(text(&headers), expected, "{sent}");
    }
}

#[test]
fn a_304_names_the_response_that_the_caller_holds() {
    for (request, tag, expected) in [
        (
            "if-none-match: \"v1~gzip\"",
            "\"v1\"",
            "etag: \"v1~gzip\"\nvary: accept-encoding",
        ),
        (
            "if-none-match: \"v0\", \"v1~gzip\", \"v1~br\"",
            "\"v1\"",
            "etag: \"v1~br\"\nvary: accept-encoding",
        ),
        (
            "if-none-match: \"v1\"",
            "\"v1\"",
            "etag: \"v1\"\nvary: accept-encoding",
        ),
        (
            "if-none-match: \"v0~gzip\", \"v1\"",
            "\"v1\"",
            "etag: \"v1\"\nvary: accept-encoding",
        ),
        (
            "if-none-match: W/\"v1\"",
            "W/\"v1\"",
            "etag: W/\"v1\"\nvary: accept-encoding",
        ),
    ] {
        assert_eq!(
            answered(
                &format!("{BROWSER}\n{request}"),
                304,
                None,
                &format!("etag: {tag}")
            ),
            expected,
            "{request}"
        );
    }
}
