//! Renders the HTML page of an account. It has no script, and shows the same data as the account's
//! JSON overview.

use super::ChangeResult;
use crate::request::rejection::account_refusal;
use api::clients::keys::CreatedApiKey;
use config::AccountPolicy;
use records::clients::accounts::AccountRefusal;
use serde_json::Value;

const STYLE: &str = "<style>\
    :root{color-scheme:light dark}\
    body{overflow-wrap:anywhere}\
    article,[role]{border:1px solid #8888;border-radius:.4rem;padding:.6rem .9rem;margin:.7rem 0}\
    article p{margin:.2rem 0}\
    [role=status]{background:#2a52}\
    [role=alert]{background:#d332}\
    #key{user-select:all;display:block;margin-top:.4rem}\
    button,input{font:inherit;padding:.2rem .6rem}\
    summary{cursor:pointer}\
    details{margin-top:.3rem}\
    table{width:100%;border-collapse:collapse}\
    td,th{text-align:left;padding:.2rem .5rem .2rem 0;border-bottom:1px solid #8884}\
    </style>";

/// Renders the page. `change_result` is `None` if the request has asked for no change.
pub(super) fn content(
    policy: &AccountPolicy,
    owner: &str,
    change_result: Option<&ChangeResult>,
    overview: Result<&Value, &AccountRefusal>,
) -> String {
    let notice = notice(change_result, overview);
    let start = format!(
        "{STYLE}\n<p>You are signed in as <b>{}</b>.</p>\n{notice}\n",
        escaped(owner)
    );
    let Ok(account) = overview else { return start };

    let address = escaped(&format!("{}/keys", policy.path));
    let keys: String = items(&account["keys"])
        .map(|key| key_entry(key, &address))
        .collect();
    let active = items(&account["keys"])
        .filter(|key| key["state"] == "active")
        .count();
    let creation = if active < policy.keys as usize {
        creation_form(&address, active)
    } else {
        "<p>You have reached the maximum number of keys. Rotate or revoke a key to get a new \
         one.</p>"
            .into()
    };

    let plan = match account["plan"].as_str() {
        Some(plan) => format!(", on the <b>{}</b> plan", escaped(plan)),
        None => String::new(),
    };

    let limits = table(
        "Limits",
        &account["limits"],
        &[
            ("Limit", "name"),
            ("Allowance", "allows"),
            ("Remaining", "left"),
        ],
    );

    let usage = table(
        "Usage this month",
        &account["usage"]["days"],
        &[
            ("Day (UTC)", "day"),
            ("Requests", "requests"),
            ("Refused", "refused"),
        ],
    );

    let usage_warning = if account["usage"]["complete"] == false {
        "<p>Some usage data is temporarily unavailable.</p>"
    } else {
        ""
    };

    format!(
        "{start}{keys}{creation}\n{limits}{usage}{usage_warning}<p><small>Usage data may be up to \
         a minute old. Your account is <code>{}</code>{plan}.</small></p>",
        text(&account["client"])
    )
}

/// Renders the message at the top of the page, which says how the request has ended.
fn notice(
    change_result: Option<&ChangeResult>,
    overview: Result<&Value, &AccountRefusal>,
) -> String {
    match (change_result, overview) {
        (Some(Ok(CreatedApiKey { key: Some(key), .. })), _) => {
            format!(
                "<p role=\"status\">Copy your new key now. It will not be shown again.<code \
                 id=\"key\">{}</code></p>",
                escaped(key)
            )
        }
        (Some(Ok(revoked)), _) => format!(
            "<p role=\"status\">Key {} was revoked.</p>",
            escaped(&revoked.api_key.id)
        ),
        (Some(Err(why)), _) | (None, Err(why)) => {
            format!(
                "<p role=\"alert\">The request failed: {}.</p>",
                escaped(account_refusal::detail(*why))
            )
        }
        (None, Ok(_)) => String::new(),
    }
}

fn creation_form(address: &str, active_keys: usize) -> String {
    // `had` tells how many keys there were when the form was shown, so that no second key is
    // created when the browser sends the form again.
    format!(
        "<form method=\"post\" action=\"{address}\">\
         <input type=\"hidden\" name=\"had\" value=\"{active_keys}\">\
         <label>Name <input name=\"name\" maxlength=\"64\"></label> \
         <button>Create a key</button></form>"
    )
}

fn key_entry(key: &Value, address: &str) -> String {
    let id = text(&key["id"]);
    let name = text(&key["name"]);
    let state = text(&key["state"]);

    let mut entry = format!("<article><p><b>{name}</b> <code>{id}</code> is {state}.</p>");
    if !matches!(state.as_str(), "revoked" | "expired") {
        entry += &format!(
            "<p>Expires: {}<br>Last used: {}</p>",
            time_to_the_minute(&key["expires"]),
            time_to_the_minute(&key["last_used"])
        );

        if state == "active" {
            entry += &action_form(
                &format!("{address}/{id}/rotate"),
                "Rotate",
                "A new key will be created. This key will stop working within one day.",
            );
        }

        entry += &action_form(
            &format!("{address}/{id}/revoke"),
            "Revoke",
            "The key will stop working immediately. This cannot be undone.",
        );
    }

    entry + "</article>\n"
}

/// Shortens an RFC 3339 time to the form `2026-11-30 12:00 UTC`.
fn time_to_the_minute(time: &Value) -> String {
    match time
        .as_str()
        .and_then(|time| time.get(.."2026-11-30T12:00".len()))
    {
        Some(minute) => minute.replace('T', " ") + " UTC",
        None => "never".into(),
    }
}

/// Renders a button that is folded away, so that the user reads its effect first.
fn action_form(address: &str, label: &str, effect: &str) -> String {
    format!(
        "<details><summary>{label}</summary>\
         <form method=\"post\" action=\"{address}\">\
         <p>{effect}</p><button>{label} this key</button>\
         </form></details>"
    )
}

/// Renders a list of objects, or nothing if it is empty. A column is a heading and the member that
/// it shows.
fn table(title: &str, rows: &Value, columns: &[(&str, &str)]) -> String {
    if items(rows).next().is_none() {
        return String::new();
    }

    let mut html = format!("<h2>{title}</h2><table><tr>");
    for (heading, _) in columns {
        html += &format!("<th>{heading}");
    }

    for row in items(rows) {
        html += "<tr>";
        for (_, member) in columns {
            html += &format!("<td>{}", text(&row[*member]));
        }
    }

    html + "</table>\n"
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    match value.as_str() {
        Some(text) => escaped(text),
        None => escaped(&value.to_string()),
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
