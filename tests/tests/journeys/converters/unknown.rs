//! What `shoal convert` does not understand is closed and named, and it knows today's nginx and Kong.

use shoal_tests::setups::converters::{Converted, convert};

const NGINX: &str = "
upstream app { server 10.0.0.1:80 weight=2 #; server 10.0.0.2:80; ## }
limit_req_zone $binary_remote_addr zone=one:1m rate=5r/s #;
##
server {
    listen 8080 #;
    ##
    location / {
        limit_req zone=one burst=5 #;
        add_header X-A b #;
        proxy_next_upstream error #;
        proxy_pass http://app;
        ##
    }
}";

const KONG: &str = "
_format_version: '3.0'
services: [{url: 'http://app', routes: [{paths: [/], #}, {protocols: [tcp], destinations: [{port: 5432, #}], #}], #}]
upstreams: [{name: app, targets: [{target: '10.0.0.1:80', #}], healthchecks: {threshold: 0, #}, #}]
plugins:
  - {name: proxy-cache, config: {cache_ttl: 5, #}, #}
  - {name: correlation-id, config: {header_name: x-id, #}}";

/// Returns `text` once for each of its marks, with `made_up` at that mark and without the others.
fn at_each_mark(text: &str, mark: &str, made_up: &str) -> Vec<String> {
    let without_marks = |part: &str| part.replace('#', "");
    text.match_indices(mark)
        .map(|(at, _)| {
            let (before, after) = (&text[..at], &text[at + mark.len()..]);
            without_marks(before) + made_up + &without_marks(after)
        })
        .collect()
}

async fn nginx(text: &str) -> Converted {
    convert(&[("nginx.conf", text)], &[]).await
}

async fn kong(entities: &str) -> Converted {
    let text = format!("_format_version: '3.0'\n{entities}");
    convert(&[("kong.yml", &text)], &[]).await
}

#[tokio::test]
async fn a_made_up_directive_parameter_or_field_is_never_ignored() {
    let mut of_nginx = at_each_mark(NGINX, "##", "made_up on;");
    of_nginx.extend(at_each_mark(NGINX, " #;", " made_up;"));
    let of_kong = at_each_mark(KONG, "#", "made_up: 1");

    for (file, usual, texts) in [("nginx.conf", NGINX, of_nginx), ("kong.yml", KONG, of_kong)] {
        let converted = convert(&[(file, &usual.replace('#', ""))], &[]).await;
        assert_eq!(converted.status, 0, "{}", converted.said);

        for text in texts {
            let converted = convert(&[(file, &text)], &[]).await;
            assert_eq!(converted.status, 1, "{text}");
            assert!(
                converted.said.contains("made_up"),
                "{text}{}",
                converted.said
            );
        }
    }
}

#[tokio::test]
async fn another_letter_case_or_a_location_that_matches_nothing_closes_nothing() {
    let server = "server { sendfile On; ssl_protocols tlsv1.3; location / { return 200; }";
    assert_eq!(nginx(&format!("{server} }}")).await.status, 0);

    let converted = nginx(&format!("{server} location *.php {{ deny all; }} }}")).await;
    assert!(!converted.is_closed("root"), "{}", converted.text);
}

#[tokio::test]
async fn a_predicate_location_closes_the_prefixes_that_it_wins_over() {
    let converted = nginx(
        "server {
            location /shop/ { return 200; }
            location $http_x_outside { deny all; }
            location = /health { return 200; }
            location ^~ /static/ { return 200; }
        }",
    )
    .await;

    assert_eq!(converted.status, 1);
    assert!(!converted.is_closed("health") && !converted.is_closed("static"));
    assert!(!converted.text.contains("\"/shop/"), "{}", converted.text);
}

#[tokio::test]
async fn the_directives_of_recent_nginx_releases_are_converted() {
    let converted = nginx(
        "http {
            upstream app { server 10.0.0.1; server 10.0.0.2; server 10.0.0.3 drain; sticky cookie srv; }
            server {
                keepalive_min_timeout 1s;
                add_header X-Outer a;
                add_header_inherit merge;
                location /a/ { add_header X-Inner b; proxy_http_version 2; proxy_pass http://app; }
                location /b/ { add_header_inherit off; return 200; }
            }
        }
        stream {
            server {
                listen 9443 ssl; ssl_certificate a.pem; ssl_certificate_key a.key; ssl_alpn h2;
                proxy_protocol v2; proxy_pass 10.0.0.4:9000;
            }
        }",
    )
    .await;

    assert_eq!(converted.status, 0, "{}", converted.said);
    for part in [
        "x-outer",
        "x-inner",
        "\"h2\"",
        "\"v2\"",
        "[\"h2\"]",
        "cookie = \"srv\"",
    ] {
        assert!(converted.text.contains(part), "{part}: {}", converted.text);
    }
    assert!(!converted.text.contains("10.0.0.3") && !converted.route("b").contains("x-outer"));
}

#[tokio::test]
async fn kongs_routes_for_streams_and_websockets_are_converted() {
    let converted = kong(
        "
plugins: [{name: key-auth}, {name: ip-restriction, config: {deny: [10.9.0.0/16]}}]
services:
  - {name: chat, url: 'ws://10.0.0.1:80', routes: [{name: chat, paths: [/chat], protocols: [ws, wss]}]}
  - name: db
    url: tcp://10.0.0.2:5432
    routes:
      - {name: db, protocols: [tcp], destinations: [{port: 5432}], sources: [{ip: 10.0.0.0/8}]}
      - {name: vault, protocols: [tls_passthrough], snis: [vault.test]}
      - {name: mqtt, protocols: [tls], snis: [mqtt.test]}",
    )
    .await;

    assert_eq!(converted.status, 0, "{}", converted.said);
    assert!(converted.route("chat").contains("auth = "));
    for (id, parts) in [
        ("db", ["\"tcp-5432\"", "allow = [\"10.0.0.0/8\"]"]),
        ("vault", ["passthrough = true", "deny = [\"10.9.0.0/16\"]"]),
        ("mqtt", ["\"tcp-9443\"", "host = \"mqtt.test\""]),
    ] {
        let tunnel = converted.route(id);
        assert!(parts.iter().all(|part| tunnel.contains(part)), "{tunnel}");
    }
}

#[tokio::test]
async fn a_kong_field_of_the_wrong_type_closes_its_route() {
    for field in [
        "hosts: {a: b}",
        "strip_path: never",
        "headers: [a]",
        "protocols: [quic]",
    ] {
        let service = format!("services: [{{url: 'http://a', routes: [{{name: a, {field}}}]}}]");
        assert!(kong(&service).await.is_closed("a"), "{field}");
    }
}
