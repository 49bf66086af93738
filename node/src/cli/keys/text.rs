//! Formats API keys, clients, and conflicts between concurrent changes of them as text.

use crate::cli::table::aligned;
use api::clients::{
    ClientReport, RecordConflict,
    keys::{ApiKeyReport, ApiKeyVerdict},
};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

pub(super) fn keys_table(keys: &[ApiKeyReport]) -> String {
    let row = |key: &ApiKeyReport| {
        [
            or_dash(&key.id),
            or_dash(&key.client),
            or_dash(&key.name),
            or_dash(&key.state),
            key.scopes.join(" "),
            minute(&key.created_at),
            minute(key.expires.as_deref().unwrap_or_default()),
            minute(key.last_used.as_deref().unwrap_or_default()),
            or_dash(&key.r#type),
        ]
    };

    let head = [
        "id",
        "client",
        "name",
        "state",
        "scopes",
        "created",
        "expires",
        "last used",
        "type",
    ]
    .map(String::from);

    aligned(
        &std::iter::once(head)
            .chain(keys.iter().map(row))
            .collect::<Vec<_>>(),
    )
}

pub(super) fn clients_table(clients: &[ClientReport]) -> String {
    let row = |client: &ClientReport| {
        let attributes: Vec<_> = client
            .attributes
            .iter()
            .flatten()
            .map(|(name, value)| format!("{name}={}", or_dash(value)))
            .collect();
        [
            or_dash(&client.name),
            or_dash(&client.state),
            or_dash(client.plan.as_deref().unwrap_or_default()),
            or_dash(client.reference.as_deref().unwrap_or_default()),
            or_dash(&client.r#type),
            or_dash(&client.note),
            attributes.join(" "),
        ]
    };

    let head = [
        "client",
        "state",
        "plan",
        "ref",
        "type",
        "note",
        "attributes",
    ]
    .map(String::from);

    let rows: Vec<_> = std::iter::once(head)
        .chain(clients.iter().map(row))
        .collect();
    if clients.iter().any(|client| client.attributes.is_some()) {
        return aligned(&rows);
    }

    aligned(
        &rows
            .into_iter()
            .map(|[first @ .., _]| first)
            .collect::<Vec<_>>(),
    )
}

pub(super) fn conflicts_text(conflicts: &[RecordConflict]) -> String {
    let row = |conflict: &RecordConflict| {
        let what = match &conflict.about.key {
            Some(key) => format!("key {key}"),
            None => format!(
                "client {}",
                or_dash(conflict.about.client.as_deref().unwrap_or_default())
            ),
        };

        [
            second(&conflict.when),
            what,
            or_dash(&conflict.by),
            or_dash(&conflict.at),
            difference(conflict),
        ]
    };

    let head = ["when", "what", "by", "at", "lost"].map(String::from);
    aligned(
        &std::iter::once(head)
            .chain(conflicts.iter().map(row))
            .collect::<Vec<_>>(),
    )
}

/// Formats the overwritten and the present value of a write conflict on an API key or client, as in
/// `plan "silver" to "gold"`.
fn difference(RecordConflict { lost, won, .. }: &RecordConflict) -> String {
    let differ: BTreeSet<&String> = [lost, won]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(Map::keys)
        .collect();

    let shown = |value: &Value| {
        if value.is_null() {
            "none".to_string()
        } else {
            value.to_string()
        }
    };

    let differ = differ.into_iter().filter(|name| lost[name] != won[name]);
    differ
        .map(|name| format!("{name} {} to {}", shown(&lost[name]), shown(&won[name])))
        .collect::<Vec<_>>()
        .join(", ")
}

pub(super) fn verdict_text(verdict: &ApiKeyVerdict) -> String {
    let kind = verdict.r#type.as_deref().unwrap_or("key");
    let whose = format!(
        "{kind} {} of {}",
        verdict.id.as_deref().unwrap_or("-"),
        verdict.client.as_deref().unwrap_or("-")
    );

    if verdict.result == ApiKeyVerdict::GRANTED {
        return format!("valid: {whose}");
    }

    let when = verdict
        .since
        .clone()
        .flatten()
        .map(|date| format!(" since {}", minute(&date)))
        .unwrap_or_default();

    let whose = if verdict.id.is_some() {
        format!("; {whose}")
    } else {
        String::new()
    };

    format!("invalid: {}{when}{whose}", or_dash(&verdict.result))
}

/// `2026-12-17`: the day of a date of the admin API, which is in UTC.
pub(crate) fn day(date: &str) -> String {
    or_dash(date).chars().take(10).collect()
}

/// Shortens a date of the admin API to the minute, as in `2026-12-17 21:45`.
pub(crate) fn minute(date: &str) -> String {
    second(date).chars().take(16).collect()
}

/// Shortens a date of the admin API to the second, as in `2026-12-17 21:45:00`.
pub(crate) fn second(date: &str) -> String {
    or_dash(date)
        .chars()
        .take(19)
        .collect::<String>()
        .replace('T', " ")
}

pub(crate) fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.into()
}

/// Escapes control characters, for strings that others have chosen and that go to a terminal.
pub(crate) fn escaped(text: &str) -> String {
    text.chars()
        .flat_map(|c| {
            if c.is_control() {
                c.escape_default().collect()
            } else {
                vec![c]
            }
        })
        .collect()
}
