//! Gives a service nginx's rules for retries and for taking servers out, in place of shoal's
//! defaults.

use super::{Converter, requests::RequestSet, syntax::Directive, values};
use crate::convert::toml_text::{Keys, duration};
use serde_json::{Value, json};

const RETRIES_MAX: usize = 10;

pub(crate) const NO_REPEATED_POST: &str =
    "shoal never retries a POST that may have reached an endpoint, even with `non_idempotent`";

/// Converts nginx's number of tries, where 0 means no limit, into a number of retries.
pub(crate) fn retries_for(tries: usize) -> usize {
    match tries {
        0 => RETRIES_MAX,
        _ => RETRIES_MAX.min(tries - 1),
    }
}

/// Returns how many retries `tries`, a `proxy_next_upstream_tries`, allows among `servers`.
fn allowed_retries(tries: Option<&Directive>, servers: &[&Directive], has_dns_name: bool) -> usize {
    let written = tries.and_then(|tries| tries.arg(0).parse().ok());
    let retries = written.map_or(RETRIES_MAX, retries_for);

    // nginx tries each server at most once, but a DNS name may stand for any number of them.
    if has_dns_name {
        retries
    } else {
        retries.min(retries_for(servers.len()))
    }
}

/// Returns the statuses among the arguments of `proxy_next_upstream`.
pub(crate) fn retried_statuses<'t>(words: impl Iterator<Item = &'t str>) -> Vec<u16> {
    words
        .filter_map(|word| word.strip_prefix("http_")?.parse().ok())
        .collect()
}

/// When nginx takes a server out, and for how long.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FailureRule {
    max_fails: u32,
    fail_timeout_ms: u64,
}

impl FailureRule {
    /// Reads the parameters of a `server`, with nginx's defaults and within shoal's bounds.
    fn from_server(server: &Directive) -> Self {
        let max_fails = server
            .parameter("max_fails")
            .and_then(|count| count.parse().ok());
        let fail_timeout_ms = server
            .parameter("fail_timeout")
            .and_then(values::milliseconds);

        Self {
            max_fails: max_fails.unwrap_or(1).min(10_000),
            fail_timeout_ms: fail_timeout_ms.unwrap_or(10_000).min(3_600_000),
        }
    }
}

impl<'a> Converter<'a> {
    /// Returns the keys for retries and ejection of a service that may have several endpoints.
    /// `servers` are those of its `upstream`, if it has one. If an address is a DNS name
    /// (`has_dns_name`), the number of endpoints is not known.
    pub(super) fn failover(
        &mut self,
        requests: &RequestSet<'a>,
        servers: &[&Directive],
        has_dns_name: bool,
    ) -> Keys {
        let next = requests.scope.one("proxy_next_upstream");
        let tries = requests.scope.one("proxy_next_upstream_tries");
        for directive in [next, tries].into_iter().flatten() {
            self.ledger.converted(&directive.origin);
        }

        // In `stream`, it is only `on` or `off`.
        if let Some(next) = next
            && !self.is_for_stream
        {
            self.note_retry_differences(next);
        }

        let next_args = next.iter().flat_map(|next| &next.args);
        let statuses = retried_statuses(next_args.map(String::as_str));

        let is_off = next.is_some_and(|next| next.has_arg("off"));
        let max = if is_off {
            0
        } else {
            allowed_retries(tries, servers, has_dns_name)
        };

        let mut keys = vec![
            (
                "retry",
                json!({ "max": max, "statuses": statuses, "budget": "100%" }),
            ),
            ("slow_start.window", "0s".into()),
            ("outlier", self.ejection(servers, &statuses)),
        ];

        // nginx does not fall back to the servers that it has taken out, however many they are.
        if servers.len() > 1 {
            keys.push(("panic_threshold", "0%".into()));
        }

        // In nginx, a `backup` server gets requests only while all others are out.
        if servers.iter().any(|server| server.has_arg("backup")) {
            keys.push(("locality", json!({ "spill": 100, "hysteresis": "0s" })));
        }

        keys
    }

    /// Records where shoal retries otherwise than `next`, a `proxy_next_upstream`, asks for.
    fn note_retry_differences(&mut self, next: &Directive) {
        if next.has_arg("non_idempotent") {
            self.ledger.differs(&next.origin, NO_REPEATED_POST);
        }

        let retries_errors_and_timeouts = next.has_arg("error") && next.has_arg("timeout");
        if !next.has_arg("off") && !retries_errors_and_timeouts {
            self.ledger.differs(
                &next.origin,
                "requests are also retried after connection failures and timeouts",
            );
        }
    }

    /// Returns the service's `outlier` table.
    ///
    /// nginx counts failed connections, timeouts, and the `statuses` that it retries. It never
    /// takes its only server out.
    fn ejection(&mut self, servers: &[&Directive], statuses: &[u16]) -> Value {
        let [first, _, ..] = servers else {
            return json!({ "enabled": false });
        };

        let rule = FailureRule::from_server(first);
        if let Some(other) = servers
            .iter()
            .find(|server| FailureRule::from_server(server) != rule)
        {
            self.ledger.differs(
                &other.origin,
                "the first server's `max_fails` and `fail_timeout` apply to all servers",
            );
        }

        if rule.max_fails == 0 || rule.fail_timeout_ms == 0 {
            return json!({ "enabled": false });
        }
        if rule.max_fails > 1 {
            self.ledger.differs(
                &first.origin,
                "only consecutive failures count towards `max_fails`",
            );
        }

        let counts_gateway_errors = [502, 503, 504]
            .iter()
            .all(|status| statuses.contains(status));
        let counts_5xx = counts_gateway_errors && statuses.contains(&500);

        // nginx counts 429 and 5xx as failures, but never 403 or 404.
        let nginx_counts_statuses = statuses.iter().any(|status| *status >= 429);
        if nginx_counts_statuses && !counts_gateway_errors {
            self.ledger.differs(
                &first.origin,
                "statuses listed in `proxy_next_upstream` are retried, but do not cause a server \
                 to be ejected",
            );
        }

        let time = duration(rule.fail_timeout_ms);
        json!({
            "consecutive_local_origin_failure": rule.max_fails,
            "consecutive_gateway_failure": if counts_gateway_errors { rule.max_fails } else { 0 },
            "consecutive_5xx": if counts_5xx { rule.max_fails } else { 0 },
            "success_rate_stdev_factor": 0,
            "base_ejection_time": time,
            "max_ejection_time": time,
            "max_ejection_percent": "100%",
        })
    }
}
