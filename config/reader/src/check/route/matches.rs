//! Splits a route with several matches into one route table per match, applies `path_case` to
//! `path_regex`, and adds the named groups of `path_regex` to each path as captures.

use crate::file::{ConfigReader, RouteTable, value::PathCase};
use config::{MatchList, PathGroups, problem::codes, source_text::Spanned};
use std::sync::Arc;

/// Returns a table for each entry of `match`. If `match` is a list, each comes with its position.
pub(super) fn by_match(
    mut table: Spanned<RouteTable>,
    r: &mut ConfigReader<'_>,
) -> Vec<(Spanned<RouteTable>, Option<MatchList>)> {
    if table.path_case.value == PathCase::Ignore {
        make_regex_ignore_case(&mut table.value, r);
    }

    let matches = match &mut table.value.r#match {
        Some(written) => std::mem::take(&mut written.value.list),
        None => Vec::new(),
    };
    if matches.is_empty() {
        return vec![(with_groups(table), None)];
    }

    let texts: Arc<[Arc<str>]> = matches
        .iter()
        .map(|written| Arc::clone(&written.text))
        .collect();
    let mut tables = Vec::with_capacity(matches.len());
    for (position, written) in matches.into_iter().enumerate() {
        let mut single = table.clone();
        single.value.r#match = Some(written);
        let list = MatchList {
            texts: Arc::clone(&texts),
            position,
        };
        tables.push((with_groups(single), Some(list)));
    }

    tables
}

fn make_regex_ignore_case(table: &mut RouteTable, r: &mut ConfigReader<'_>) {
    let Some(written) = &mut table.path_regex else {
        return;
    };

    match regex::Regex::new(&format!("(?i){}", written.0.as_str())) {
        Ok(regex) => written.value.0 = regex,
        Err(_) => {
            let message = "`path_regex` is too large for case-insensitive matching";
            r.problems
                .error(codes::BAD_REGEX, written.at, message)
                .help("shorten the regex");
        }
    }
}

/// Adds the named groups of `path_regex` to the captures of the table's path.
fn with_groups(mut table: Spanned<RouteTable>) -> Spanned<RouteTable> {
    if let (Some(written), Some(regex)) = (&mut table.value.r#match, &table.value.path_regex) {
        let path = &mut written.value.parsed.path;
        path.groups = PathGroups::new(&regex.0, path).map(Arc::new);
    }
    table
}
