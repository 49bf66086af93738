//! Gives a service nginx's rules for retries and for taking servers out, in place of shoal's
//! defaults.

use super::{Converter, requests::RequestSet, syntax::Directive, values};
use crate::convert::toml_text::Keys;
use serde_json::{Value, json};

const RETRIES_MAX: usize = 10;

pub(crate) const NO_REPEATED_POST: &str =
    "shoal never repeats a POST that an endpoint may have seen, also with `non_idempotent`";

/// Converts a number of tries, where 0 means no limit.
pub(crate) fn retries_for(tries: usize) -> usize {
    tries.wrapping_sub(1).min(RETRIES_MAX)
}

/// Returns the statuses among the arguments of `proxy_next_upstream`.
pub(crate) fn retried_statuses<'t>(words: impl Iterator<Item = &'t str>) -> Vec<u16> {
    words
        .filter_map(|word| word.strip_prefix("http_")?.parse().ok())
        .collect()
}

impl<'a> Converter<'a> {
    /// Returns the keys of a service that may have several endpoints. `servers` are those of its
    /// `upstream`, if it has one. If one of them is a name (`has_name`), the number of endpoints is
    /// not known.
    pub(super) fn failover(
        &mut self,
        requests: &RequestSet<'a>,
        servers: &[&Directive],
        has_name: bool,
    ) -> Keys {
        let [next, tries] = ["proxy_next_upstream", "proxy_next_upstream_tries"]
            .map(|name| requests.scope.one(name));
        for directive in [next, tries].into_iter().flatten() {
            self.ledger.converted(&directive.origin);
        }

        let is_off = next.is_some_and(|it| it.has_arg("off"));
        if let Some(next) = next {
            if next.has_arg("non_idempotent") {
                self.ledger.differs(&next.origin, NO_REPEATED_POST);
            }

            if !(is_off || next.has_arg("error") && next.has_arg("timeout")) {
                self.ledger.differs(
                    &next.origin,
                    "a request is also repeated after a failed connection and after a timeout",
                );
            }
        }

        let statuses = retried_statuses(next.iter().flat_map(|it| &it.args).map(String::as_str));
        let allowed = retries_for(tries.and_then(|it| it.arg(0).parse().ok()).unwrap_or(0));
        let max = if is_off {
            0
        } else {
            allowed.min(retries_for(if has_name { 0 } else { servers.len() }))
        };

        let mut keys = vec![
            (
                "retry",
                json!({ "max": max, "statuses": statuses, "budget": "100%" }),
            ),
            ("slow_start.window", "0s".into()),
            ("outlier", self.ejection(servers, &statuses)),
        ];
        keys.extend((servers.len() > 1).then(|| ("panic_threshold", "0%".into())));

        // A backup gets requests only while no other server does.
        keys.extend(
            servers
                .iter()
                .any(|it| it.has_arg("backup"))
                .then(|| ("locality", json!({ "spill": 100, "hysteresis": "0s" }))),
        );

        keys
    }

    /// nginx counts failed connections, timeouts, and the `statuses` that it retries. It never
    /// takes its only server out.
    fn ejection(&mut self, servers: &[&Directive], statuses: &[u16]) -> Value {
        let rule = |server: &Directive| {
            let fails: u32 = server
                .parameter("max_fails")
                .and_then(|it| it.parse().ok())
                .unwrap_or(1);
            (
                fails.min(10_000),
                server
                    .parameter("fail_timeout")
                    .and_then(values::milliseconds)
                    .unwrap_or(10_000)
                    .min(3_600_000),
            )
        };

        let [first, _, ..] = servers else {
            return json!({ "enabled": false });
        };

        let (fails, time) = rule(first);
        if let Some(other) = servers.iter().find(|it| rule(it) != (fails, time)) {
            self.ledger.differs(
                &other.origin,
                "`max_fails` and `fail_timeout` of the first server hold for all",
            );
        }

        if fails == 0 || time == 0 {
            return json!({ "enabled": false });
        }

        if fails > 1 {
            self.ledger.differs(
                &first.origin,
                "only failures in a row count towards `max_fails`",
            );
        }

        let after = |counted: &[u16]| {
            if counted.iter().all(|status| statuses.contains(status)) {
                fails
            } else {
                0
            }
        };

        if statuses.iter().any(|status| *status >= 429) && after(&[502, 503, 504]) == 0 {
            self.ledger.differs(
                &first.origin,
                "the statuses of `proxy_next_upstream` are retried, and take no server out",
            );
        }

        let time = crate::convert::toml_text::duration(time);
        json!({
            "consecutive_local_origin_failure": fails,
            "consecutive_gateway_failure": after(&[502, 503, 504]),
            "consecutive_5xx": after(&[500, 502, 503, 504]),
            "success_rate_stdev_factor": 0,
            "base_ejection_time": time,
            "max_ejection_time": time,
            "max_ejection_percent": "100%",
        })
    }
}
