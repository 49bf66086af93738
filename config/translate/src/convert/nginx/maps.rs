//! Evaluates an nginx `map` during conversion if its value is the same for all requests. Otherwise
//! splits the requests into subsets by the map entry that they match.
//!
//! A variable has three spellings here. `$host` is how it is *written* in nginx's configuration,
//! and `host` is its *name*. `$(host)` is the converter's own notation in a *resolved* string:
//! [`Variables::resolve`] substitutes the variables whose values are known, and writes each of the
//! others in that way.

use super::{
    Converter,
    conditions::{Comparison, Evaluation, Precision},
    requests::RequestSet,
    syntax::Directive,
    values::{self, Variables, only_variable},
};

/// The maximum depth to which one `map` is followed into another.
pub(super) const DEPTH_MAX: usize = 4;

/// A `map` splits no requests that have been split this often, as each split multiplies the routes.
const MAP_FORKS_MAX: u8 = 4;

/// The names of the nginx variables that have a value in every request.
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

/// Whether a key of a `map` matches the requests of a set.
enum KeyMatch {
    Always,
    Never,
    /// It depends on the request, or cannot be evaluated during conversion.
    Depends,
}

/// Returns the name of the variable that a `map` or `geo` defines.
pub(super) fn variable_of(map: &Directive) -> String {
    values::variable_name(map.args.last().map_or("", String::as_str))
}

/// Reads the entries of a `map`. Returns `None` for `geo`, for names with wildcards, and for a
/// missing included file.
pub(super) fn entries(map: &Directive) -> Option<Entries<'_>> {
    if map.name() != "map" {
        return None;
    }

    let mut parameters = map.block.iter().filter(|entry| entry.args.is_empty());
    if parameters.any(|entry| !["hostnames", "volatile"].contains(&entry.name())) {
        return None;
    }

    let has_hostnames = map
        .block
        .iter()
        .any(|entry| entry.name() == "hostnames" && entry.args.is_empty());

    let mut texts = Vec::new();
    let mut patterns = Vec::new();
    let mut default = "";
    for entry in map.block.iter().filter(|entry| !entry.args.is_empty()) {
        let key = entry.name();
        let value = entry.arg(0);
        let is_wildcard = has_hostnames && (key.starts_with('.') || key.contains('*'));

        if let Some(after_tilde) = key.strip_prefix('~') {
            let ignores_case = after_tilde.starts_with('*');
            let pattern = after_tilde.strip_prefix('*').unwrap_or(after_tilde);
            patterns.push((Comparison::Matches(pattern, ignores_case), value));
        } else if key == "default" {
            default = value;
        } else if entry.args.len() > 1 || key == "include" || is_wildcard {
            return None;
        } else {
            let text = key.strip_prefix('\\').unwrap_or(key);
            texts.push((Comparison::EqualsInAnyCase(text), value));
        }
    }

    Some(Entries {
        keys: [texts, patterns].concat(),
        default,
    })
}

impl<'a> Entries<'a> {
    /// Returns the map's value for `text`, and stores the groups of the matching key in
    /// `variables`. Returns `None` if a key cannot be evaluated.
    fn look_up(&self, text: &str, variables: &mut Variables) -> Option<&'a str> {
        for (key, value) in &self.keys {
            // nginx tries no expression on an empty text.
            if text.is_empty() && matches!(key, Comparison::Matches(..)) {
                continue;
            }

            if let Evaluation::Holds { groups } = key.evaluate(text)? {
                variables.set_groups(groups.into_iter().collect());
                return Some(value);
            }
        }

        Some(self.default)
    }

    /// Returns a written value that holds for all requests, although the string that is looked up
    /// differs between them. That is possible if the map has only a default, and for some uses of
    /// nginx's idiom for "this variable, or a substitute if it is empty":
    ///
    /// ```nginx
    /// map $http_x_forwarded_proto $proto {
    ///     ""      $scheme;
    ///     default $http_x_forwarded_proto;
    /// }
    /// ```
    fn value_for_all_requests(
        &self,
        resolved_source: &str,
        variables: &Variables,
    ) -> Option<&'a str> {
        let written_substitute = match self.keys[..] {
            [] => return Some(self.default),
            [(Comparison::EqualsInAnyCase(""), value)] => value,
            _ => return None,
        };

        let source_name = only_variable(resolved_source)?;
        let default_is_source = variables.resolve(self.default) == resolved_source;
        if NEVER_EMPTY.contains(&source_name) {
            // The key `""` never matches, as in a map of `$host`.
            Some(self.default)
        } else if default_is_source {
            // The idiom above.
            forwarded_variable(source_name, written_substitute)
        } else {
            // Two unrelated values, as in `"" close; default upgrade;`.
            None
        }
    }
}

/// Returns, as it would be written, a variable that means "this header, or the substitute if the
/// header is missing". shoal does that by itself for two headers, so the converter has made up a
/// variable for each.
fn forwarded_variable(source_name: &str, written_substitute: &str) -> Option<&'static str> {
    match (source_name, written_substitute) {
        ("http_x_forwarded_proto", "$scheme") => Some("$forwarded_proto"),
        ("http_x_forwarded_host", "$host" | "$http_host") => Some("$forwarded_host"),
        _ => None,
    }
}

impl<'a> Converter<'a> {
    /// Sets the variable of each nginx `map` whose value can be determined during conversion.
    pub(super) fn set_known_maps(&mut self, variables: &mut Variables) {
        // One map may read the variable of another, so each round may make more of them known.
        for _ in 0..DEPTH_MAX {
            for (name, map) in &self.maps {
                if !self.assigned.contains(name)
                    && let Some(value) = self.known_value(map, variables)
                {
                    self.ledger.converted(&map.origin);
                    variables.set(name, &value);
                }
            }
        }
    }

    /// Returns the value of `map`, if it is the same entry for all requests with these `variables`.
    fn known_value(&self, map: &Directive, variables: &Variables) -> Option<String> {
        let resolved_source = variables.resolve(map.arg(0));
        let entries = entries(map)?;
        let mut variables = variables.clone();
        let written_value = match variables.constant_value(&resolved_source) {
            Some(text) => entries.look_up(&text, &mut variables)?,
            None => entries.value_for_all_requests(&resolved_source, &variables)?,
        };

        // `self.assigned` has the name of each variable that a directive such as `set` assigns
        // anywhere in the configuration. Those, and a location's groups such as `$1`, have no value
        // yet.
        let resolved_value = variables.resolve(written_value);
        let depends_on_later_steps = values::variables_in(&resolved_value)
            .any(|name| self.assigned.contains(name) || values::is_numbered_group(name));
        (!depends_on_later_steps).then_some(resolved_value)
    }

    /// Splits `requests` by the entries of the first nginx `map` whose variable occurs in the
    /// string `text`, so that the variable has one value in each subset. Requests that get the
    /// map's default, if any, come last.
    ///
    /// Returns `None` if there is no such map, or no route can distinguish its entries. `precision`
    /// says whether a route has to match exactly the requests that a key matches, as it must where
    /// the value decides who is refused.
    pub(super) fn divide_by_map(
        &mut self,
        requests: &RequestSet<'a>,
        text: &str,
        precision: Precision,
    ) -> Option<Vec<RequestSet<'a>>> {
        if requests.forks >= MAP_FORKS_MAX {
            return None;
        }

        let resolved = requests.resolve(text);
        let name = values::variables_in(&resolved).find(|name| {
            // Once an `if` has set the variable for some requests, its value is a CEL expression,
            // and the map alone no longer decides it.
            let is_set_by_if = requests.variables.computed.contains_key(*name);
            self.maps.contains_key(*name) && !is_set_by_if
        })?;
        let map = self.maps[name];
        let Entries { keys, default } = entries(map)?;

        // Each key takes its requests out of those that no earlier key has matched.
        let mut parts = Vec::new();
        let mut unmatched = Some(requests.clone());
        for (key, value) in keys {
            let Some(mut candidates) = unmatched.take() else {
                break;
            };

            match self.match_key_and_store_groups(&mut candidates, map, key) {
                KeyMatch::Always => parts.push(with_map_value(candidates, name, value)),
                KeyMatch::Never => unmatched = Some(candidates),
                KeyMatch::Depends => {
                    let divided = self.divide(&candidates, map, map.arg(0), key, precision)?;
                    for part in divided.fitting {
                        parts.push(with_map_value(part, name, value));
                    }
                    unmatched = divided.others;
                }
            }
        }

        if let Some(unmatched) = unmatched {
            parts.push(with_map_value(unmatched, name, default));
        }

        Some(self.finish_division(map, parts))
    }

    /// Tries a key of `map` on `requests`. If it is a regular expression that always matches, its
    /// groups are stored in `requests`, because the entry's value may use them.
    fn match_key_and_store_groups(
        &mut self,
        requests: &mut RequestSet<'a>,
        map: &Directive,
        key: Comparison<'_>,
    ) -> KeyMatch {
        match self.known_result(requests, map, map.arg(0), key) {
            Some(true) => KeyMatch::Always,
            Some(false) => KeyMatch::Never,
            None => KeyMatch::Depends,
        }
    }

    /// Records `map` as converted, and gives each of `parts` the comments that the division has
    /// left in the ledger.
    fn finish_division(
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

/// Sets the variable `name` of a map, also where other variables refer to it as `$(name)`, and
/// counts the split that has led to `requests`.
fn with_map_value<'a>(mut requests: RequestSet<'a>, name: &str, value: &str) -> RequestSet<'a> {
    let value = requests.resolve(value);
    let placeholder = format!("$({name})");
    requests
        .variables
        .change_values(|text| text.replace(&placeholder, &value));
    requests.variables.set(name, &value);
    requests.forks += 1;
    requests
}
