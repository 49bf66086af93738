//! The `stream` blocks of nginx become tunnels.

use super::Files;
use config::{GatewayConfig, source::WithoutExternalValues};
use serde_json::{Value, json};
use shoal_translate::Conversion;
use std::path::Path;

const REFUSED: &str = "refused";

/// A conversion that has passed the check.
struct Converted {
    conversion: Conversion,
    file: Value,
    gateway: GatewayConfig,
}

fn convert_files(files: &[(&str, &str)], ignore: &[String]) -> Converted {
    let (path, text) = files[0];
    let conversion =
        shoal_translate::convert_nginx(Path::new(path), text, &Files::new(files), ignore)
            .expect("it can be converted");

    let source = WithoutExternalValues(None);
    let loaded = config_reader::load_text(Path::new("shoal.toml"), &conversion.text, &source);
    let problems: String = loaded.problems.iter().map(|it| it.render()).collect();
    let Some(gateway) = loaded.gateway else {
        panic!("{}{problems}", conversion.text);
    };

    Converted {
        file: toml::from_str(&conversion.text).expect("it is TOML"),
        conversion,
        gateway,
    }
}

fn convert(text: &str) -> Converted {
    convert_files(&[("nginx.conf", text)], &[])
}

fn convert_stream(inside: &str) -> Converted {
    convert(&format!("stream {{ {inside} }}"))
}

impl Converted {
    /// Returns the table of the tunnel that the routing table chooses for a server name.
    fn tunnel(&self, listener: &str, name: &str) -> &Value {
        let mut listeners = self.gateway.listeners.iter();
        let tunnel = listeners
            .find(|it| it.name.as_str() == listener)
            .and_then(|listener| self.gateway.routes.find_tunnel(listener, name))
            .unwrap_or_else(|| panic!("no tunnel for {name} in\n{}", self.conversion.text));

        let mut tables = self.file["tunnel"].as_array().into_iter().flatten();
        let table = tables.find(|table| table["id"] == tunnel.id.as_str());
        table.expect("it is in the file")
    }

    fn service(&self, listener: &str, name: &str) -> &Value {
        let service = self.tunnel(listener, name)["service"].as_str();
        &self.file["service"][service.expect("each tunnel has one")]
    }

    /// Returns the first endpoint for a server name, or [`REFUSED`].
    fn endpoint(&self, listener: &str, name: &str) -> &str {
        if self.tunnel(listener, name)["deny"] == json!(["0.0.0.0/0", "::/0"]) {
            return REFUSED;
        }

        let endpoint = self.service(listener, name)["endpoints"][0].as_str();
        endpoint.expect("it is a plain address")
    }

    #[track_caller]
    fn assert_says(&self, words: &str) {
        let Conversion { text, notes, .. } = &self.conversion;
        let is_noted = notes.iter().any(|note| note.contains(words));
        assert!(is_noted && text.contains(words), "{words}\n{text}");
    }

    #[track_caller]
    fn assert_closed(&self, closed: usize, all: usize) {
        let it = &self.conversion;
        assert_eq!(
            (it.closed_tunnels, it.tunnels),
            (closed, all),
            "{}",
            it.text
        );
    }
}

#[test]
fn a_server_becomes_a_tunnel_with_the_defaults_of_nginx() {
    let text = "user nginx; events {} stream { server { listen 5432; listen [::]:5432; \
                proxy_pass 10.0.0.5:5432; } }";
    let converted = convert(text);

    assert!(shoal_translate::is_nginx("stream { server { listen 1; } }"));
    assert_eq!(
        converted.file,
        json!({
            "listen": { "tcp-5432": { "bind": ["0.0.0.0:5432", "[::]:5432"], "tls": "none" } },
            "service": { "tcp-10-0-0-5-5432": { "endpoints": ["tcp://10.0.0.5:5432"] } },
            "tunnel": [{
                "id": "tcp-5432",
                "listen": "tcp-5432",
                "service": "tcp-10-0-0-5-5432",
                "deadlines": { "connect": "60s", "idle": "10m" },
                "access_log": false,
            }],
        })
    );
    assert_eq!(converted.conversion.routes, 0);
    converted.assert_closed(0, 1);
}

#[test]
fn servers_inherit_from_the_block_and_come_from_included_files() {
    let main = "stream { proxy_timeout 24h; access_log /var/log/tcp basic; include db.conf; }";
    let included = "server { listen 1; proxy_connect_timeout 1s; proxy_pass unix:/run/db.sock; }";
    let converted = convert_files(&[("nginx.conf", main), ("db.conf", included)], &[]);

    let tunnel = converted.tunnel("tcp-1", "");
    assert_eq!(
        tunnel["deadlines"],
        json!({ "connect": "1s", "idle": "24h" })
    );
    assert_eq!(tunnel["access_log"], Value::Null);
    assert_eq!(converted.endpoint("tcp-1", ""), "unix:/run/db.sock");

    // The included file is recognised by itself, too.
    assert_eq!(convert(included).endpoint("tcp-1", ""), "unix:/run/db.sock");
}

#[test]
fn an_upstream_keeps_its_weights_backups_and_method() {
    for (method, balance) in [
        ("", json!("round_robin")),
        ("least_conn;", json!("least_requests")),
        (
            "hash $remote_addr consistent;",
            json!({ "hash": "client_ip", "bound": 100 }),
        ),
    ] {
        let converted = convert_stream(&format!(
            "upstream db {{ {method} server 10.0.0.1:1 weight=3; server 10.0.0.2:1 down; \
             server 10.0.0.3:1 backup; }} \
             server {{ listen 1; proxy_pass db; proxy_next_upstream on; }}"
        ));

        let service = converted.service("tcp-1", "");
        assert_eq!(
            service["endpoints"],
            json!([
                { "url": "tcp://10.0.0.1:1", "weight": 3 },
                { "url": "tcp://10.0.0.3:1", "priority": 1 },
            ])
        );
        assert_eq!(service["balance"], balance);
        assert_eq!(service["retry"]["max"], 1);
        assert_eq!(converted.conversion.notes, [""; 0]);
    }
}

#[test]
fn tls_and_the_proxy_protocol_are_converted_on_both_sides() {
    let converted = convert_stream(
        "upstream broker { server 10.0.0.7:8883; }
         server {
             listen 8883 ssl proxy_protocol; set_real_ip_from 10.1.0.0/16;
             ssl_certificate a.pem; ssl_certificate_key a.key; ssl_protocols TLSv1.3;
             ssl_verify_client on; ssl_client_certificate ca.pem; ssl_crl ca.crl;
             proxy_pass broker; proxy_protocol on;
             proxy_ssl on; proxy_ssl_verify on; proxy_ssl_trusted_certificate inner.pem;
         }",
    );

    let listener = &converted.file["listen"]["tls-8883"];
    assert_eq!(listener["proxy_protocol"], json!(["10.1.0.0/16"]));
    assert_eq!(
        listener["tls"],
        json!({
            "cert": "a.pem", "key": "a.key", "min": "1.3",
            "client_ca": "ca.pem", "client_crl": "ca.crl", "client_auth": "required",
        })
    );
    assert_eq!(
        *converted.service("tls-8883", ""),
        json!({
            "endpoints": ["tls://10.0.0.7:8883"],
            "tls": { "ca": "inner.pem", "server_name": "broker" },
            "proxy_protocol": "v1",
        })
    );
    assert_eq!(converted.file["node"], Value::Null);
}

#[test]
fn address_rules_and_connection_limits_are_kept() {
    let converted = convert_stream(
        "limit_conn_zone $binary_remote_addr zone=addr:1m;
         server { listen 1; proxy_pass a:1; deny 10.0.0.0/9; allow 10.0.0.0/8; deny all;
                  limit_conn addr 2; }
         server { listen 2; proxy_pass a:1; deny all; }",
    );

    let tunnel = converted.tunnel("tcp-1", "");
    assert_eq!(tunnel["allow"], json!(["10.128.0.0/9"]));
    assert_eq!(tunnel["limit"], "addr-connections");
    assert_eq!(
        converted.file["limit"]["addr-connections"],
        json!({ "concurrent": 2, "key": "client_ip" })
    );
    assert_eq!(converted.endpoint("tcp-2", ""), REFUSED);
    converted.assert_closed(0, 2);
}

#[test]
fn a_map_of_server_names_chooses_in_the_order_of_nginx() {
    let converted = convert_stream(
        "map $ssl_preread_server_name $target {
             hostnames;
             .example.com apps; WWW.example.com web; secret.example.com \"\";
             *.eu.example.com 10.0.0.3:443; mail.* $ssl_preread_server_name:25;
             self.test $ssl_preread_server_name:$server_port; default web;
         }
         upstream apps { server 10.0.0.1:443; }
         upstream web { server 10.0.0.2:443; }
         server { listen 443; ssl_preread on; proxy_pass $target; }",
    );

    for (name, endpoint) in [
        ("example.com", "tcp://10.0.0.1:443"),
        ("a.b.example.com", "tcp://10.0.0.1:443"),
        ("mail.example.com", "tcp://10.0.0.1:443"),
        ("www.example.com", "tcp://10.0.0.2:443"),
        ("a.eu.example.com", "tcp://10.0.0.3:443"),
        ("secret.example.com", REFUSED),
        ("mail.test", REFUSED),
        ("self.test", "tcp://self.test:443"),
        ("other.test", "tcp://10.0.0.2:443"),
        ("", "tcp://10.0.0.2:443"),
    ] {
        assert_eq!(converted.endpoint("tcp-443", name), endpoint, "{name}");
    }
    converted.assert_closed(1, 7);
}

#[test]
fn names_that_a_map_cannot_give_to_a_tunnel_do_not_reach_the_default() {
    for (entries, words) in [
        ("~^db\\d+ b:1; default c:1;", Some("regular expressions")),
        ("\"\" b:1; default c:1;", Some("without a server name")),
        ("default $ssl_preread_server_name:443;", Some("depends on")),
        ("default nothing;", Some("with a port")),
        ("", None),
    ] {
        let converted = convert_stream(&format!(
            "map $ssl_preread_server_name $to {{ a.test a:1; {entries} }} \
             server {{ listen 1; ssl_preread on; proxy_pass $to; }}"
        ));

        assert_eq!(converted.endpoint("tcp-1", "a.test"), "tcp://a:1");
        assert_eq!(converted.endpoint("tcp-1", "db1"), REFUSED);
        converted.assert_closed(usize::from(words.is_some()), 2);
        if let Some(words) = words {
            converted.assert_says(words);
        }
    }
}

#[test]
fn what_nginx_never_matches_gets_no_tunnel() {
    let map = "map $ssl_preread_server_name $to { a.test a:1; *.b.test b:1; default c:1; }";
    let converted = convert_stream(&format!(
        "{map} server {{ listen 1; ssl_preread on; proxy_pass $to; }} \
         server {{ listen 2; proxy_pass $to; }} \
         server {{ listen 2; server_name a.test; proxy_pass a:1; }}"
    ));

    assert_eq!(converted.endpoint("tcp-1", "x.b.test"), "tcp://c:1");
    assert_eq!(converted.endpoint("tcp-2", "a.test"), "tcp://c:1");
    converted.assert_says("without `hostnames`");
    converted.assert_says("another server takes all connections");
}

#[test]
fn servers_share_a_port_by_name_under_the_rules_of_the_default_server() {
    for (listener, listen, passthrough) in [
        ("tcp-1", "listen 1", json!(true)),
        ("tls-1", "listen 1 ssl", Value::Null),
    ] {
        let converted = convert_stream(&format!(
            "ssl_preread on; ssl_certificate a.pem; ssl_certificate_key a.key;
             server {{ {listen}; server_name *.a.test; proxy_pass a:1; }}
             server {{ {listen}; server_name b.test; proxy_pass b:1; allow 10.0.0.2; deny all; }}
             server {{ {listen} default_server; proxy_pass c:1; deny 10.0.0.1; }}"
        ));

        let named = converted.tunnel(listener, "x.a.test");
        assert_eq!(named["passthrough"], passthrough);
        assert_eq!(named["deny"], json!(["10.0.0.1"]));
        assert_eq!(converted.endpoint(listener, "x.a.test"), "tcp://a:1");
        assert_eq!(converted.endpoint(listener, "b.test"), REFUSED);
        assert_eq!(converted.endpoint(listener, "a.test"), "tcp://c:1");
    }
}

#[test]
fn what_may_restrict_access_and_cannot_be_converted_closes_only_its_tunnel() {
    for (directives, words) in [
        ("listen 1; js_access main.check;", "scripting"),
        ("listen 1; include acl.conf;", "missing or unreadable"),
        ("listen 1; allow office; deny all;", "not an IP address"),
        ("listen 1; limit_conn by_name 1;", "unsupported key"),
        ("listen 1; proxy_bind $remote_addr transparent;", "source"),
        ("listen 1; proxy_ssl on; proxy_ssl_crl a.crl;", "unknown"),
        ("listen 1 proxy_protocol; deny 10.0.0.1;", "the sender"),
        (
            "listen 1 ssl; ssl_verify_client optional_no_ca;",
            "client_ca",
        ),
        ("listen 1; proxy_pass $remote_addr:1;", "depends on"),
        (
            "listen 1; proxy_ssl on; proxy_pass unix:/a;",
            "Unix sockets",
        ),
        ("listen 1; proxy_pass 127.0.0.1:1;", "points back"),
    ] {
        let converted = convert_stream(&format!(
            "limit_conn_zone $server_name zone=by_name:1m; \
             server {{ proxy_pass a:1; {directives} }} server {{ listen 2; proxy_pass b:1; }}"
        ));

        let listener = if directives.contains("1 ssl") {
            "tls-1"
        } else {
            "tcp-1"
        };
        assert_eq!(converted.endpoint(listener, ""), REFUSED, "{directives}");
        assert_eq!(converted.endpoint("tcp-2", ""), "tcp://b:1");
        converted.assert_says(words);
        converted.assert_closed(1, 2);
    }
}

#[test]
fn an_ignored_directive_leaves_its_tunnel_open() {
    let text = "stream { server { listen 1; proxy_bind 10.0.0.9; proxy_pass a:1; } }";
    let converted = convert_files(&[("nginx.conf", text)], &["proxy_bind".into()]);

    assert_eq!(converted.endpoint("tcp-1", ""), "tcp://a:1");
    converted.assert_says("ignored: `proxy_bind`");
}

#[test]
fn each_port_of_a_range_has_its_own_address() {
    let converted = convert_stream(
        "server { listen 127.0.0.1:7000-7002; set $to db.test; proxy_pass $to:$server_port; }",
    );

    assert_eq!(converted.endpoint("tcp-7001", ""), "tcp://db.test:7001");
    converted.assert_closed(0, 3);
}

#[test]
fn the_variables_of_a_template_come_from_the_environment() {
    let converted = convert_stream(
        "map $ssl_preread_server_name $to { ${NAME} ${HOST}:443; default ${OTHER}; }
         server { listen ${PORT}; ssl_preread on; proxy_pass $to; }",
    );

    assert_eq!(
        converted.file["tunnel"][0]["host"],
        json!({ "env": "NAME" })
    );
    converted.assert_closed(0, 2);
}

#[test]
fn a_port_that_cannot_be_served_is_omitted_and_the_routes_stay() {
    for (listen, words, closed) in [
        ("53 udp", "does not proxy UDP", 0),
        ("unix:/run/a.sock", "Unix sockets", 0),
        ("1000-2000", "at most 128 ports", 1),
        ("db.test:1", "omitted with its tunnels", 1),
        ("8080", "omitted with its tunnels", 1),
    ] {
        let converted = convert(&format!(
            "http {{ server {{ listen 8080; return 204; }} }} \
             stream {{ server {{ listen {listen}; proxy_pass a:1; }} }}"
        ));

        converted.assert_says(words);
        converted.assert_closed(closed, closed);
        assert_eq!(converted.gateway.listeners.len(), 1);
        assert_eq!(converted.conversion.closed_routes, 0);
    }

    let only_udp = convert_stream("server { listen 53 udp; proxy_pass a:53; }");
    only_udp.assert_says("does not proxy UDP");
    assert_eq!(only_udp.conversion.closed_routes, 1);
    convert("http { server { return 204; } } stream { include a.conf; }").assert_closed(1, 1);
}

#[test]
fn tunnels_take_nothing_from_the_http_block() {
    let converted = convert(
        "http {
             access_log off;
             limit_conn_zone $binary_remote_addr zone=addr:1m;
             upstream app { server 10.0.0.1:80; }
             server {
                 listen 80; limit_conn addr 2;
                 location /a { proxy_pass http://app; }
                 location / { auth_basic on; auth_basic_user_file users; proxy_pass http://app; }
             }
         }
         stream {
             access_log /var/log/tcp basic;
             limit_conn_zone $binary_remote_addr zone=addr:1m;
             upstream app { server 10.0.0.2:22; }
             server { listen 22; limit_conn addr 2; proxy_pass app; }
             server { listen 23; return closed; }
         }",
    );

    let tunnel = converted.tunnel("tcp-22", "");
    assert_eq!(converted.endpoint("tcp-22", ""), "tcp://10.0.0.2:22");
    assert_eq!(tunnel["auth"], "none");
    assert_eq!(tunnel["limit"], "addr-connections");
    assert!(converted.file["defaults"].is_object());
    assert_eq!(converted.file["defaults"]["access_log"], Value::Null);
    converted.assert_closed(1, 2);

    assert_eq!(converted.conversion.closed_routes, 0);
    for route in converted.file["route"].as_array().expect("routes") {
        assert_eq!(route["listen"], json!(["http"]));
    }
}
