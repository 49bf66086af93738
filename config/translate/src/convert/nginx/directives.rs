//! Lists the nginx directives that the converter knows. If a block has an unknown directive, the
//! routes made from it refuse all requests.

/// The kind of nginx block that a directive stands in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockKind {
    Main,
    Http,
    Server,
    Location,
    If,
    LimitExcept,
    Upstream,
    Stream,
    StreamServer,
}

impl BlockKind {
    /// Returns the letter that stands for this kind in [`CONVERTED`].
    fn letter(self) -> char {
        match self {
            Self::Main => 'm',
            Self::Http => 'h',
            Self::Server => 's',
            Self::Location => 'l',
            Self::If => 'i',
            Self::LimitExcept => 'x',
            Self::Upstream => 'u',
            Self::Stream => 't',
            Self::StreamServer => 'v',
        }
    }
}

/// What the converter does with a directive.
pub(super) enum Treatment {
    /// The nginx directive is supported. It is converted later, by the code for the feature that it
    /// configures.
    Converted,
    /// The directive only tunes nginx, or asks for what shoal does anyway.
    Needless,
    /// shoal does something similar. The text says how it differs.
    Differs(&'static str),
    /// The directive is dropped, and is known not to protect anything.
    Lost(&'static str),
    /// The routes made from the directive's block answer 503, for this reason.
    Closes(&'static str),
}

/// The directives that are converted. A row has the blocks that may contain them (one
/// [`BlockKind::letter`] each), the minimum and maximum number of arguments, and their names.
#[rustfmt::skip]
const CONVERTED: &[(&str, usize, usize, &str)] = &[
    ("m", 0, 0, "http stream"),
    ("ht", 0, 0, "server"),
    ("ht", 1, 1, "upstream"),
    ("ht", 2, 2, "map"),
    ("ht", 1, 2, "geo"),
    ("h", 2, MANY, "proxy_cache_path"),
    ("hsl", 1, 2, "client_body_timeout send_timeout keepalive_timeout"),
    (
        "hsli",
        1,
        MANY,
        "more_set_headers more_clear_headers more_set_input_headers more_clear_input_headers",
    ),
    ("h", 2, 4, "limit_req_zone limit_conn_zone"),
    ("sv", 1, MANY, "listen server_name"),
    ("hsl", 0, 1, "types"),
    ("sl", 1, 2, "location"),
    ("sl", 1, MANY, "if"),
    ("sl", 2, MANY, "try_files"),
    ("sli", 0, 0, "break"),
    ("sli", 1, 2, "return"),
    ("sli", 2, 2, "set set_escape_uri"),
    ("sli", 2, 3, "rewrite"),
    ("l", 0, 0, "internal"),
    ("l", 1, 1, "alias"),
    ("l", 1, MANY, "limit_except"),
    ("lix", 1, 1, "proxy_pass grpc_pass"),
    ("hslx", 1, 1, "allow deny auth_basic auth_basic_user_file"),
    (
        "hs",
        1,
        1,
        "ssl ssl_certificate ssl_certificate_key ssl_verify_client ssl_client_certificate \
         ssl_crl \
         ssl_reject_handshake underscores_in_headers",
    ),
    ("hstv", 1, MANY, "ssl_protocols"),
    ("hsli", 1, 1, "root gzip add_header_inherit"),
    ("hsli", 1, 2, "expires"),
    ("hsli", 2, 3, "add_header"),
    ("hsli", 2, MANY, "error_page"),
    ("hslixtv", 1, MANY, "access_log"),
    (
        "hsl",
        1,
        1,
        "auth_request satisfy client_max_body_size default_type gzip_static brotli_static \
         limit_req_status limit_conn_status limit_req_dry_run set_real_ip_from real_ip_header \
         real_ip_recursive proxy_cache proxy_hide_header grpc_hide_header proxy_intercept_errors \
         proxy_method proxy_connect_timeout proxy_read_timeout grpc_connect_timeout \
         grpc_read_timeout proxy_pass_request_headers proxy_pass_request_body proxy_http_version \
         proxy_request_buffering proxy_next_upstream_tries proxy_ssl_verify proxy_ssl_name \
         proxy_ssl_trusted_certificate proxy_ssl_certificate proxy_ssl_certificate_key",
    ),
    ("hsl", 1, 2, "proxy_redirect proxy_cookie_path proxy_cookie_domain"),
    ("hsl", 2, 2, "proxy_set_header grpc_set_header auth_request_set limit_conn"),
    (
        "hsl",
        1,
        MANY,
        "index limit_req proxy_next_upstream proxy_cookie_flags proxy_cache_valid proxy_cache_key \
         proxy_cache_bypass proxy_no_cache proxy_cache_use_stale",
    ),
    ("u", 0, 2, "least_conn least_time ip_hash hash random"),
    ("u", 1, MANY, "sticky"),
    ("u", 1, MANY, "server keepalive_timeout"),
    ("t", 2, 2, "limit_conn_zone"),
    ("v", 1, 1, "proxy_pass"),
    ("v", 2, 2, "set"),
    ("tv", 2, 2, "limit_conn"),
    ("tv", 1, MANY, "ssl_alpn"),
    (
        "tv",
        1,
        1,
        "allow deny set_real_ip_from proxy_connect_timeout proxy_next_upstream \
         proxy_next_upstream_tries proxy_ssl_verify proxy_ssl_name proxy_ssl_trusted_certificate \
         proxy_ssl_certificate proxy_ssl_certificate_key ssl_certificate ssl_certificate_key \
         ssl_verify_client ssl_client_certificate ssl_crl ssl_reject_handshake \
         limit_conn_dry_run proxy_timeout proxy_protocol proxy_ssl ssl_preread preread_timeout \
         ssl_handshake_timeout",
    ),
];

const MANY: usize = usize::MAX;

/// The directives that tune nginx itself, or ask for what shoal does anyway.
const NEEDLESS: &str = "user worker_processes worker_rlimit_nofile worker_rlimit_core \
                        worker_priority worker_cpu_affinity worker_shutdown_timeout pid daemon \
                        master_process events env load_module pcre_jit thread_pool \
                        timer_resolution lock_file error_log log_not_found log_subrequest \
                        rewrite_log uninitialized_variable_warn limit_req_log_level \
                        limit_conn_log_level types_hash_max_size types_hash_bucket_size \
                        server_names_hash_max_size server_names_hash_bucket_size map_hash_max_size \
                        map_hash_bucket_size variables_hash_max_size variables_hash_bucket_size \
                        proxy_headers_hash_max_size proxy_headers_hash_bucket_size sendfile \
                        sendfile_max_chunk tcp_nopush tcp_nodelay aio directio output_buffers \
                        postpone_output open_file_cache open_file_cache_valid \
                        open_file_cache_min_uses open_file_cache_errors open_log_file_cache \
                        server_tokens reset_timedout_connection lingering_close lingering_time \
                        lingering_timeout http2 http2_push_preload resolver_timeout zone keepalive \
                        keepalive_disable keepalive_requests keepalive_time \
                        client_body_buffer_size client_header_buffer_size client_body_temp_path \
                        proxy_temp_path fastcgi_temp_path uwsgi_temp_path scgi_temp_path \
                        gzip_types gzip_vary gzip_proxied gzip_comp_level gzip_min_length \
                        gzip_buffers gzip_http_version gzip_disable ssl_session_cache \
                        ssl_session_timeout ssl_session_tickets ssl_prefer_server_ciphers \
                        ssl_buffer_size ssl_dhparam ssl_trusted_certificate proxy_ssl_server_name \
                        proxy_ssl_session_reuse proxy_ssl_verify_depth proxy_buffering \
                        proxy_buffers proxy_buffer_size proxy_busy_buffers_size \
                        proxy_max_temp_file_size proxy_temp_file_write_size proxy_socket_keepalive \
                        proxy_send_timeout proxy_pass_header grpc_send_timeout grpc_buffer_size \
                        grpc_socket_keepalive proxy_cache_lock proxy_cache_lock_timeout \
                        proxy_cache_revalidate proxy_cache_min_uses proxy_cache_background_update \
                        proxy_cache_lock_age split_clients aio_write read_ahead request_pool_size \
                        connection_pool_size msie_padding ssl_ocsp_cache ssl_stapling_responder \
                        http2_max_field_size http2_max_header_size http2_max_requests \
                        http2_max_concurrent_streams http2_chunk_size http2_body_preread_size \
                        http2_recv_timeout http2_idle_timeout client_body_in_single_buffer \
                        fastcgi_buffers fastcgi_buffer_size fastcgi_read_timeout \
                        fastcgi_cache_path uwsgi_read_timeout recursive_error_pages \
                        working_directory keepalive_min_timeout ssl_object_cache_inheritable \
                        ssl_certificate_cache proxy_ssl_certificate_cache \
                        grpc_ssl_certificate_cache ssl_certificate_compression proxy_socket_rcvbuf \
                        proxy_socket_sndbuf grpc_socket_rcvbuf grpc_socket_sndbuf json_max_depth \
                        add_trailer_inherit worker_connections use multi_accept accept_mutex \
                        accept_mutex_delay debug_connection worker_aio_requests epoll_events";

/// Pairs of an argument and the nginx directives that, with this argument, ask for what shoal does
/// anyway.
const NEEDLESS_WITH: [(&str, &str); 2] = [
    (
        "on",
        "etag chunked_transfer_encoding merge_slashes ignore_invalid_headers absolute_redirect",
    ),
    (
        "off",
        "port_in_redirect server_name_in_redirect ssl_early_data disable_symlinks \
         proxy_force_ranges gunzip ssi",
    ),
];

/// The directives for which shoal does something similar, each with how it differs.
#[rustfmt::skip]
const DIFFERENT: &[(&str, &str)] = &[
    (
        "log_format",
        "shoal logs JSON to standard output; see `format` in `[telemetry.access_log]`",
    ),
    (
        "client_header_timeout large_client_header_buffers max_headers",
        "the listener's `bounds` apply instead",
    ),
    ("early_hints", "an endpoint's early hints are passed on without a condition"),
    ("proxy_pass_trailers", "an endpoint's trailers are always passed on"),
    ("client_body_early_read", "the route is chosen before the body is read"),
    ("etag", "static files are always served with an `ETag`"),
    ("chunked_transfer_encoding", "responses of unknown length always use chunked encoding"),
    (
        "if_modified_since max_ranges proxy_force_ranges",
        "shoal handles conditional and single-range requests for files and cached responses, and \
         forwards all others",
    ),
    ("ignore_invalid_headers", "requests with an invalid header name are rejected with 400"),
    ("ssl_early_data", "TLS early data (0-RTT) is not supported"),
    (
        "ssl_ecdh_curve ssl_conf_command proxy_ssl_protocols proxy_ssl_ciphers",
        "shoal uses the TLS versions, cipher suites and key exchange groups that rustls supports",
    ),
    (
        "ssl_ciphers",
        "shoal only accepts cipher suites with forward secrecy and authenticated encryption; see \
         `tls.ciphers`",
    ),
    ("ssl_verify_depth", "this limit on the depth of client certificate chains is not enforced"),
    ("resolver", "shoal uses the system's DNS servers"),
    ("proxy_cache_methods", "only responses to GET and HEAD are cached"),
    (
        "proxy_next_upstream_timeout",
        "retries have no timeout of their own; use `retry.max` and `deadlines.total`",
    ),
    (
        "absolute_redirect",
        "redirects are always absolute; if a proxy in front of shoal terminates TLS, add it to \
         `trusted_proxies`",
    ),
    (
        "port_in_redirect server_name_in_redirect",
        "same-host redirects keep the host and port of the request",
    ),
    ("merge_slashes", "slashes are always merged before route matching; see `double_slash`"),
    ("proxy_ignore_headers", "the cache always honors the endpoint's response headers"),
    (
        "proxy_ignore_client_abort",
        "a request is canceled 10s after the caller disconnects; see `bounds.half_closed`",
    ),
    (
        "charset charset_types",
        "the endpoint's `Content-Type` is passed through unchanged, and text files are served as \
         UTF-8",
    ),
];

/// The directives that are dropped, each with what shoal lacks.
#[rustfmt::skip]
const LOST: &[(&str, &str)] = &[
    ("mail", "shoal has no mail proxy"),
    ("ssl_stapling ssl_stapling_verify", "OCSP stapling is not supported"),
    ("stub_status", "use shoal's metrics or `shoal requests` instead"),
    (
        "autoindex autoindex_exact_size autoindex_localtime autoindex_format",
        "directory listings are not supported",
    ),
    ("mirror mirror_request_body", "set the route's `mirror` to a service instead"),
    ("brotli brotli_types brotli_comp_level", "set `compress = true` to enable Brotli"),
    ("http3 quic_retry quic_gso quic_bpf", "HTTP/3 is not supported"),
    ("ssl_ech_file", "Encrypted ClientHello is not supported"),
    ("gunzip", "shoal does not decompress responses"),
    (
        "sub_filter sub_filter_once sub_filter_types sub_filter_last_modified",
        "text substitution in response bodies is not supported",
    ),
    ("limit_rate limit_rate_after proxy_limit_rate", "shoal does not limit bandwidth"),
];

/// Decides what becomes of the directive `name` with these arguments in this kind of block.
pub(super) fn treatment(name: &str, args: &[String], block: BlockKind) -> Treatment {
    let is_in_stream = matches!(block, BlockKind::Stream | BlockKind::StreamServer);
    if is_in_stream && let Some(treatment) = treatment_in_stream(name, args) {
        return treatment;
    }

    let mut forms = CONVERTED
        .iter()
        .filter(|(.., names)| is_listed(names, name))
        .peekable();
    if forms.peek().is_some() {
        let fits = forms.any(|(blocks, least, most, _)| {
            blocks.contains(block.letter()) && (*least..=*most).contains(&args.len())
        });
        return if fits {
            Treatment::Converted
        } else {
            Treatment::Closes(
                "directive is not allowed here, or has an invalid number of arguments",
            )
        };
    }

    let has_needless_argument = NEEDLESS_WITH
        .iter()
        .any(|(arg, names)| args == [*arg] && is_listed(names, name));
    if has_needless_argument {
        return Treatment::Needless;
    }

    if let Some(how) = explanation(DIFFERENT, name) {
        return Treatment::Differs(how);
    }
    if let Some(what) = explanation(LOST, name) {
        return if args == ["off"] {
            Treatment::Needless
        } else {
            Treatment::Lost(what)
        };
    }
    if is_listed(NEEDLESS, name) {
        return Treatment::Needless;
    }

    treatment_by_module(name)
}

/// Decides about the directives that are not converted, and that only `stream` has or that mean
/// something else there.
fn treatment_in_stream(name: &str, args: &[String]) -> Option<Treatment> {
    let is_off = args == ["off"] || args == ["0"];

    Some(match name {
        "proxy_half_close" | "preread_buffer_size" | "proxy_requests" | "proxy_responses" => {
            Treatment::Needless
        }
        "proxy_bind" | "proxy_download_rate" | "proxy_upload_rate" if is_off => Treatment::Needless,
        "proxy_protocol_timeout" => Treatment::Differs("the listener's `bounds` apply instead"),
        "proxy_download_rate" | "proxy_upload_rate" => {
            Treatment::Lost("shoal does not limit bandwidth")
        }
        "proxy_ssl_alpn" => Treatment::Differs(
            "endpoints are offered the protocol that the caller has chosen; see the tunnel's `alpn`",
        ),
        "health_check" | "health_check_timeout" | "match" => {
            Treatment::Lost("set the service's `health` instead")
        }
        "status_zone" => Treatment::Lost("use shoal's metrics instead"),
        "proxy_bind" => Treatment::Closes(
            "shoal cannot choose its source address, by which endpoints may grant access",
        ),
        "return" => Treatment::Closes("a tunnel cannot send a response of its own"),
        "pass" => Treatment::Closes(
            "shoal cannot hand a connection to another listener; tunnels with `host` can share a \
             listener with routes instead",
        ),
        _ => return None,
    })
}

/// Decides about a directive that no table lists, by the nginx module that its name suggests.
fn treatment_by_module(name: &str) -> Treatment {
    if name.starts_with("opentracing") || name.starts_with("opentelemetry") {
        Treatment::Differs("configure tracing in `[telemetry]`")
    } else if name.contains("lua") || name.starts_with("js_") || name.starts_with("perl") {
        Treatment::Closes("scripting is not supported")
    } else if name.starts_with("tunnel_") {
        Treatment::Closes("shoal is no forward proxy, and refuses CONNECT")
    } else if name == "json_set" {
        Treatment::Closes(
            "variables cannot be read from JSON; see a route's `lookup` and `require`",
        )
    } else if name == "ssi" || name.starts_with("ssi_") {
        Treatment::Closes(
            "server-side includes are not supported; SSI commands would be exposed to callers",
        )
    } else if name.starts_with("fastcgi_")
        || name.starts_with("uwsgi_")
        || name.starts_with("scgi_")
    {
        Treatment::Closes("shoal only supports HTTP endpoints, not FastCGI, uwsgi or SCGI")
    } else {
        Treatment::Closes("unknown directive that may affect security")
    }
}

/// Whether `name` is among `names`, which are separated by spaces.
pub(super) fn is_listed(names: &str, name: &str) -> bool {
    names.split_whitespace().any(|listed| listed == name)
}

fn explanation(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    let (_, text) = table.iter().find(|(names, _)| is_listed(names, name))?;
    Some(text)
}
