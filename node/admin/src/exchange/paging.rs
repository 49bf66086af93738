//! Cuts a searchable list into pages.

use super::{
    query::{ListFilter, PageRequest},
    reply::{Reply, page_and_link},
    request::AdminRequest,
};
use api::Page;
use http::header;
use serde::Serialize;

/// A slice of a filtered list: its items with their ids, sorted by id, and the number of matches on
/// all pages.
pub(crate) struct ListPart<T> {
    pub(crate) items: Vec<(String, T)>,
    pub(crate) count: usize,
}

impl AdminRequest<'_> {
    /// Replies with one page of a searchable list, and the number of all matches. `part` has one
    /// more item than the page if there is a next one.
    pub(crate) fn counted_page<T: Serialize>(
        &self,
        part: ListPart<T>,
        page: &PageRequest,
        filter: &ListFilter,
    ) -> Reply<Page<T>> {
        let ListPart { mut items, count } = part;
        let more = items.len() > page.limit;
        items.truncate(page.limit);
        let last = if more {
            items.last().map(|(id, _)| id.clone())
        } else {
            None
        };

        let path = format!(
            "{}?{}limit={}",
            self.head.uri.path(),
            filter.written,
            page.limit
        );
        let (list, link) = page_and_link(
            items.into_iter().map(|(_, item)| item).collect(),
            last.as_deref(),
            &path,
        );

        let reply = self.tagged(&Page {
            count: Some(count),
            ..list
        });

        match link {
            Some(link) => reply.header(header::LINK, link),
            None => reply,
        }
    }
}

/// The first `count` of `all` by id, after the id `after`. Only these are sorted.
pub(crate) fn first_by_id<T>(
    mut all: Vec<T>,
    id: impl Fn(&T) -> &str,
    after: Option<&str>,
    count: usize,
) -> Vec<T> {
    all.retain(|item| after.is_none_or(|after| id(item) > after));
    if all.len() > count {
        all.select_nth_unstable_by(count, |a, b| id(a).cmp(id(b)));
        all.truncate(count);
    }

    all.sort_by(|a, b| id(a).cmp(id(b)));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn pages_have_each_id_once_and_in_order(
            ids in prop::collection::hash_set("[a-c]{1,4}", 0..40),
            count in 1_usize..9,
        ) {
            let mut listed = Vec::<String>::new();
            for _ in 0..ids.len() {
                let page = first_by_id(
                    ids.iter().cloned().collect(),
                    String::as_str,
                    listed.last().map(String::as_str),
                    count,
                );
                prop_assert!(page.len() <= count);
                listed.extend(page);
            }

            prop_assert!(listed.is_sorted() && listed.len() == ids.len());
        }
    }
}
