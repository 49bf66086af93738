use super::*;
use proptest::prelude::*;

const TRUSTED: &str = "10.0.0.0/8 fd00::/8";

fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        headers.append(
            HeaderName::from_static(name),
            HeaderValue::from_str(value).expect("the test's value is one"),
        );
    }

    headers
}

fn find(peer: &str, headers: &HeaderMap) -> RequestOrigin {
    let trusted: Vec<IpNet> = TRUSTED
        .split(' ')
        .map(|network| network.parse().expect("a network"))
        .collect();

    RequestOrigin::determine(
        ConnectionFacts {
            peer: peer.parse().expect("an address"),
            proxied: None,
            tls: false,
        },
        headers,
        &trusted,
    )
}

/// `lines` arrive from `peer`. Checks the caller's address and all headers that the endpoint
/// receives.
fn check(
    peer: &str,
    lines: &[(&'static str, &str)],
    client: &str,
    expected: &[(&'static str, &str)],
) {
    let mut headers = headers(lines);
    let origin = find(peer, &headers);
    assert_eq!(origin.client_ip.to_string(), client, "{lines:?}");

    origin.write_headers(
        &mut headers,
        Some(&HeaderValue::from_static("shop.example")),
    );

    let mut received: Vec<(&str, &str)> = headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.to_str().expect("text")))
        .collect();
    received.sort_unstable();
    let mut expected = expected.to_vec();
    expected.sort_unstable();
    assert_eq!(received, expected, "from {peer}: {lines:?}");
}

#[test]
fn forwarded_headers_of_untrusted_callers_are_replaced() {
    check(
        "192.0.2.1",
        &[
            ("x-forwarded-for", "198.51.100.7"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "evil"),
            ("forwarded", "for=198.51.100.7"),
        ],
        "192.0.2.1",
        &[
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "shop.example"),
        ],
    );
}

#[test]
fn the_walk_ends_at_the_first_address_that_is_not_trusted() {
    for (sent, client, real_ip) in [
        ("198.51.100.7", "198.51.100.7", "198.51.100.7, 10.0.0.1"),
        (
            "203.0.113.9, 198.51.100.7",
            "198.51.100.7",
            "198.51.100.7, 10.0.0.1",
        ),
        (
            "203.0.113.9,198.51.100.7 , 10.0.0.2",
            "198.51.100.7",
            "198.51.100.7, 10.0.0.2, 10.0.0.1",
        ),
        (
            "10.0.0.3, 10.0.0.2",
            "10.0.0.3",
            "10.0.0.3, 10.0.0.2, 10.0.0.1",
        ),
        (
            "198.51.100.7, garbage, 10.0.0.2",
            "10.0.0.2",
            "10.0.0.2, 10.0.0.1",
        ),
        ("unknown", "10.0.0.1", "10.0.0.1"),
        ("", "10.0.0.1", "10.0.0.1"),
        (
            "198.51.100.7:4711,,",
            "198.51.100.7",
            "198.51.100.7, 10.0.0.1",
        ),
        ("[2001:db8::7]:4711", "2001:db8::7", "2001:db8::7, 10.0.0.1"),
        (
            "2001:db8::7, fd00::1",
            "2001:db8::7",
            "2001:db8::7, fd00::1, 10.0.0.1",
        ),
        (
            "::ffff:198.51.100.7",
            "198.51.100.7",
            "198.51.100.7, 10.0.0.1",
        ),
    ] {
        check(
            "10.0.0.1",
            &[("x-forwarded-for", sent)],
            client,
            &[
                ("x-forwarded-for", real_ip),
                ("x-forwarded-proto", "http"),
                ("x-forwarded-host", "shop.example"),
            ],
        );
    }
}

#[test]
fn x_real_ip_is_the_believed_address_whatever_a_proxy_passed_on() {
    check(
        "10.0.0.1",
        &[
            ("x-forwarded-for", "198.51.100.7"),
            ("x-real-ip", "127.0.0.1"),
        ],
        "198.51.100.7",
        &[
            ("x-forwarded-for", "198.51.100.7, 10.0.0.1"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "shop.example"),
            ("x-real-ip", "198.51.100.7"),
        ],
    );
}

#[test]
fn x_real_ip_of_a_trusted_proxy_counts_if_it_sends_nothing_else() {
    check(
        "10.0.0.1",
        &[("x-real-ip", "198.51.100.7")],
        "10.0.0.1",
        &[
            ("x-real-ip", "198.51.100.7"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "shop.example"),
        ],
    );
}

#[test]
fn no_caller_can_forge_x_real_ip_through_a_proxy() {
    let real_ip = |lines: &[(&'static str, &str)]| {
        let mut headers = headers(lines);
        find("10.0.0.1", &headers).write_headers(&mut headers, None);
        headers[&X_REAL_IP]
            .to_str()
            .expect("an address")
            .to_string()
    };

    let forged = ("x-real-ip", "127.0.0.1");
    assert_eq!(
        real_ip(&[("forwarded", "for=198.51.100.7; proto=https"), forged]),
        "10.0.0.1",
        "what it tells cannot be read"
    );
    assert_eq!(
        real_ip(&[forged, ("x-real-ip", "198.51.100.7")]),
        "198.51.100.7",
        "it has added its line to the caller's"
    );
    assert_eq!(real_ip(&[("x-real-ip", "localhost")]), "10.0.0.1");
}

#[test]
fn callers_behind_a_nat64_translator_are_counted_apart() {
    let key = |text: &str| address_key(text.parse().expect("an address"));
    assert_eq!(key("64:ff9b::198.51.100.7"), key("198.51.100.7"));
    assert_ne!(key("64:ff9b::198.51.100.7"), key("64:ff9b::198.51.100.8"));
    assert_eq!(key("2001:db8::1"), key("2001:db8::2"));
}

#[test]
fn repeated_headers_are_read_as_one_list() {
    check(
        "10.0.0.1",
        &[
            ("x-forwarded-for", "203.0.113.9"),
            ("x-forwarded-for", "198.51.100.7, 10.0.0.2"),
        ],
        "198.51.100.7",
        &[
            ("x-forwarded-for", "198.51.100.7, 10.0.0.2, 10.0.0.1"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "shop.example"),
        ],
    );
}

#[test]
fn a_trusted_proxy_gives_the_scheme_and_the_host() {
    for (proto, host, told_proto, told_host) in [
        ("https", "www.example", "https", "www.example"),
        (
            "http, HTTPS",
            "www.example:8443",
            "https",
            "www.example:8443",
        ),
        ("wss", "www.example", "https", "www.example"),
        ("ws", "www.example", "http", "www.example"),
        ("gopher", "not a host", "http", "shop.example"),
    ] {
        check(
            "10.0.0.1",
            &[("x-forwarded-proto", proto), ("x-forwarded-host", host)],
            "10.0.0.1",
            &[
                ("x-forwarded-for", "10.0.0.1"),
                ("x-forwarded-proto", told_proto),
                ("x-forwarded-host", told_host),
            ],
        );
    }
}

#[test]
fn forwarded_is_read_and_written_if_a_trusted_proxy_sends_it() {
    check(
        "10.0.0.1",
        &[(
            "forwarded",
            "for=203.0.113.9, for=\"[2001:db8::7]:47\";proto=https;host=www.example, \
             for=10.0.0.2;proto=http",
        )],
        "2001:db8::7",
        &[
            (
                "forwarded",
                "for=\"[2001:db8::7]\";proto=https;host=\"www.example\", for=10.0.0.2, \
                 for=10.0.0.1",
            ),
            ("x-forwarded-for", "2001:db8::7, 10.0.0.2, 10.0.0.1"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "www.example"),
        ],
    );
}

#[test]
fn a_proxy_that_hides_its_callers_address_still_gives_the_scheme_and_the_host() {
    for (sent, scheme, host) in [
        (
            "for=unknown;proto=https;host=www.example",
            Scheme::Https,
            Some("www.example"),
        ),
        ("proto=https", Scheme::Https, None),
        (
            "for=_hidden;proto=https, for=10.0.0.2;proto=http",
            Scheme::Https,
            None,
        ),
        ("for=unknown, for=10.0.0.2;proto=https", Scheme::Https, None),
        // In these, the caller wrote the first element.
        (
            "proto=https;host=evil, for=198.51.100.7;proto=http",
            Scheme::Http,
            None,
        ),
        ("proto=https;host=evil, for=unknown", Scheme::Http, None),
    ] {
        let origin = find("10.0.0.1", &headers(&[("forwarded", sent)]));
        assert_eq!(
            (origin.scheme, origin.host),
            (scheme, host.map(HeaderValue::from_static)),
            "{sent}"
        );
    }
}

#[test]
fn x_forwarded_for_counts_where_both_are_sent() {
    check(
        "10.0.0.1",
        &[
            ("forwarded", "for=203.0.113.9"),
            ("x-forwarded-for", "198.51.100.7"),
        ],
        "198.51.100.7",
        &[
            (
                "forwarded",
                "for=198.51.100.7;proto=http;host=\"shop.example\", for=10.0.0.1",
            ),
            ("x-forwarded-for", "198.51.100.7, 10.0.0.1"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "shop.example"),
        ],
    );
}

#[test]
fn a_caller_cannot_invalidate_what_a_trusted_proxy_adds() {
    check(
        "10.0.0.1",
        &[
            ("forwarded", "for=\"oops"),
            ("forwarded", "garbage, for=198.51.100.7;proto=https"),
        ],
        "198.51.100.7",
        &[
            (
                "forwarded",
                "for=198.51.100.7;proto=https;host=\"shop.example\", for=10.0.0.1",
            ),
            ("x-forwarded-for", "198.51.100.7, 10.0.0.1"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "shop.example"),
        ],
    );
}

#[test]
fn the_longest_addresses_of_a_caller_and_its_proxy_are_written_whole() {
    let longest = "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff";
    let facts = ConnectionFacts {
        peer: longest.parse().expect("an address"),
        proxied: None,
        tls: false,
    };
    let mut sent = headers(&[("x-forwarded-for", longest)]);
    RequestOrigin::determine(facts, &sent, &[facts.peer.into()]).write_headers(&mut sent, None);
    assert_eq!(sent[X_FORWARDED_FOR], format!("{longest}, {longest}"));
}

#[test]
fn a_malformed_forwarded_is_dropped() {
    check(
        "10.0.0.1",
        &[("forwarded", "for=198.51.100.7;for=203.0.113.9")],
        "10.0.0.1",
        &[
            ("x-forwarded-for", "10.0.0.1"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "shop.example"),
        ],
    );
}

#[test]
fn no_more_than_twenty_hops_are_walked() {
    let sent = vec!["10.9.9.9"; 30].join(", ");
    let headers = headers(&[("x-forwarded-for", &sent)]);
    let origin = find("10.0.0.1", &headers);
    assert_eq!(origin.chain, ForwardedChain::XForwardedFor(HOPS_MAX));
    assert_eq!(origin.trusted_chain(&headers).len(), HOPS_MAX);
}

#[test]
fn the_address_of_a_proxy_header_replaces_the_peer() {
    let connected = ConnectionFacts {
        peer: "10.0.0.1".parse().expect("an address"),
        proxied: "::ffff:192.0.2.1".parse().ok(),
        tls: true,
    };
    let origin = RequestOrigin::determine(
        connected,
        &headers(&[("x-forwarded-for", "203.0.113.9")]),
        &["10.0.0.0/8".parse().expect("a network")],
    );
    assert_eq!(
        (origin.client_ip.to_string().as_str(), origin.scheme),
        ("192.0.2.1", Scheme::Https)
    );
}

#[test]
fn a_limit_counts_an_ipv6_caller_by_its_network() {
    let key = |text: &str| address_key(text.parse().expect("an address"));
    assert_eq!(key("2001:db8:1:2:3:4:5:6"), key("2001:db8:1:2::1"));
    assert_ne!(key("2001:db8:1:2::1"), key("2001:db8:1:3::1"));
    assert_ne!(key("192.0.2.1"), key("192.0.2.2"));
    assert_eq!(key("192.0.2.1"), key("::ffff:192.0.2.1"));
}

proptest! {
    #[test]
    fn the_first_forwarded_address_is_the_caller(
        sent in "[0-9a-f.:, \\[\\]]{0,60}",
        peer in prop::sample::select(vec!["10.0.0.1", "192.0.2.1"]),
    ) {
        let mut headers = headers(&[("x-forwarded-for", &sent)]);
        let origin = find(peer, &headers);
        origin.write_headers(&mut headers, None);
        let client = origin.client_ip.to_string();
        let real_ip = headers[X_FORWARDED_FOR].to_str().expect("text").to_string();
        prop_assert_eq!(real_ip.split(", ").next(), Some(client.as_str()));
        prop_assert!(real_ip.ends_with(peer));
    }
}
