//! Lists the parameters that known nginx directives may have. A later release of nginx may add
//! one that restricts access, so any other closes the routes of its block.

use super::{directives::is_listed, syntax::Directive};

/// A row has the names of directives, the number of their leading arguments that are free text,
/// and the words that may follow. A word that ends with `=` takes a value.
#[rustfmt::skip]
const PARAMETERS: &[(&str, usize, &str)] = &[
    (
        "listen",
        1,
        "default_server default ssl http2 spdy quic udp proxy_protocol ipv6only= bind deferred \
         reuseport multipath backlog= rcvbuf= sndbuf= fastopen= so_keepalive= setfib= \
         accept_filter=",
    ),
    (
        "server",
        1,
        "weight= max_conns= max_fails= fail_timeout= backup down drain resolve route= slow_start=",
    ),
    (
        "sticky",
        2,
        "expires= domain= path= httponly secure samesite= create= lookup= zone= timeout= header sync",
    ),
    ("keepalive", 1, "local"),
    ("hash", 1, "consistent"),
    ("random", 0, "two least_conn least_time="),
    ("least_conn ip_hash", 0, ""),
    ("least_time", 0, "header last_byte connect first_byte inflight"),
    ("limit_req", 0, "zone= burst= nodelay delay="),
    ("limit_req_zone", 1, "zone= rate= sync"),
    ("limit_conn_zone", 1, "zone="),
    ("add_header", 2, "always"),
    ("add_header_inherit", 0, "on off merge"),
    ("rewrite", 2, "last break redirect permanent"),
    ("satisfy", 0, "all any"),
    ("proxy_http_version", 0, "1.0 1.1 2"),
    ("proxy_protocol", 0, "on off v2"),
    ("ssl_verify_client", 0, "on off optional optional_no_ca"),
    ("ssl_protocols", 0, "SSLv2 SSLv3 TLSv1 TLSv1.1 TLSv1.2 TLSv1.3"),
    ("access_log", 2, "buffer= gzip gzip= flush= if="),
    (
        "proxy_next_upstream proxy_cache_use_stale",
        0,
        "on off error timeout denied invalid_header updating non_idempotent http_403 http_404 \
         http_429 http_500 http_502 http_503 http_504",
    ),
    (
        "proxy_cookie_flags",
        1,
        "secure nosecure httponly nohttponly samesite= nosamesite",
    ),
    (
        "proxy_cache_path",
        1,
        "levels= use_temp_path= keys_zone= inactive= max_size= min_free= manager_files= \
         manager_sleep= manager_threshold= loader_files= loader_sleep= loader_threshold=",
    ),
    ("gzip_static brotli_static", 0, "on off always"),
    (
        "gzip ssl ssl_reject_handshake ssl_preread underscores_in_headers real_ip_recursive \
         limit_req_dry_run limit_conn_dry_run proxy_intercept_errors proxy_pass_request_headers \
         proxy_pass_request_body proxy_request_buffering proxy_ssl proxy_ssl_verify \
         proxy_buffering sendfile tcp_nopush tcp_nodelay http2",
        0,
        "on off",
    ),
];

/// Returns the number of a directive's free arguments, and the words that may follow them.
fn parameters_of(directive: &Directive) -> Option<(usize, &'static str)> {
    let (_, free, known) = PARAMETERS
        .iter()
        .find(|(names, ..)| is_listed(names, directive.name()))?;
    Some((*free, known))
}

fn name_of(parameter: &str) -> &str {
    parameter.split_inclusive('=').next().unwrap_or_default()
}

/// Gives known parameters their usual spelling, because nginx reads words such as `On` in any case.
pub(super) fn respell(directives: &mut [Directive]) {
    // The entries of a map are no directives.
    for directive in directives.iter_mut().filter(|it| it.name() != "map") {
        respell(&mut directive.block);
        let Some((free, known)) = parameters_of(directive) else {
            continue;
        };

        for written in directive.args.iter_mut().skip(free) {
            let mut known = known.split_whitespace();
            if let Some(usual) = known.find(|it| it.eq_ignore_ascii_case(name_of(written))) {
                written.replace_range(..usual.len(), usual);
            }
        }
    }
}

/// Returns the first parameter of a directive that the converter does not know.
pub(super) fn unknown_parameter(directive: &Directive) -> Option<&str> {
    let (free, known) = parameters_of(directive)?;

    // nginx fills in variables itself.
    let mut written = directive.args.iter().skip(free).map(String::as_str);
    written.find(|written| !is_listed(known, name_of(written)) && !written.starts_with('$'))
}
