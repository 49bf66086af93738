//! Splits a route with several matches into one route table per match, applies `path_case` to
//! `path_regex`, and adds the named groups of `path_regex` to each path as captures.

use crate::{
    MatchList, PathGroups,
    file::{ConfigReader, RouteTable},
    problem::codes,
    source_text::Spanned,
};
use std::sync::Arc;

pub(super) fn by_match(
    mut table: Spanned<RouteTable>,
    r: &mut ConfigReader<'_>,
) -> Vec<(Spanned<RouteTable>, Option<MatchList>)> {
    if table.path_case.0
        && let Some(written) = &mut table.value.path_regex
    {
        match regex::Regex::new(&format!("(?i){}", written.0.as_str())) {
            Ok(regex) => written.value.0 = regex,
            Err(_) => {
                _ = r
                    .problems
                    .error(
                        codes::BAD_REGEX,
                        written.at,
                        "this expression is too large for any case",
                    )
                    .help("shorten it")
            }
        }
    }

    let list = table
        .value
        .r#match
        .as_mut()
        .map(|written| std::mem::take(&mut written.value.list))
        .unwrap_or_default();
    if list.is_empty() {
        return vec![(with_groups(table), None)];
    }

    let texts: Arc<[Arc<str>]> = list.iter().map(|one| Arc::clone(&one.text)).collect();
    let tables = list.into_iter().enumerate().map(|(position, one)| {
        let own = Spanned {
            value: RouteTable {
                r#match: Some(one),
                ..table.value.clone()
            },
            at: table.at,
        };
        (
            with_groups(own),
            Some(MatchList {
                texts: Arc::clone(&texts),
                position,
            }),
        )
    });

    tables.collect()
}

fn with_groups(mut table: Spanned<RouteTable>) -> Spanned<RouteTable> {
    if let (Some(written), Some(regex)) = (&mut table.value.r#match, &table.value.path_regex) {
        let path = &mut written.value.parsed.path;
        path.groups = PathGroups::of(&regex.0, path).map(Arc::new);
    }
    table
}
