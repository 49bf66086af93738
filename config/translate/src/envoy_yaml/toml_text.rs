//! Writes a shoal limit for each path through a tree of Envoy rate limit descriptors, and a comment
//! wherever shoal behaves differently.

use super::{Descriptor, Domain, EnvoyYamlError, RateLimit, Replaced};
use crate::convert::toml_text::{quoted, quoted_list, written_key};
use config::{
    descriptor_table::{ENTRIES_MAX, pattern_rank},
    names::is_valid_name,
    pattern::BURST_MAX,
    problem::codes,
};
use std::collections::{HashMap, HashSet};

/// The start of every converted file.
const HEAD: &str = "\
# Converted from an envoyproxy/ratelimit configuration. Review the lines that begin with \
`# differs:`.
# Rates refill continuously and allow an extra `burst` after an idle period. Rejected requests do \
not count against any limit.
# Add `reported = true` to `envoy` if Envoy reports the cost after the response \
(`apply_on_stream_done`).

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
    let mut leaves = Vec::new();
    let mut notes = Vec::new();
    for domain in domains {
        if domain.domain.is_empty() {
            return Err(EnvoyYamlError {
                code: codes::EMPTY,
                message: "`domain` must not be empty".into(),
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

    check_duplicates(&leaves)?;
    number_equal_names(&mut leaves);

    let mut text = HEAD.to_string();
    for note in &notes {
        text.push_str(&format!("\n# differs: {note}\n"));
    }

    for leaf in &leaves {
        text.push_str(&leaf.table(&leaves)?);
    }

    // Envoy's service keeps its counts in Redis, so they outlast a restart.
    if text.lines().any(|line| line.starts_with("quota ")) {
        text.push_str("\n[node]\nstate_dir = \"/var/lib/shoal\"\n");
    }

    Ok(text)
}

fn check_duplicates(leaves: &[Leaf<'_>]) -> Result<(), EnvoyYamlError> {
    let mut seen = HashSet::new();
    for Leaf { domain, path, .. } in leaves {
        if !seen.insert((domain, entries(path))) {
            return Err(descriptor_error(
                codes::DUPLICATE_KEY,
                domain,
                path,
                "defined more than once",
            ));
        }
    }

    Ok(())
}

/// Appends `~2`, `~3` and so on to names that occur again. No generated name has a `~`, so these
/// are unique.
fn number_equal_names(leaves: &mut [Leaf<'_>]) {
    let mut uses: HashMap<String, usize> = HashMap::new();
    for leaf in leaves {
        let count = uses.entry(leaf.name.clone()).or_default();
        *count += 1;
        if *count > 1 {
            leaf.name = format!("{}~{count}", leaf.name);
        }
    }
}

/// Adds the leaves of the sibling descriptors `level`, and of all below them. `above` is the path
/// to their parent.
fn collect<'a>(
    domain: &'a str,
    above: &[&'a Descriptor],
    level: &'a [Descriptor],
    leaves: &mut Vec<Leaf<'a>>,
    notes: &mut Vec<String>,
) -> Result<(), EnvoyYamlError> {
    let mut earlier_patterns = Vec::new();
    for descriptor in level {
        let path = [above, &[descriptor]].concat();
        check_descriptor(domain, descriptor, &path)?;

        if descriptor.pattern().is_some() {
            notes.extend(precedence_note(descriptor, &earlier_patterns));
            earlier_patterns.push(descriptor);
        }

        // A descriptor with neither a limit nor children becomes a limit that allows every call.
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

/// Checks that shoal can express `descriptor`, which is the last of `path`.
fn check_descriptor(
    domain: &str,
    descriptor: &Descriptor,
    path: &[&Descriptor],
) -> Result<(), EnvoyYamlError> {
    let key = descriptor.key.as_str();
    if key.is_empty() || key.trim() != key || key.contains(['=', '*']) {
        let what = "`key` must be non-empty, without `=`, `*` or surrounding spaces";
        return Err(descriptor_error(codes::BAD_KEY, domain, path, what));
    }

    if path.len() > ENTRIES_MAX {
        let what = format!("more than {ENTRIES_MAX} entries");
        return Err(descriptor_error(codes::OUT_OF_RANGE, domain, path, &what));
    }

    Ok(())
}

/// Returns a note if `descriptor` takes values from one of its earlier siblings, as `abc*` does
/// from `a*`. Of two patterns that match a value, envoyproxy/ratelimit takes the first, and shoal
/// the one with more fixed characters.
fn precedence_note(descriptor: &Descriptor, earlier_siblings: &[&Descriptor]) -> Option<String> {
    let key = &descriptor.key;
    let later = descriptor.pattern()?;
    let earlier = earlier_siblings
        .iter()
        .filter(|sibling| sibling.key == *key)
        .filter_map(|sibling| sibling.pattern())
        .find(|earlier| overrides(later, earlier))?;

    Some(format!(
        "if a value of {key:?} matches both {earlier:?} and {later:?}, the limit for {later:?} \
         applies: in shoal the longest pattern wins, not the first"
    ))
}

/// Whether some value matches both wildcard patterns, and shoal prefers `later` for it.
fn overrides(later: &str, earlier: &str) -> bool {
    overlap(earlier, later) && pattern_rank(later) < pattern_rank(earlier)
}

/// Whether some value matches both wildcard patterns, as `abc` does `a*` and `*c`. Only their ends
/// matter, because a value can have the middle parts of both, one after the other.
fn overlap(a: &str, b: &str) -> bool {
    let (a_first, a_last) = ends(a);
    let (b_first, b_last) = ends(b);

    (a_first.starts_with(b_first) || b_first.starts_with(a_first))
        && (a_last.ends_with(b_last) || b_last.ends_with(a_last))
}

/// Returns the text before the first `*` of a pattern, and the text after the last.
fn ends(pattern: &str) -> (&str, &str) {
    let first = pattern.split('*').next().unwrap_or_default();
    let last = pattern.rsplit('*').next().unwrap_or_default();
    (first, last)
}

/// Makes a limit's name from the name that Envoy has for it, or else from its domain and path.
fn name(domain: &str, path: &[&Descriptor]) -> String {
    let mut parts = Vec::new();
    if let Some(written) = path.last().and_then(|descriptor| descriptor.limit_name()) {
        parts.push(written);
    } else {
        parts.push(domain);
        parts.extend(path.iter().map(|descriptor| descriptor.name_part()));
    }

    let words: Vec<&str> = parts
        .iter()
        .flat_map(|part| part.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'))
        .filter(|word| !word.is_empty())
        .collect();
    let name: String = words.join("-").chars().take(NAME_MAX).collect();

    if is_valid_name(&name) {
        name
    } else {
        "limit".into()
    }
}

fn entries(path: &[&Descriptor]) -> Vec<String> {
    path.iter().map(|descriptor| descriptor.entry()).collect()
}

fn descriptor_error(
    code: &'static str,
    domain: &str,
    path: &[&Descriptor],
    what: &str,
) -> EnvoyYamlError {
    EnvoyYamlError {
        code,
        message: format!(
            "invalid descriptor {} in domain `{domain}`: {what}",
            quoted_list(entries(path))
        ),
    }
}

impl Descriptor {
    fn value(&self) -> Option<&str> {
        self.value.as_deref().filter(|value| !value.is_empty())
    }

    /// Returns the value, if it has a wildcard.
    fn pattern(&self) -> Option<&str> {
        self.value().filter(|value| value.contains('*'))
    }

    /// Returns the descriptor as shoal writes it: `KEY` or `KEY=VALUE`.
    fn entry(&self) -> String {
        match self.value() {
            Some(value) => format!("{}={value}", self.key),
            None => self.key.clone(),
        }
    }

    /// Returns what stands for the descriptor in a limit's name: its value, unless that may be a
    /// credential.
    fn name_part(&self) -> &str {
        let is_plain = PLAIN_KEYS
            .iter()
            .any(|key| key.eq_ignore_ascii_case(&self.key));
        match self.value() {
            Some(value) if is_plain => value,
            _ => &self.key,
        }
    }

    fn matches_many_values(&self) -> bool {
        self.value().is_none_or(|value| value.contains('*'))
    }

    fn replaces(&self) -> &[Replaced] {
        match &self.rate_limit {
            Some(limit) => limit.replaces.as_deref().unwrap_or_default(),
            None => &[],
        }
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
    fn descriptor(&self) -> &Descriptor {
        self.path.last().expect("a path ends with its descriptor")
    }

    /// Returns the limit's TOML table, with its comments.
    fn table(&self, all: &[Leaf<'_>]) -> Result<String, EnvoyYamlError> {
        let descriptor = self.descriptor();
        let mut notes = Vec::new();

        // The keys of the limit itself, and those of its inline table `envoy`.
        let mut lines = Vec::new();
        let mut envoy = vec![
            format!("domain = {}", quoted(self.domain)),
            format!("descriptor = {}", quoted_list(entries(&self.path))),
        ];

        match &descriptor.rate_limit {
            Some(limit) if !limit.unlimited => match self.rate_or_quota(limit, &mut notes)? {
                Some(line) => lines.push(line),
                None => envoy.push("verdict = \"deny\"".into()),
            },
            _ => envoy.push("verdict = \"allow\"".into()),
        }

        let shared = self.shared_keys(&mut notes);
        if !shared.is_empty() {
            envoy.push(format!("shared = {}", quoted_list(shared)));
        }
        self.note_metrics(&mut notes);

        let replaced = self.replaced_limits(all, &mut notes);
        if !replaced.is_empty() {
            envoy.push(format!("replaces = {}", quoted_list(replaced)));
        }
        self.note_losses(&mut notes);

        if descriptor.shadow_mode {
            lines.push("mode  = \"shadow\"".into());
        }
        lines.push(format!("envoy = {{ {} }}", envoy.join(", ")));

        let name = written_key(&self.name);
        let notes: String = notes
            .iter()
            .map(|note| format!("# differs: {note}\n"))
            .collect();
        Ok(format!("\n{notes}[limit.{name}]\n{}\n", lines.join("\n")))
    }

    /// Returns the descriptors of the path that match more than one value.
    fn wildcards(&self) -> impl Iterator<Item = &Descriptor> {
        self.path
            .iter()
            .copied()
            .filter(|descriptor| descriptor.matches_many_values())
    }

    /// Returns the keys whose values all share one count.
    fn shared_keys(&self, notes: &mut Vec<String>) -> Vec<&str> {
        let shared: Vec<&str> = self
            .wildcards()
            .filter(|descriptor| descriptor.share_threshold)
            .map(|descriptor| descriptor.key.as_str())
            .collect();

        let is_partly_shared = self.wildcards().any(|descriptor| {
            !descriptor.share_threshold && shared.contains(&descriptor.key.as_str())
        });
        if is_partly_shared {
            notes.push(
                "`share_threshold` is set on only some of the descriptors for a key, but `shared` \
                 applies to the whole key, so all of its values share one counter"
                    .into(),
            );
        }

        shared
    }

    fn note_metrics(&self, notes: &mut Vec<String>) {
        let is_detailed = self.descriptor().detailed_metric;
        let keys: Vec<_> = self
            .wildcards()
            .filter(|descriptor| is_detailed || descriptor.value_to_metric)
            .map(|descriptor| &descriptor.key)
            .collect();

        if !keys.is_empty() {
            notes.push(format!(
                "metrics do not include descriptor values; to see them in `shoal usage`, add `show \
                 = {}` to `envoy`",
                quoted_list(&keys)
            ));
        }
    }

    /// Returns shoal's names for the limits that this one replaces.
    fn replaced_limits<'l>(&self, all: &'l [Leaf<'_>], notes: &mut Vec<String>) -> Vec<&'l str> {
        let mut names = Vec::new();
        for replaced in self.descriptor().replaces() {
            let replaced = replaced.name.as_deref().unwrap_or_default();
            let matching: Vec<&str> = all
                .iter()
                .filter(|other| other.domain == self.domain && other.name != self.name)
                .filter(|other| other.descriptor().limit_name() == Some(replaced))
                .map(|other| other.name.as_str())
                .collect();

            if matching.is_empty() {
                notes.push(format!(
                    "`replaces` refers to {replaced:?}, but no other limit in this domain has that \
                     name"
                ));
            }
            names.extend(matching);
        }

        names
    }

    fn note_losses(&self, notes: &mut Vec<String>) {
        let descriptor = self.descriptor();
        if descriptor.shadow_mode && !descriptor.replaces().is_empty() {
            notes.push("`replaces` has no effect while this limit is in shadow mode".into());
        }
        if descriptor.quota_mode {
            notes.push(
                "`quota_mode` is not converted: this limit rejects requests even if other quotas \
                 are not exhausted"
                    .into(),
            );
        }
        if descriptor.metadata.is_some() {
            notes.push("`metadata` is not converted: responses carry no dynamic metadata".into());
        }
        if let Some(limit) = &descriptor.rate_limit
            && (limit.shadow_mode.is_some() || limit.detailed_metric.is_some())
        {
            notes.push(
                "`shadow_mode` and `detailed_metric` have no effect inside `rate_limit` and were \
                 omitted"
                    .into(),
            );
        }
    }

    /// Returns the TOML line with a limit's rate or quota, or `None` if the limit admits nothing.
    fn rate_or_quota(
        &self,
        limit: &RateLimit,
        notes: &mut Vec<String>,
    ) -> Result<Option<String>, EnvoyYamlError> {
        let unit = limit
            .unit
            .as_deref()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let (key, span) = match unit.as_str() {
            "second" => ("rate", "s"),
            "minute" => ("rate", "min"),
            "hour" => ("rate", "h"),
            "day" => ("quota", "day"),
            "week" => ("quota", "week"),
            "month" => ("quota", "month"),
            "year" => ("rate", "365d"),
            _ => {
                let what = "`unit` must be second, minute, hour, day, week, month or year";
                return Err(descriptor_error(
                    codes::UNKNOWN_WORD,
                    self.domain,
                    &self.path,
                    what,
                ));
            }
        };

        let mut count = u64::from(limit.requests_per_unit);
        if count == 0 {
            return Ok(None);
        }

        if key == "rate" && count > BURST_MAX {
            notes.push(format!(
                "{count} was reduced to {BURST_MAX}, the maximum token bucket size"
            ));
            count = BURST_MAX;
        }
        if let Some(difference) = unit_difference(&unit) {
            notes.push(difference.into());
        }

        Ok(Some(format!("{key:5} = \"{count}/{span}\"")))
    }
}

/// Returns how shoal counts differently than Envoy with a unit of time.
fn unit_difference(unit: &str) -> Option<&'static str> {
    match unit {
        "week" => Some("weeks start on Monday, not Thursday"),
        "month" => Some("a month is a calendar month, not 30 days"),
        "year" => Some(
            "yearly quotas are not supported: this limit refills continuously and resets on \
             restart",
        ),
        _ => None,
    }
}
