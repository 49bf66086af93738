//! Which requests a path of an Ingress takes, as nginx would choose between the locations that ingress-nginx writes.

use super::{
    FALLBACK_PRIORITY,
    hosts::{IngressPath, PathType},
};
use crate::{
    convert::{
        expression::of_nginx,
        paths::{Paths, encode, escape},
        toml_text::one_or_many,
    },
    objects::{context::Context, routes::matches::literal_path, table::Table},
};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct PathMatch {
    pub(super) keys: Table,
    /// The match of `/a`, if it is to be redirected to this path, `/a/`.
    pub(super) without_slash: Option<Table>,
    /// The captures, by the numbers of their groups.
    captures: BTreeMap<String, String>,
    /// With it, `keys` take more requests than the path would, and can only close them.
    pub(super) problem: Option<String>,
}

impl PathMatch {
    pub(super) fn of(written: &IngressPath, is_regex: bool, cx: &Context<'_>) -> Self {
        let IngressPath { host, path, kind, .. } = written;
        let mut found = Self::default();
        let whole = literal(path);
        let length = path.len().min(100_000);
        if !is_regex && path.contains(['*', '(', '[', '|']) {
            cx.note("NoEffect", format!("the path `{path}` is plain text, as in ingress-nginx: no Ingress of its host has `use-regex`"));
        }
        let keys = &mut found.keys;
        if *kind == PathType::Fallback {
            keys.set("match", format!("{host}/**"));
            keys.set("priority", FALLBACK_PRIORITY);
        } else if is_regex {
            // nginx tries the longest text first.
            keys.set("match", format!("{host}/**"));
            keys.set("priority", length);
            let expression = of_nginx(&format!("^{}", path.trim_start_matches('^')), true);
            let start = path.split(|it| r"\.+*?()|[{^$".contains(it)).next().unwrap_or_default();
            let (regex, is_exact) = match expression.paths {
                Paths::Regex { regex, .. } => (regex, expression.is_exact),
                _ => (format!("(?i){}.*", escape(&encode(start))), false),
            };
            keys.set("path_regex", regex);
            found.captures = expression.captures;
            found.problem =
                (!is_exact).then(|| format!("the path `{path}` is no expression, or one that looks ahead or back, which shoal cannot"));
        } else if *kind == PathType::Exact {
            keys.set("match", format!("{host}{whole}"));
        } else if let Some(folder) = whole.strip_suffix('/') {
            keys.set("match", format!("{host}{folder}/**"));
            let is_free = !folder.is_empty() && !cx.host_has_path(host, &path[..path.len() - 1]);
            found.without_slash = is_free.then(|| Table::default().with("match", format!("{host}{folder}")));
        } else {
            let mut matches = vec![format!("{host}{whole}/**").into()];
            if *kind == PathType::ImplementationSpecific {
                matches = vec![format!("{host}{}/**", whole.rsplit_once('/').map_or("", |(parent, _)| parent)).into()];
                keys.set("path_regex", format!("{}.*", escape(&encode(path))));
                keys.set("priority", length);
            }
            // The match of `/a/` takes `/a`, too, unless this is more specific.
            matches.extend(cx.host_has_path(host, &format!("{path}/")).then(|| format!("{host}{whole}").into()));
            keys.set("match", one_or_many(matches));
        }
        found
    }

    /// Turns `$1` of a target into its capture.
    pub(super) fn template(&self, target: &str) -> Result<String, String> {
        let mut pieces = target.split('$');
        let mut template = literal_braces(pieces.next().unwrap_or_default());
        for piece in pieces {
            let number = piece.get(..1).filter(|first| first.as_bytes()[0].is_ascii_digit());
            let number = number.ok_or_else(|| format!("`{target}` has a variable other than `$1` to `$9`"))?;
            template.extend(self.captures.get(number).map(|name| format!("{{{name}}}")));
            template += &literal_braces(&piece[1..]);
        }
        Ok(template)
    }
}

fn literal_braces(text: &str) -> String {
    text.replace('{', "%7B").replace('}', "%7D").replace(' ', "%20")
}

/// nginx compares paths after it has decoded them.
pub(super) fn literal(path: &str) -> String {
    literal_path(&encode(path))
}
