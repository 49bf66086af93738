//! The request headers whose meaning is fixed by a standard or by a product's documentation. Any
//! other header may name the caller or its tenant, so a gap in these lists costs a cache hit or
//! delivers a retry twice, and leaks or loses nothing. The manual has the same lists.

/// The headers that change what the same method, path and body ask for.
pub const QUALIFYING_HEADERS: [&str; 6] = [
    "content-language",
    "content-range",
    "if",
    "if-match",
    "if-none-match",
    "if-unmodified-since",
];

/// Whether a header traces a request or tells of its way, and so differs between a request and its
/// repetition.
#[rustfmt::skip]
pub fn is_of_transit(name: &str) -> bool {
    matches!(
        name,
        // W3C, Zipkin, Jaeger, Sentry, Datadog, New Relic and Elastic.
        "traceparent" | "tracestate" | "baggage" | "b3" | "x-b3-traceid" | "x-b3-spanid"
        | "x-b3-parentspanid" | "x-b3-sampled" | "x-b3-flags" | "uber-trace-id" | "sentry-trace"
        | "x-datadog-trace-id" | "x-datadog-parent-id" | "x-datadog-sampling-priority"
        | "x-datadog-origin" | "x-datadog-tags" | "newrelic" | "elastic-apm-traceparent"
        // Proxies in general.
        | "via" | "cdn-loop" | "x-forwarded-for" | "x-forwarded-proto" | "x-real-ip"
        | "x-original-forwarded-for" | "true-client-ip" | "x-client-ip" | "x-request-id"
        | "x-correlation-id" | "request-id" | "request-context" | "x-request-start" | "x-scheme"
        // AWS, Google Cloud and Azure.
        | "x-amzn-trace-id" | "x-amz-cf-id" | "cloudfront-forwarded-proto"
        | "cloudfront-viewer-address" | "x-cloud-trace-context" | "x-azure-ref" | "x-azure-clientip"
        | "x-azure-socketip" | "x-azure-requestchain" | "x-azure-requestchainv2" | "x-azure-fdid"
        | "x-azure-ja4-fingerprint" | "x-appgw-trace-id" | "x-arr-log-id"
        // Cloudflare, Fastly, Akamai, Varnish, Envoy and Kong.
        | "cf-ray" | "cf-connecting-ip" | "cf-connecting-ipv6" | "cf-pseudo-ipv4" | "cf-visitor"
        | "fastly-client-ip" | "fastly-ff"
        | "fastly-ssl" | "x-timer" | "akamai-origin-hop" | "x-varnish" | "x-envoy-attempt-count"
        | "x-envoy-expected-rq-timeout-ms" | "x-envoy-external-address" | "x-envoy-internal"
        | "x-kong-request-id"
    )
}

/// Whether HTTP or browsers define a header, and it is no credential. An endpoint whose response
/// depends on it has to say so in `Vary`.
#[rustfmt::skip]
pub fn is_standard(name: &str) -> bool {
    matches!(
        name,
        "host" | "accept" | "accept-encoding" | "accept-language" | "accept-charset" | "user-agent"
        | "referer" | "cache-control" | "pragma" | "priority" | "te" | "connection" | "date"
        | "content-length" | "content-type" | "if-none-match" | "if-modified-since" | "if-range"
        | "max-forwards" | "early-data" | "alt-used" | "available-dictionary" | "dictionary-id"
        | "upgrade-insecure-requests" | "dnt" | "sec-gpc" | "save-data" | "purpose" | "sec-purpose"
        | "sec-speculation-tags" | "x-requested-with" | "device-memory" | "downlink" | "dpr" | "ect"
        | "rtt" | "viewport-width" | "width"
    )
    // Client hints (RFC 8942) and fetch metadata have these prefixes to themselves.
    || name.starts_with("sec-ch-")
    || name.starts_with("sec-fetch-")
}
