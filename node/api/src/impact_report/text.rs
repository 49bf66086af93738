//! Formats the report on a configuration change's impact for the terminal. Numbers that are
//! estimated from a sample of the requests are rounded, and marked with "about".

use super::{
    ExampleRequest, Finding, FindingKind, ImpactReport, RequestCount, UNJUDGED_MAX, clipped,
};

impl ImpactReport {
    /// Formats the impact report for the terminal. Each line ends with a line feed, and has no
    /// other control character.
    pub fn text(&self) -> String {
        let mut lines = Vec::new();
        if self.requests.sampled == 0 {
            lines.push("There are no recent requests, so the impact cannot be judged.".to_string());
        } else {
            lines.push(self.basis());
            let (open, changes): (Vec<_>, Vec<_>) = self
                .findings
                .iter()
                .partition(|finding| finding.kind == FindingKind::NotJudged);

            if changes.is_empty() {
                let judged = if open.is_empty() && self.unjudged.is_empty() {
                    ""
                } else {
                    ", as far as they can be judged"
                };

                lines.push(format!(
                    "None of them would be routed, refused or rewritten differently{judged}."
                ));
            }

            for finding in changes.into_iter().chain(open) {
                lines.push(self.sentence(finding));
                lines.extend(client_lines(finding));
                lines.extend(
                    finding
                        .examples
                        .iter()
                        .map(|example| example_line(&example.clipped())),
                );
            }

            if !self.unjudged.is_empty() {
                let named: Vec<String> = self
                    .unjudged
                    .iter()
                    .take(UNJUDGED_MAX)
                    .map(|change| clipped(change))
                    .collect();

                let more = if self.unjudged.len() > UNJUDGED_MAX {
                    ", and more"
                } else {
                    ""
                };

                lines.push(format!(
                    "Changed and not judged: {}{more}.",
                    named.join(", ")
                ));
            }
        }

        if self.nodes_without_sample > 0 {
            let nodes = if self.nodes_without_sample == 1 {
                "node keeps"
            } else {
                "nodes keep"
            };

            lines.push(format!(
                "{} {nodes} no requests: `[telemetry] requests.memory` is 0.",
                self.nodes_without_sample
            ));
        }

        lines.into_iter().map(|line| line + "\n").collect()
    }

    fn basis(&self) -> String {
        let span = match self.oldest_s {
            0..=60 => "minute".to_string(),
            seconds => format!("{} minutes", seconds.div_ceil(60)),
        };

        let RequestCount { sampled, estimated } = self.requests;
        match (sampled, estimated) {
            (1, 1) => format!("Judged by the only request of the last {span}."),
            _ if sampled == estimated => format!(
                "Judged by all {} requests of the last {span}.",
                grouped(sampled)
            ),
            _ => format!(
                "Judged by a sample of {} out of {} requests of the last {span}.",
                grouped(sampled),
                self.requests.text()
            ),
        }
    }

    fn sentence(&self, finding: &Finding) -> String {
        let what = match finding.kind {
            FindingKind::LosesRoute => "would lose their route",
            FindingKind::Refused => "would be newly refused",
            FindingKind::Admitted => "would be newly admitted",
            FindingKind::FindsRoute => "would get a route, and have none today",
            FindingKind::OtherService => "would go to another service",
            FindingKind::OtherAnswer => "would get another answer",
            FindingKind::OtherPath => "would have another path at the endpoint",
            FindingKind::OtherQuery => "would have another query at the endpoint",
            FindingKind::OtherRefusal => "would be refused for another reason",
            FindingKind::OtherRoute => "would take another route, with the same result",
            FindingKind::NotJudged => "cannot be judged in full",
            FindingKind::Other => "would change in a way that this release cannot name",
        };

        let detail = if finding.detail.is_empty() {
            "various".to_string()
        } else {
            clipped(&finding.detail)
        };

        let sampled = if finding.requests.is_exact() {
            String::new()
        } else {
            format!("; {} in the sample", grouped(finding.requests.sampled))
        };

        format!(
            "{} of {} recent requests {what} ({detail}){}{sampled}",
            finding.requests.text(),
            self.requests.text(),
            callers(finding)
        )
    }
}

fn callers(finding: &Finding) -> String {
    let names = finding
        .clients
        .iter()
        .map(|client| clipped(client))
        .collect::<Vec<_>>()
        .join(", ");

    let noun = if finding.clients.len() == 1 {
        "client"
    } else {
        "clients"
    };

    match (finding.clients.is_empty(), finding.has_other_callers) {
        (true, _) => String::new(),
        (false, false) => format!(", all of {noun} {names}"),
        (false, true) => format!(", of {noun} {names} and other callers"),
    }
}

/// Returns a line for each client of a finding, such as "acme sends no `shop` in 31 requests". The
/// client with the most requests is first.
fn client_lines(finding: &Finding) -> impl Iterator<Item = String> {
    let mut clients = if finding.habit.is_empty() {
        Vec::new()
    } else {
        Vec::from_iter(&finding.by_client)
    };
    clients.sort_by_key(|(_, count)| std::cmp::Reverse(count.estimated));

    clients.into_iter().map(|(client, count)| {
        let who = if client.is_empty() {
            "somebody without credentials".to_string()
        } else {
            clipped(client)
        };

        format!(
            "    {who} {} in {} request{}",
            clipped(&finding.habit),
            count.text(),
            if count.estimated == 1 { "" } else { "s" }
        )
    })
}

fn example_line(example: &ExampleRequest) -> String {
    let ExampleRequest {
        method,
        host,
        path,
        client,
        route_before,
        route_after,
        endpoint_paths,
    } = example;
    let mut line = format!("    {method} {host}{path}");
    if let Some(client) = client {
        line += &format!("  client {client}");
    }

    let [before, after] =
        [route_before, route_after].map(|route| route.as_deref().unwrap_or("(none)"));
    line += &if before == after {
        format!("  route {before}")
    } else {
        format!("  route {before} -> {after}")
    };

    if let Some((before, after)) = endpoint_paths {
        line += &format!("  at the endpoint {before} -> {after}");
    }

    line
}

impl RequestCount {
    fn is_exact(self) -> bool {
        self.sampled == self.estimated
    }

    /// Formats a number of requests. An estimate is rounded to two significant digits.
    fn text(self) -> String {
        if self.is_exact() {
            return grouped(self.estimated);
        }

        let unit = 10_u64.pow(self.estimated.max(1).ilog10().saturating_sub(1));
        format!(
            "about {}",
            grouped(self.estimated.saturating_add(unit / 2) / unit * unit)
        )
    }
}

/// Formats a number with commas between the thousands.
fn grouped(number: u64) -> String {
    if number < 1_000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1_000), number % 1_000)
    }
}
