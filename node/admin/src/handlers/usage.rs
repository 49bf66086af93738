//! The admin API handler for usage statistics: how much each client has used each route across the
//! cluster.

use crate::{
    exchange::{
        query::refused,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use api::usage::UsageTable;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{HeaderValue, Response, header};
use usage::{
    QueryParameters, UsageQuery,
    report_cells::{columns, csv_heading, csv_rows},
    usage_table,
};

/// The longest cursor of a usage report. No key of a row is longer.
const CURSOR_MAX: usize = 1_024;

pub(crate) struct UsageQuestion {
    parameters: QueryParameters,
    cursor: Option<String>,
    format: Option<String>,
    /// The query string without the pagination cursor.
    written: String,
}

impl AdminRequest<'_> {
    pub(crate) fn usage_report(self) -> AdminResult<UsageTable> {
        let [
            client,
            route,
            by,
            since,
            until,
            month,
            top,
            order,
            format,
            limit,
            cursor,
        ] = self.query.values([
            "client", "route", "by", "since", "until", "month", "top", "order", "format", "limit",
            "cursor",
        ])?;
        let question = UsageQuestion {
            parameters: QueryParameters {
                client,
                route,
                by,
                since,
                until,
                month,
                top,
                order,
                limit,
            },
            cursor,
            format,
            written: self.query.written_without(&["cursor"]),
        };

        if question
            .format
            .as_deref()
            .is_some_and(|format| !["json", "csv"].contains(&format))
        {
            return Err(refused("`format` must be `json` or `csv`".into()));
        }

        Ok(Reply::after(async move |context| {
            question.answer(&context.node).await
        }))
    }
}

impl UsageQuestion {
    /// Answers a usage query with one page. A cursor has the time of the first page, so that
    /// `since=1d` means the same on all pages.
    pub(crate) async fn answer(self, node: &Node) -> AdminResult<UsageTable> {
        let (asked_at, after) = match &self.cursor {
            Some(cursor) => {
                let position = if self.parameters.top.is_none() {
                    decode_cursor(cursor)
                } else {
                    None
                };

                position.ok_or_else(|| {
                    refused("invalid `cursor`: use `next` from the previous page".into())
                })?
            }
            None => (node.usage.now(), Vec::new()),
        };

        let mut query = UsageQuery::new(&self.parameters, asked_at).map_err(refused)?;
        query.after = after;

        let report = node.usage.report(&query).await;
        let next = report
            .next
            .as_ref()
            .map(|key| URL_SAFE_NO_PAD.encode([&asked_at.to_be_bytes()[..], key].concat()));
        let link = next
            .as_ref()
            .map(|next| format!("</v1/usage?{}cursor={next}>; rel=\"next\"", self.written));
        let page = usage_table(&query, &report, next);

        let is_csv = self.format.as_deref() == Some("csv");
        let reply = if is_csv {
            Reply::prepared(csv_response(&page, self.cursor.is_none()))
        } else {
            Reply::json(&page)
        };

        Ok(match link.and_then(|link| config::header_text(link).ok()) {
            Some(link) => reply.header(header::LINK, link),
            None => reply,
        })
    }
}

/// Formats a page of usage as CSV. Only the first page has the heading, so that the pages can be
/// joined.
fn csv_response(page: &UsageTable, is_first: bool) -> Response<Bytes> {
    let columns = columns(page);
    let heading = if is_first {
        csv_heading(&columns)
    } else {
        Vec::new()
    };

    let mut response = Response::new(Bytes::from(
        [heading, csv_rows(&page.items, &columns)].concat(),
    ));
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/csv; charset=utf-8"),
    );

    let is_complete = page.missing.is_empty() && page.silent.is_empty();
    response.headers_mut().insert(
        "shoal-usage-complete",
        HeaderValue::from_static(if is_complete { "true" } else { "false" }),
    );

    response
}

fn decode_cursor(cursor: &str) -> Option<(u64, Vec<u8>)> {
    let bytes = URL_SAFE_NO_PAD
        .decode(cursor)
        .ok()
        .filter(|bytes| bytes.len() <= CURSOR_MAX)?;
    let (time, key) = bytes.split_first_chunk()?;
    Some((u64::from_be_bytes(*time), key.to_vec())).filter(|(time, _)| *time < 1 << 37)
}
