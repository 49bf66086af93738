//! Writes a shoal limit for each path through a tree of Envoy rate limit descriptors, and a comment
//! wherever shoal behaves differently.

use super::{Descriptor, Domain, EnvoyYamlError, RateLimit};
use crate::convert::toml_text::{quoted, quoted_list, written_key};
use config::{
    descriptor_table::{ENTRIES_MAX, pattern_rank},
    names::is_valid_name,
    pattern::BURST_MAX,
    problem::codes,
};
use std::collections::{HashMap, HashSet};

const HEAD: &str = "\
# Converted from the configuration of envoyproxy/ratelimit. Lines that begin with `# differs:` need your attention.
# A rate is refilled steadily: after a pause, its `burst` passes in addition. A refused call takes nothing of any limit.
# Add `reported = true` to `envoy` where Envoy sends the cost after the response (`apply_on_stream_done`).

[listen.envoy]
bind  = \"127.0.0.1:8081\"
serve = [\"envoy_ratelimit\"]
";

/// The Envoy rate limit descriptor keys whose values are not credentials. Only these become part of
/// limit names, which appear in metrics and usage reports.
const PLAIN_KEYS: [&str; 8] = [
    "generic_key",
    "header_match",
    "query_match",
    "source_cluster",
    "destination_cluster",
    "remote_address",
    "path",
    "method",
];

/// The maximum length of a generated limit name. It leaves room for a numeric suffix.
const NAME_MAX: usize = 100;

/// An Envoy rate limit descriptor that is converted into a shoal limit.
struct Leaf<'a> {
    domain: &'a str,
    /// The Envoy rate limit descriptors from the root of the tree down to and including this one.
    path: Vec<&'a Descriptor>,
    name: String,
}

pub(super) fn write(domains: &[Domain]) -> Result<String, EnvoyYamlError> {
    let (mut leaves, mut notes) = (Vec::new(), Vec::new());
    for domain in domains {
        if domain.domain.is_empty() {
            return Err(EnvoyYamlError {
                code: codes::EMPTY,
                message: "`domain` is empty".into(),
            });
        }

        collect(
            &domain.domain,
            &[],
            domain.descriptors.as_deref().unwrap_or_default(),
            &mut leaves,
            &mut notes,
        )?;
    }

    let (mut uses, mut seen) = (HashMap::<String, usize>::new(), HashSet::new());
    for leaf in &mut leaves {
        if !seen.insert((leaf.domain, entries(&leaf.path))) {
            return Err(mistake(
                codes::DUPLICATE_KEY,
                leaf.domain,
                &leaf.path,
                "is written twice",
            ));
        }

        // No name has `~` before this.
        let count = uses
            .entry(leaf.name.clone())
            .and_modify(|count| *count += 1)
            .or_insert(1);
        if *count > 1 {
            leaf.name = format!("{}~{count}", leaf.name);
        }
    }

    let mut text = HEAD.to_string();
    for note in &notes {
        text.push_str(&format!("\n# differs: {note}\n"));
    }

    for leaf in &leaves {
        text.push_str(&leaf.table(&leaves)?);
    }

    Ok(text)
}

fn collect<'a>(
    domain: &'a str,
    above: &[&'a Descriptor],
    level: &'a [Descriptor],
    leaves: &mut Vec<Leaf<'a>>,
    notes: &mut Vec<String>,
) -> Result<(), EnvoyYamlError> {
    let mut patterns: Vec<(&str, &str)> = Vec::new();
    for descriptor in level {
        let path = [above, &[descriptor]].concat();
        let key = descriptor.key.as_str();
        if key.is_empty() || key.trim() != key || key.contains(['=', '*']) {
            return Err(mistake(
                codes::BAD_KEY,
                domain,
                &path,
                "needs a `key` without `=`, `*` and spaces around it",
            ));
        }

        if path.len() > ENTRIES_MAX {
            return Err(mistake(
                codes::OUT_OF_RANGE,
                domain,
                &path,
                &format!("has more than {ENTRIES_MAX} entries"),
            ));
        }

        if let Some(later) = descriptor.value().filter(|value| value.contains('*')) {
            let loses = |(known, earlier): &&(&str, &str)| {
                *known == key
                    && overlap(earlier, later)
                    && pattern_rank(later) < pattern_rank(earlier)
            };

            if let Some((_, earlier)) = patterns.iter().find(loses) {
                notes.push(format!(
                    "a value of {key:?} that fits {earlier:?} and {later:?} gets the second: \
                     the longer pattern wins, not the first"
                ));
            }

            patterns.push((key, later));
        }

        let below = descriptor.descriptors.as_deref().unwrap_or_default();
        if descriptor.rate_limit.is_some() || below.is_empty() {
            leaves.push(Leaf {
                domain,
                name: name(domain, &path),
                path: path.clone(),
            });
        }

        collect(domain, &path, below, leaves, notes)?;
    }

    Ok(())
}

/// Whether some value matches both wildcard patterns. Only their ends matter: the parts between the
/// first and last `*` can be concatenated.
fn overlap(a: &str, b: &str) -> bool {
    let [(a_first, a_last), (b_first, b_last)] = [a, b].map(|pattern| {
        (
            pattern.split('*').next().unwrap_or_default(),
            pattern.rsplit('*').next().unwrap_or_default(),
        )
    });
    (a_first.starts_with(b_first) || b_first.starts_with(a_first))
        && (a_last.ends_with(b_last) || b_last.ends_with(a_last))
}

fn name(domain: &str, path: &[&Descriptor]) -> String {
    let word = |descriptor: &&Descriptor| match descriptor.value() {
        Some(value)
            if PLAIN_KEYS
                .iter()
                .any(|key| key.eq_ignore_ascii_case(&descriptor.key)) =>
        {
            value.to_string()
        }
        _ => descriptor.key.clone(),
    };

    let own = path
        .last()
        .and_then(|descriptor| descriptor.limit_name())
        .map(String::from);
    let text = own.unwrap_or_else(|| {
        format!(
            "{domain} {}",
            path.iter().map(word).collect::<Vec<_>>().join(" ")
        )
    });

    let words = text
        .split(|it: char| !it.is_ascii_alphanumeric() && it != '_')
        .filter(|word| !word.is_empty());
    let name: String = words
        .collect::<Vec<_>>()
        .join("-")
        .chars()
        .take(NAME_MAX)
        .collect();

    if is_valid_name(&name) {
        name
    } else {
        "limit".into()
    }
}

fn entries(path: &[&Descriptor]) -> Vec<String> {
    path.iter()
        .map(|it| {
            it.value()
                .map_or_else(|| it.key.clone(), |value| format!("{}={value}", it.key))
        })
        .collect()
}

fn mistake(code: &'static str, domain: &str, path: &[&Descriptor], what: &str) -> EnvoyYamlError {
    EnvoyYamlError {
        code,
        message: format!(
            "the descriptor {} of the domain `{domain}` {what}",
            quoted_list(entries(path))
        ),
    }
}

impl Descriptor {
    fn value(&self) -> Option<&str> {
        self.value.as_deref().filter(|value| !value.is_empty())
    }

    fn limit_name(&self) -> Option<&str> {
        self.rate_limit
            .as_ref()?
            .name
            .as_deref()
            .filter(|name| !name.is_empty())
    }
}

impl Leaf<'_> {
    fn own(&self) -> &Descriptor {
        self.path.last().expect("a path ends with its descriptor")
    }

    fn table(&self, all: &[Leaf<'_>]) -> Result<String, EnvoyYamlError> {
        let (own, mut notes, mut lines) = (self.own(), Vec::new(), Vec::new());
        let mut envoy = vec![
            format!("domain = {}", quoted(self.domain)),
            format!("descriptor = {}", quoted_list(entries(&self.path))),
        ];

        match own.rate_limit.as_ref().filter(|limit| !limit.unlimited) {
            Some(limit) => match self.amount(limit, &mut notes)? {
                Some(line) => lines.push(line),
                None => envoy.push("verdict = \"deny\"".into()),
            },
            None => envoy.push("verdict = \"allow\"".into()),
        }

        let open = || {
            self.path
                .iter()
                .filter(|it| it.value().is_none_or(|value| value.contains('*')))
        };

        let shared: Vec<_> = open()
            .filter(|it| it.share_threshold)
            .map(|it| &it.key)
            .collect();
        if open().any(|it| !it.share_threshold && shared.contains(&&it.key)) {
            notes.push(
                "`shared` applies to all entries with that key, and `share_threshold` only to some"
                    .into(),
            );
        }

        let shown: Vec<_> = open()
            .filter(|it| own.detailed_metric || it.value_to_metric)
            .map(|it| &it.key)
            .collect();
        if !shown.is_empty() {
            notes.push(format!(
                "metrics have no values; `shoal usage` has them if you add show = {} to `envoy`",
                quoted_list(&shown)
            ));
        }

        let mut replaces = Vec::new();
        for replaced in own
            .rate_limit
            .iter()
            .flat_map(|limit| limit.replaces.iter().flatten())
        {
            let replaced = replaced.name.as_deref().unwrap_or_default();
            let is_meant = |other: &&Leaf<'_>| {
                other.domain == self.domain && other.own().limit_name() == Some(replaced)
            };

            let before = replaces.len();
            replaces.extend(
                all.iter()
                    .filter(is_meant)
                    .map(|other| &other.name)
                    .filter(|name| **name != self.name),
            );

            if replaces.len() == before {
                notes.push(format!(
                    "`replaces` names {replaced:?}, which no other limit of this domain is called"
                ));
            }
        }

        for (key, values) in [("shared", shared), ("replaces", replaces)]
            .into_iter()
            .filter(|(_, values)| !values.is_empty())
        {
            envoy.push(format!("{key} = {}", quoted_list(&values)));
        }

        if own.shadow_mode {
            lines.push("mode  = \"shadow\"".into());
        }

        self.note_losses(&mut notes);
        let name = written_key(&self.name);
        let notes: String = notes
            .iter()
            .map(|note| format!("# differs: {note}\n"))
            .collect();
        lines.push(format!("envoy = {{ {} }}", envoy.join(", ")));

        Ok(format!("\n{notes}[limit.{name}]\n{}\n", lines.join("\n")))
    }

    fn note_losses(&self, notes: &mut Vec<String>) {
        let own = self.own();
        let is_misplaced = own
            .rate_limit
            .as_ref()
            .is_some_and(|limit| limit.shadow_mode.is_some() || limit.detailed_metric.is_some());

        let replaces = own
            .rate_limit
            .iter()
            .flat_map(|limit| &limit.replaces)
            .any(|names| !names.is_empty());
        let losses = [
            (
                own.shadow_mode && replaces,
                "`replaces` has no effect while this limit is in shadow mode",
            ),
            (
                own.quota_mode,
                "`quota_mode` is not carried over: this limit refuses a call even if other quotas \
                 have room",
            ),
            (
                own.metadata.is_some(),
                "`metadata` is not carried over: answers have no dynamic metadata",
            ),
            (
                is_misplaced,
                "`shadow_mode` and `detailed_metric` have no effect within `rate_limit`, \
                 and are left out",
            ),
        ];

        notes.extend(
            losses
                .into_iter()
                .filter(|(is_lost, _)| *is_lost)
                .map(|(_, note)| note.to_string()),
        );
    }

    /// Returns the TOML line with a limit's rate or quota, or `None` if the limit admits nothing.
    fn amount(
        &self,
        limit: &RateLimit,
        notes: &mut Vec<String>,
    ) -> Result<Option<String>, EnvoyYamlError> {
        let (key, span, note) = match limit
            .unit
            .as_deref()
            .unwrap_or_default()
            .to_ascii_lowercase()
            .as_str()
        {
            "second" => ("rate ", "s", None),
            "minute" => ("rate ", "min", None),
            "hour" => ("rate ", "h", None),
            "day" => ("quota", "day", None),
            "week" => (
                "quota",
                "week",
                Some("a week begins on Monday, not on Thursday"),
            ),
            "month" => (
                "quota",
                "month",
                Some("a month is a calendar month, not 30 days"),
            ),
            "year" => (
                "rate ",
                "365d",
                Some(
                    "there is no quota for a year: this is refilled steadily, and is full after a \
                     restart",
                ),
            ),
            _ => {
                let what = "needs a `unit` of second, minute, hour, day, week, month or year";
                return Err(mistake(codes::UNKNOWN_WORD, self.domain, &self.path, what));
            }
        };

        let mut count = u64::from(limit.requests_per_unit);
        if key != "quota" && count > BURST_MAX {
            notes.push(format!(
                "{count} is lowered to {BURST_MAX}, the most that a bucket holds"
            ));
            count = BURST_MAX;
        }

        if count > 0 {
            notes.extend(note.map(String::from));
        }

        Ok((count > 0).then(|| format!("{key} = \"{count}/{span}\"")))
    }
}
