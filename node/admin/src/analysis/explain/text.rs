//! Formats the output of `shoal explain` as text: one line for each reason, and the result at the
//! end.

use super::{
    AuthAttempt, ChosenService, ExcludedEndpoint, ExplainVerdict, ExplainedCache, ExplainedLimit,
    ExplainedLimitResult, ExplainedRule, Explanation, OtherRouteReason, ServiceChoiceReason,
};
use std::fmt;

/// The widest column of the table, in characters. Longer cells do not widen their column.
const WIDTH_MAX: usize = 44;

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = TextTable::default();
        let mut reasons = Vec::new();
        if let Some(route) = &self.route {
            let captures: Vec<_> = route
                .captures
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            table.row([
                "route",
                &route.id,
                &route.place,
                &route.matcher,
                &captures.join(" "),
            ]);
        } else if self.understood.is_some() && self.verdict != ExplainVerdict::Health {
            table.row(["route", "-", "", "", ""]);
        }

        for other in &self.others {
            let how = match other.how {
                OtherRouteReason::Over => "  over",
                OtherRouteReason::Not => "  not",
            };
            table.row([how, &other.id, &other.place, &other.matcher, &other.reason]);
        }

        if self.others_left_out > 0 {
            table.row([
                "",
                &format!("and {} more", self.others_left_out),
                "",
                "",
                "",
            ]);
        }

        for AuthAttempt {
            provider,
            result,
            client,
            key,
            reason,
        } in &self.auth
        {
            let named = |what: &str, name: &Option<String>| {
                name.as_ref()
                    .map_or(String::new(), |name| format!("{what} {name}"))
            };

            table.row([
                "auth",
                provider,
                &result.replace('_', " "),
                &named("client", client),
                &named("key", key),
            ]);

            if let Some(reason) = reason {
                reasons.push(format!("{:<LABEL$}{provider}: {reason}", ""));
            }
        }

        for ExplainedRule {
            key,
            text,
            place,
            result,
            reason,
        } in &self.rules
        {
            table.row([
                key,
                &result.replace('_', " "),
                place,
                &text.split_whitespace().collect::<Vec<_>>().join(" "),
                reason.as_deref().unwrap_or_default(),
            ]);
        }

        for limit in &self.limits {
            limit.row(&mut table);
        }

        for (label, text) in self.body.iter().flat_map(|body| body.rows()) {
            table.row([label, &text, "", "", ""]);
        }

        if let Some(cache) = &self.cache {
            cache.rows(&mut table);
            reasons.extend(
                cache
                    .reasons()
                    .map(|reason| format!("{:<LABEL$}cache: {reason}", "")),
            );
        }

        if let Some(service) = &self.service {
            service.rows(&mut table);
        }

        if let Some(head) = &self.head
            && !self.service.iter().any(ChosenService::is_only_queue)
        {
            for (name, value) in &head.headers {
                table.row(["", &format!("{name}: {value}"), "", "", ""]);
            }

            for change in &head.changes {
                table.row([
                    &change.how,
                    &format!("{}: {}", change.what, change.why),
                    "",
                    "",
                    "",
                ]);
            }
        }

        if let Some(calls) = self
            .service
            .as_ref()
            .and_then(|service| service.calls.as_ref())
        {
            table.row(["calls", calls, "", "", ""]);
        }

        table.write(f)?;
        self.answer
            .iter()
            .try_for_each(|answer| writeln!(f, "{:<LABEL$}{}", answer.key, answer.effect))?;
        reasons
            .iter()
            .try_for_each(|reason| writeln!(f, "{reason}"))?;
        self.hint
            .iter()
            .try_for_each(|hint| writeln!(f, "{:<LABEL$}{hint}", "hint"))?;

        let Self {
            config,
            node,
            elapsed_us,
            ..
        } = self;

        let by = match &self.understood {
            Some(understood) => format!("from {} on `{}`", understood.client_ip, self.listener),
            None => format!("on `{}`", self.listener),
        };

        let is_stored = self
            .cache
            .as_ref()
            .is_some_and(|cache| matches!(cache.result.as_deref(), Some("hit" | "stale")));
        let is_queued = self
            .service
            .as_ref()
            .is_some_and(|service| service.queue.is_some());

        let status = self
            .service
            .as_ref()
            .and_then(|service| service.queue_status)
            .unwrap_or(202);
        let verdict: &dyn fmt::Display = match self.verdict {
            _ if is_stored => &"would respond from the cache",
            ExplainVerdict::Forward if self.service.iter().any(ChosenService::is_only_queue) => {
                &format!("would enqueue the request and respond with {status}")
            }
            ExplainVerdict::Forward if self.answer.iter().any(|answer| answer.key == "files") => {
                &"would forward, unless a static file matches"
            }
            ExplainVerdict::Forward if is_queued => {
                &format!("would enqueue the request, respond with {status}, and forward it later")
            }
            _ => &self.verdict,
        };

        writeln!(f, "{:<LABEL$}{verdict}", "verdict")?;
        writeln!(
            f,
            "{:<LABEL$}{by} · config {config} · evaluated on {node} in {elapsed_us} µs",
            ""
        )?;

        self.body.iter().try_for_each(|body| body.write_sent(f))
    }
}

impl fmt::Display for ExplainVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forward => f.write_str("would forward"),
            Self::Respond { status } => write!(f, "would respond with {status}"),
            Self::Redirect { status, location } => {
                write!(f, "would redirect {status} to {location}")
            }
            Self::Account => f.write_str("would show or change the caller's own API keys"),
            Self::Files => f.write_str("would serve a static file, if it exists"),
            Self::Health => f.write_str(
                "would respond directly (a path in the listener's `serve`, an ACME challenge or a \
                 login page)",
            ),
            Self::AwaitsIdentity => f.write_str(
                "depends on the auth provider's response (`shoal explain` does not call \
                 providers)",
            ),
            Self::Reject {
                status,
                code,
                detail,
                retry_after_s,
            } => {
                write!(f, "would reject {status} {code}: {detail}")?;
                retry_after_s.map_or(Ok(()), |seconds| write!(f, " (Retry-After: {seconds})"))?;
                write!(f, ".  shoal error {code}")
            }
        }
    }
}

impl ExplainedLimit {
    fn row(&self, table: &mut TextTable) {
        let answer = match self.answer {
            ExplainedLimitResult::Grant => "grant",
            ExplainedLimitResult::Refusal => "refusal",
            ExplainedLimitResult::ShadowRefusal => "refusal in shadow mode",
            ExplainedLimitResult::Others => "not applicable",
            ExplainedLimitResult::Skipped => "skipped: no key",
            ExplainedLimitResult::Missing => "refusal: no key",
            ExplainedLimitResult::NotAsked => "not checked",
        };

        let mut left = self.remaining.map_or(String::new(), |left| {
            format!("{left} of {} left on this {}", self.burst, self.basis)
        });
        if let Some(seconds) = self.retry_after_s {
            left += &format!(", retry in {seconds} s");
        }

        let key: Vec<_> = self
            .key
            .iter()
            .map(|(name, value)| format!("{name}={}", value.as_deref().unwrap_or("-")))
            .collect();
        table.row([
            "limit",
            &self.name,
            answer,
            &left,
            &format!("{} per {}", self.rate, key.join(" ")),
        ]);
    }
}

impl ExplainedCache {
    fn rows(&self, table: &mut TextTable) {
        if let (Some(result), Some(per)) = (&self.result, &self.per) {
            let state = match self.ttl_s {
                Some(ttl @ 0..) => format!("fresh for {ttl} s"),
                Some(ttl) => format!("stale for {} s", -ttl - 1),
                None => String::new(),
            };

            table.row([
                "cache",
                result,
                &format!("per {per}"),
                &state,
                &self
                    .key
                    .as_ref()
                    .map_or(String::new(), |key| format!("key {key}")),
            ]);
        }

        for (label, tags) in [("  tags", &self.tags), ("purges", &self.purges)]
            .into_iter()
            .filter(|(_, tags)| !tags.is_empty())
        {
            table.row([label, &tags.join(" "), "", "", ""]);
        }
    }

    fn reasons(&self) -> impl Iterator<Item = String> {
        let start = if self.result.as_deref() == Some("bypass") {
            "not cacheable"
        } else {
            "the last response was not cached"
        };

        let credential = "the request has a credential or a cookie, so only responses marked \
                          `public` are cached or served from the cache";
        self.reason
            .iter()
            .map(move |reason| format!("{start}: {reason}"))
            .chain((self.needs_public && self.reason.is_none()).then(|| credential.into()))
    }
}

impl ChosenService {
    /// Whether this service is only a placeholder for a message queue that has no `deliver`
    /// setting.
    fn is_only_queue(&self) -> bool {
        self.queue
            .as_deref()
            .is_some_and(|queue| self.name.strip_prefix("queue:") == Some(queue))
    }

    fn rows(&self, table: &mut TextTable) {
        let endpoint = self.endpoint.as_deref().unwrap_or("no endpoint");
        let of = match self.endpoints {
            1 => "the only endpoint".to_string(),
            all => format!("1 of {all} endpoints, {}", self.balance),
        };

        let shares: Vec<_> = self
            .split
            .iter()
            .map(|(name, weight)| format!("{name} {weight}"))
            .collect();
        let by = match self.by {
            ServiceChoiceReason::Only => String::new(),
            ServiceChoiceReason::Sticky => format!("sticky among {}", shares.join(", ")),
            ServiceChoiceReason::Chance => format!("at random among {}", shares.join(", ")),
        };

        if let Some(queue) = &self.queue {
            table.row(["queue", queue, "", "", ""]);
        }
        if self.is_only_queue() {
            return;
        }

        table.row(["service", &self.name, endpoint, &of, &by]);
        for ExcludedEndpoint {
            endpoint,
            verdict,
            reason,
            tried_in_ms,
        } in &self.left_out
        {
            let again = tried_in_ms.map_or(String::new(), |wait| {
                format!("next attempt in {} s", wait.div_ceil(1_000))
            });
            table.row(["  not", endpoint, verdict, reason, &again]);
        }

        if self.panic {
            table.row([
                "  panic",
                "too few healthy endpoints, routing to unhealthy ones too",
                "",
                "",
                "",
            ]);
        }

        if self.buffers_upload {
            table.row(["upload", "buffered", "", "", ""]);
        }
        if let Some(importance) = &self.importance {
            table.row(["importance", importance, "", "", ""]);
        }

        let method = self
            .method
            .as_ref()
            .map(|method| format!("{method} "))
            .unwrap_or_default();
        table.row(["sends", &format!("{method}{}", self.path), "", "", ""]);
    }
}

const LABEL: usize = 11;

/// Rows with aligned columns.
#[derive(Default)]
struct TextTable {
    rows: Vec<[String; 5]>,
}

impl TextTable {
    fn row(&mut self, cells: [&str; 5]) {
        self.rows.push(cells.map(str::to_string));
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut widths = [0; 5];
        for row in &self.rows {
            // A row with a single cell uses the whole line.
            if row[2..].iter().all(String::is_empty) {
                continue;
            }

            for (width, cell) in widths.iter_mut().zip(row).skip(1) {
                let length = cell.chars().count();
                *width = (*width).max(if length > WIDTH_MAX { 0 } else { length });
            }
        }

        for row in &self.rows {
            let mut line = format!("{:<LABEL$}", row[0]);
            for (cell, width) in row.iter().zip(widths).skip(1) {
                line += &format!("{cell:<width$}  ");
            }
            writeln!(f, "{}", line.trim_end())?;
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn an_explanation_reads_like_this() {
        let other = |id: &str, place: &str, matcher: &str, how, reason: &str| OtherRoute {
            id: id.into(),
            place: place.into(),
            matcher: matcher.into(),
            how,
            reason: reason.into(),
        };

        let explanation = Explanation {
            text: None,
            head: None,
            hint: None,
            cache: None,
            body: None,
            answer: Vec::new(),
            rules: Vec::new(),
            verdict: ExplainVerdict::Forward,
            understood: Some(NormalizedRequest {
                client_ip: Ipv4Addr::LOCALHOST.into(),
                scheme: "http".into(),
                host: "shop.example".into(),
                path: "/v1/stock/42".into(),
            }),
            listener: "main".into(),
            route: Some(MatchedRoute {
                id: "stock".into(),
                place: "shop.toml:110:1".into(),
                matcher: "GET shop.example/v1/stock/{sku}".into(),
                captures: [("sku".to_string(), "42".to_string())].into(),
            }),
            others: vec![
                other(
                    "catch-all",
                    "shop.toml:40:1",
                    "shop.example/v1/**",
                    OtherRouteReason::Over,
                    "less specific path, starting at segment 2",
                ),
                other(
                    "stock-admin",
                    "shop.toml:140:1",
                    "PUT shop.example/v1/stock/{sku}",
                    OtherRouteReason::Not,
                    "method GET does not match",
                ),
            ],
            others_left_out: 3,
            auth: vec![AuthAttempt {
                provider: "partner".into(),
                result: "granted".into(),
                client: Some("acme".into()),
                key: Some("7KqXw2TnB4sP".into()),
                reason: None,
            }],
            limits: vec![ExplainedLimit {
                name: "partner".into(),
                answer: ExplainedLimitResult::Refusal,
                rate: "100/s".into(),
                burst: 100,
                key: vec![
                    ("header:x-tenant".into(), Some("acme".into())),
                    ("host".into(), None),
                ],
                remaining: Some(0),
                retry_after_s: Some(1),
                basis: "node".into(),
            }],
            service: Some(ChosenService {
                calls: None,
                method: None,
                queue: None,
                queue_status: None,
                buffers_upload: false,
                importance: None,
                name: "inventory".into(),
                by: ServiceChoiceReason::Sticky,
                split: vec![("inventory".into(), 90), ("inventory-next".into(), 10)],
                balance: "peak_ewma".into(),
                endpoint: Some("10.2.0.7:9090".into()),
                endpoints: 3,
                left_out: vec![ExcludedEndpoint {
                    endpoint: "10.2.0.9:9090".into(),
                    verdict: "ejected".into(),
                    reason: "consecutive_5xx: answered 503".into(),
                    tried_in_ms: Some(2_400),
                }],
                panic: false,
                path: "/stock/42".into(),
            }),
            config: "a1f3c9".into(),
            node: "west-1".into(),
            elapsed_us: 38,
        };

        let expected = "\
route      stock          shop.toml:110:1  GET shop.example/v1/stock/{sku}           sku=42
  over     catch-all      shop.toml:40:1   shop.example/v1/**                        less specific path, starting at segment 2
  not      stock-admin    shop.toml:140:1  PUT shop.example/v1/stock/{sku}           method GET does not match
           and 3 more
auth       partner        granted          client acme                               key 7KqXw2TnB4sP
limit      partner        refusal          0 of 100 left on this node, retry in 1 s  100/s per header:x-tenant=acme host=-
service    inventory      10.2.0.7:9090    1 of 3 endpoints, peak_ewma               sticky among inventory 90, inventory-next 10
  not      10.2.0.9:9090  ejected          consecutive_5xx: answered 503             next attempt in 3 s
sends      /stock/42
verdict    would forward
           from 127.0.0.1 on `main` · config a1f3c9 · evaluated on west-1 in 38 µs
";
        assert_eq!(explanation.to_string(), expected);

        let json = serde_json::to_string(&explanation).expect("JSON");
        assert_eq!(
            serde_json::from_str::<Explanation>(&json).expect("an explanation"),
            explanation
        );
    }
}
