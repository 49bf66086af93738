//! The tables `health`, `outlier` and `breaker` of a service.

use super::{
    endpoint::is_authority,
    quantity::BoundedInt,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::SpannedList,
    value_schema::{TextSchema, ValueSchema},
};
use config::{Ratio, StatusRange, problem::codes};
use http::HeaderValue;
use std::{sync::Arc, time::Duration};
use strum::{EnumString, IntoStaticStr, VariantNames};
use toml::de::DeValue;

const COUNT_MAX: i64 = u32::MAX as i64;

section! {
    /// Active health checks. Each node sends its own probes.
    HealthTable {
        /// Type of health check probe. `http` sends a GET request, `tcp` opens a connection, `grpc`
        /// calls `grpc.health.v1`.
        kind: ProbeKeyword = "http",
        /// Path that `http` probes request; required for `http`. It should fail only if the
        /// endpoint itself is broken: a check of shared dependencies marks all endpoints unhealthy
        /// at once.
        path: ProbePath,
        /// `Host` header of `http` probes. Default: the endpoint's host.
        host: ProbeHost,
        /// Response statuses with which an `http` probe passes, as numbers and ranges. Default:
        /// `"200-299"`.
        statuses: SpannedList<StatusRangeValue>,
        /// String that the first 64 KiB of the response body must contain for an `http` probe to
        /// pass.
        body: SharedStr,
        /// Service name that `grpc` probes check. Default: the endpoint as a whole.
        grpc_service: SharedStr,
        /// Port to which probes are sent. Default: the endpoint's port.
        port: BoundedInt<1, 65_535>,
        /// Time between two probes of an endpoint, at least 100 ms. In a cluster, all but one node
        /// of each region wait up to ten times as long, except after a member has reported a
        /// failure, or while a probe result contradicts the endpoint's last known state.
        interval: Duration as LongTime = "5s",
        /// Random variation of the probe interval, so that nodes do not probe at the same time.
        jitter: Ratio = "10%",
        /// Timeout of a probe, at most `interval`. If it is too short, busy endpoints are marked
        /// unhealthy.
        timeout: Duration = "1s",
        /// Number of consecutive failed probes after which an endpoint is marked unhealthy. With 1,
        /// a single lost packet is enough.
        unhealthy: BoundedInt<1, 100> = 3,
        /// Number of consecutive successful probes after which an unhealthy endpoint is marked
        /// healthy. Endpoints that fail repeatedly need more.
        healthy: BoundedInt<1, 100> = 2,
    }
}

section! {
    /// Passive health checks. Names and meanings are those of Envoy's outlier detection.
    OutlierTable {
        /// Whether outlier detection ejects endpoints whose requests fail.
        enabled: bool = true,
        /// Number of consecutive 5xx responses or connection failures after which an endpoint is
        /// ejected; `0` turns this off.
        consecutive_5xx: BoundedInt<0, 10_000> = 5,
        /// Number of consecutive 502, 503 or 504 responses or connection failures after which an
        /// endpoint is ejected; `0` turns this off.
        consecutive_gateway_failure: BoundedInt<0, 10_000> = 5,
        /// Number of consecutive connection failures (failed connects, timeouts or interrupted
        /// responses) after which an endpoint is ejected; `0` turns this off.
        consecutive_local_origin_failure: BoundedInt<0, 10_000> = 5,
        /// How often the success rates of endpoints are compared. Each interval without a new
        /// ejection also reduces an endpoint's count of ejections by one.
        interval: Duration as LongTime = "10s",
        /// Duration of an ejection; it is multiplied by the number of consecutive ejections.
        /// Afterwards, a few requests test the endpoint (`breaker.half_open`).
        base_ejection_time: Duration = "5s",
        /// Maximum duration of an ejection, at most one hour.
        max_ejection_time: Duration = "300s",
        /// Random extension of an ejection, so that endpoints do not return on all nodes at once.
        max_ejection_time_jitter: Ratio = "10%",
        /// Maximum share of endpoints that may be ejected or unhealthy at once, rounded down. It
        /// has no effect beyond what `panic_threshold` allows.
        max_ejection_percent: Ratio = "50%",
        /// Minimum number of endpoints that stay in use even if their requests fail. Only endpoints
        /// that cannot be connected to are ejected beyond that.
        min_healthy: BoundedInt<0, { COUNT_MAX }> = 1,
        /// Minimum number of endpoints that must reach `success_rate_request_volume` before success
        /// rates are compared.
        success_rate_minimum_hosts: BoundedInt<2, { COUNT_MAX }> = 5,
        /// Minimum number of requests per `interval` that an endpoint needs for its success rate to
        /// be compared.
        success_rate_request_volume: BoundedInt<1, { COUNT_MAX }> = 100,
        /// Ejects endpoints whose success rate is this many thousandths of a standard deviation,
        /// and at least 5 percentage points, below the mean. Among five endpoints, none can be more
        /// than 1.79 standard deviations below it. `0` turns this off.
        success_rate_stdev_factor: BoundedInt<0, 100_000> = 1900,
        /// Share of failed requests per `interval` at which an endpoint is ejected. Default: off.
        failure_percentage_threshold: Ratio,
        /// Minimum number of endpoints that must reach `failure_percentage_request_volume` before
        /// `failure_percentage_threshold` applies.
        failure_percentage_minimum_hosts: BoundedInt<1, { COUNT_MAX }> = 5,
        /// Minimum number of requests per `interval` that an endpoint needs for
        /// `failure_percentage_threshold` to apply to it.
        failure_percentage_request_volume: BoundedInt<1, { COUNT_MAX }> = 50,
        /// Whether successful active health checks end an ejection early. This takes
        /// `health.healthy` consecutive probes, multiplied by the number of consecutive ejections.
        successful_active_health_check_uneject_host: bool = true,
    }
}

section! {
    /// Limits on requests in flight, and a circuit breaker for each endpoint.
    BreakerTable {
        /// Maximum number of concurrent requests to the service; further requests get 503. Default:
        /// unlimited.
        max_requests: BoundedInt<1, { COUNT_MAX }>,
        /// Maximum number of concurrent requests to one endpoint; further requests go to other
        /// endpoints. Default: unlimited.
        max_requests_per_endpoint: BoundedInt<1, { COUNT_MAX }>,
        /// Maximum number of requests that wait for a connection while all `pool.max_connections`
        /// are busy; further requests get 503.
        max_waiting: BoundedInt<0, { COUNT_MAX }> = 1024,
        /// Share of failed requests at which an endpoint's circuit breaker opens. The endpoint then
        /// gets no requests, even if no other endpoint is left. Default: off.
        error_ratio: Ratio,
        /// Time over which `error_ratio` is measured, at most one hour.
        window: Duration = "10s",
        /// Minimum number of requests within `window` before `error_ratio` applies.
        min_requests: BoundedInt<1, 1_000_000> = 20,
        /// How long an open circuit breaker keeps requests from its endpoint. The time doubles with
        /// each consecutive opening.
        open: Duration = "5s",
        /// Maximum time for which a circuit breaker stays open, at most one hour.
        open_max: Duration = "60s",
        /// Number of test requests that an endpoint gets after its circuit breaker was open or it
        /// was ejected. If all succeed, it returns to service; if one fails, it is taken out again
        /// for longer.
        half_open: BoundedInt<1, 32> = 3,
    }
}

/// The kind of a probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum ProbeKeyword {
    Http,
    Tcp,
    Grpc,
}

impl ProbeKeyword {
    pub(crate) fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The path that an HTTP health probe requests, with an optional query.
#[derive(Clone, Debug)]
pub(crate) struct ProbePath(pub(crate) Arc<str>);

impl ConfigValue for ProbePath {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a path",
            example: "/healthz",
            pattern: Some("^/[^ #]*$"),
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;

        // hyper would silently drop a fragment.
        if !text.starts_with('/')
            || text.contains('#')
            || text.parse::<http::uri::PathAndQuery>().is_err()
        {
            let message = format!("invalid health check path `{text}`");
            r.problems.error(codes::BAD_TEXT, node.at, message).help(
                "use a path that starts with a slash, with an optional query, for example \
                 \"/healthz?deep=no\"",
            );
            return None;
        }

        Some(Self(text.into()))
    }
}

/// The `Host` header of an HTTP health probe: a host with an optional port.
#[derive(Clone, Debug)]
pub(crate) struct ProbeHost(pub(crate) HeaderValue);

impl ConfigValue for ProbeHost {
    fn schema() -> ValueSchema {
        ValueSchema::text("a host", "shop.example.com")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let host = if is_authority(text) {
            config::header_text(text).ok()
        } else {
            None
        };

        if host.is_none() {
            r.problems
                .error(codes::BAD_HOST, node.at, format!("invalid host `{text}`"))
                .help("use a host name such as \"shop.example.com\"");
        }

        host.map(Self)
    }
}

/// A status or a range of statuses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusRangeValue(pub(crate) StatusRange);

impl StatusRangeValue {
    pub(crate) const OK: StatusRange = StatusRange {
        first: 200,
        last: 299,
    };

    fn parse(text: &str) -> Option<StatusRange> {
        let (first, last) = text.split_once('-')?;
        let number = |text: &str| {
            if text.len() == 3 && text.bytes().all(|b| b.is_ascii_digit()) {
                text.parse().ok()
            } else {
                None
            }
        };

        let (first, last) = (number(first)?, number(last)?);
        ((100..=last).contains(&first) && last <= 599).then_some(StatusRange { first, last })
    }
}

impl ConfigValue for StatusRangeValue {
    fn schema() -> ValueSchema {
        let range = TextSchema {
            what: "a status range",
            example: "200-299",
            pattern: Some("^[1-5][0-9]{2}-[1-5][0-9]{2}$"),
        };
        ValueSchema::Any(vec![
            BoundedInt::<100, 599>::schema(),
            ValueSchema::Text(range),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Integer(_) => {
                let status = BoundedInt::<100, 599>::read(node, r)?.get();
                Some(Self(StatusRange {
                    first: status,
                    last: status,
                }))
            }
            DeValue::String(text) => {
                let range = Self::parse(text);
                if range.is_none() {
                    let problem = r.problems.error(
                        codes::BAD_STATUS,
                        node.at,
                        format!("invalid status range `{text}`"),
                    );
                    problem.help("use a range such as \"200-299\", or a single unquoted status");
                }

                range.map(Self)
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}
