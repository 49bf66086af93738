//! Evaluates an nginx `map` during conversion if its value is the same for all requests. Otherwise
//! splits the requests into subsets by the map entry that they match.

use super::{
    Converter,
    conditions::Comparison,
    requests::RequestSet,
    syntax::Directive,
    values::{self, Variables, only_variable},
};

/// The maximum depth to which one `map` is followed into another.
pub(super) const DEPTH_MAX: usize = 4;

const NEVER_EMPTY: [&str; 7] = [
    "host",
    "http_host",
    "remote_addr",
    "proxy_add_x_forwarded_for",
    "request_uri",
    "uri",
    "request_method",
];

pub(super) struct Entries<'a> {
    /// The keys of a `map` with their values, in the order in which nginx tries them: strings
    /// first, then regular expressions.
    pub(super) keys: Vec<(Comparison<'a>, &'a str)>,
    pub(super) default: &'a str,
}

pub(super) fn variable_of(map: &Directive) -> String {
    values::variable_name(map.args.last().map_or("", String::as_str))
}

/// Reads the entries of a `map`. Returns `None` for `geo`, for names with wildcards, and for a
/// missing included file.
pub(super) fn entries(map: &Directive) -> Option<Entries<'_>> {
    let has_hostnames = map
        .block
        .iter()
        .any(|entry| entry.name() == "hostnames" && entry.args.is_empty());

    let (mut texts, mut patterns, mut default) = (Vec::new(), Vec::new(), "");
    for entry in map.block.iter().filter(|entry| !entry.args.is_empty()) {
        let (key, value) = (entry.name(), entry.arg(0));
        match key.strip_prefix('~') {
            Some(pattern) => patterns.push((
                Comparison::Matches(
                    pattern.strip_prefix('*').unwrap_or(pattern),
                    pattern.starts_with('*'),
                ),
                value,
            )),
            None if key == "default" => default = value,
            None if entry.args.len() > 1
                || key == "include"
                || has_hostnames && (key.starts_with('.') || key.contains('*')) =>
            {
                return None;
            }
            None => texts.push((
                Comparison::EqualsInAnyCase(key.strip_prefix('\\').unwrap_or(key)),
                value,
            )),
        }
    }

    (map.name() == "map").then(|| Entries {
        keys: [texts, patterns].concat(),
        default,
    })
}

impl<'a> Converter<'a> {
    /// Sets the variable of each nginx `map` whose value can be determined during conversion.
    pub(super) fn set_known_maps(&mut self, variables: &mut Variables) {
        for _ in 0..DEPTH_MAX {
            for (name, map) in self
                .maps
                .iter()
                .filter(|(name, _)| !self.assigned.contains(*name))
            {
                if let Some(value) = self.known_value(map, variables) {
                    self.ledger.converted(&map.origin);
                    variables.set(name, &value);
                }
            }
        }
    }

    fn known_value(&self, map: &Directive, variables: &Variables) -> Option<String> {
        let source = variables.resolve(map.arg(0));
        let Entries { keys, default } = entries(map)?;
        let mut variables = variables.clone();
        let value = match (variables.known(&source), only_variable(&source), &keys[..]) {
            (Some(text), ..) => {
                let mut value = default;

                // nginx tries no expression on an empty text.
                for (key, own) in keys
                    .iter()
                    .filter(|(key, _)| !text.is_empty() || !matches!(key, Comparison::Matches(..)))
                {
                    if let Some(groups) = key.groups(&text)? {
                        variables.set_groups(groups.into_iter().collect());
                        value = own;
                        break;
                    }
                }

                value
            }
            (_, _, []) => default,
            (_, Some(name), [(Comparison::EqualsInAnyCase(""), _)])
                if NEVER_EMPTY.contains(&name) =>
            {
                default
            }
            // shoal does this by itself: the value of a proxy in front, or else its own.
            (_, Some(name), [(Comparison::EqualsInAnyCase(""), own)])
                if variables.resolve(default) == source =>
            {
                match (name, *own) {
                    ("http_x_forwarded_proto", "$scheme") => "$forwarded_proto",
                    ("http_x_forwarded_host", "$host" | "$http_host") => "$forwarded_host",
                    _ => return None,
                }
            }
            _ => return None,
        };

        // What `set` or a location gives a value is read later.
        let resolved = variables.resolve(value);
        let is_late = |name: &str| self.assigned.contains(name) || name.parse::<u8>().is_ok();
        let is_early = !values::variables_in(&resolved).any(is_late);
        is_early.then_some(resolved)
    }

    /// Splits the requests of `requests` by the entries of the first nginx `map` whose variable
    /// occurs in the string `written`, so that the variable has one value in each subset. Requests
    /// that get the map's default, if any, come last. Returns `None` if there is no such map, or no
    /// route can distinguish its entries.
    pub(super) fn divide_by_map(
        &mut self,
        requests: &RequestSet<'a>,
        written: &str,
        guards: bool,
    ) -> Option<Vec<RequestSet<'a>>> {
        let resolved = requests.resolve(written);
        let is_map = |name: &&str| {
            self.maps.contains_key(*name) && !requests.variables.computed.contains_key(*name)
        };

        if usize::from(requests.forks) >= DEPTH_MAX {
            return None;
        }

        let name = values::variables_in(&resolved).find(is_map)?;
        let map = self.maps[name];
        let Entries { keys, default } = entries(map)?;
        let with_value = |mut part: RequestSet<'a>, value: &str| {
            let value = part.resolve(value);
            part.variables
                .change_values(|text| text.replace(&format!("$({name})"), &value));
            part.variables.set(name, &value);
            part.forks += 1;
            part
        };

        let mut parts = Vec::new();
        let mut left = requests.clone();
        for (key, value) in keys {
            let (fitting, others) = match self.known_result(&mut left, map, map.arg(0), key) {
                Some(true) => (vec![left], None),
                Some(false) => continue,
                None => self
                    .divide(&left, map, map.arg(0), key, guards)
                    .map(|divided| (divided.fitting, divided.others))?,
            };

            parts.extend(fitting.into_iter().map(|part| with_value(part, value)));
            let Some(others) = others else {
                return Some(self.with_notes_of(map, parts));
            };
            left = others;
        }

        parts.push(with_value(left, default));
        Some(self.with_notes_of(map, parts))
    }

    fn with_notes_of(
        &mut self,
        map: &Directive,
        mut parts: Vec<RequestSet<'a>>,
    ) -> Vec<RequestSet<'a>> {
        self.ledger.converted(&map.origin);
        let comments = self.ledger.take_comments();
        for part in &mut parts {
            part.comments.extend(comments.iter().cloned());
        }
        parts
    }
}
