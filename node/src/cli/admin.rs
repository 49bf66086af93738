//! `shoal admin`: tokens for the admin API, and the audit log.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    keys::{MissingMembersArgs, print_secret, replication_text, value_text},
    table::{aligned, cut_note},
};
use serde_json::{Value, json};

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Create a token. It is printed only once, and valid on all nodes.
    Token {
        /// The name of the person or program that will use it.
        name: String,
        /// A role: viewer, operator, admin, client-admin, config-admin or metrics. May be repeated.
        #[arg(long = "role", value_name = "ROLE", required = true)]
        roles: Vec<String>,
        /// Confines config-admin to documents with this name, in which * stands for any characters. May be repeated.
        #[arg(long = "document", value_name = "PATTERN")]
        documents: Vec<String>,
        /// How long it is valid, such as 90d; forever if not set.
        #[arg(long, value_name = "DURATION")]
        expires: Option<String>,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// List all tokens with their roles, without the secrets.
    Tokens {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Revoke a token for good.
    Revoke {
        /// The id, as in `shoal admin tokens`.
        id: String,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Show the audit log: changes made on all nodes, the latest first.
    Audit {
        /// How many entries to show at most.
        #[arg(short = 'n', long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=500))]
        count: u16,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
}

pub(super) fn perform(verb: &Verb, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    match verb {
        Verb::Token { name, roles, documents, expires, admin } => {
            let mut order = json!({ "name": name, "roles": roles });
            if !documents.is_empty() {
                order["documents"] = json!(documents);
            }
            if let Some(expires) = expires {
                order["expires_in"] = json!(expires);
            }
            print_secret(&admin.post("/v1/tokens?wait=cluster", &order, context)?, terminal)?;
        }
        Verb::Tokens { admin, output } => {
            let mut page = admin.get("/v1/tokens", context)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", page["items"].take())?,
                OutputFormat::Text => write!(terminal.out, "{}", tokens(&page))?,
            }
        }
        Verb::Revoke { id, missing, admin } => {
            let revoked = admin.delete(&format!("/v1/tokens/{}?wait=cluster", percent_encoded(id)), context)?;
            writeln!(terminal.out, "revoked {}", replication_text(&revoked))?;
            return missing.exit_status(&revoked, terminal);
        }
        Verb::Audit { count, admin, output } => {
            let page = admin.get(&format!("/v1/audit?limit={count}"), context)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{page:#}")?,
                OutputFormat::Text => write!(terminal.out, "{}", audit(&page))?,
            }
            if page["next"].is_string() {
                writeln!(terminal.err, "{}", cut_note("entries", page["items"].as_array().map_or(0, Vec::len), ""))?;
            }
            let broken: Vec<&str> = page["not_whole"].as_array().into_iter().flatten().map(value_text).collect();
            if !broken.is_empty() {
                writeln!(terminal.err, "entries of {} are missing or were changed", broken.join(", "))?;
                return Ok(Exit::Failed);
            }
        }
    }
    Ok(Exit::Ok)
}

fn tokens(page: &Value) -> String {
    let row = |token: &Value| {
        let roles: Vec<&str> = token["scopes"].as_array().into_iter().flatten().map(value_text).collect();
        let dated = |member: &str| value_text(&token[member]).chars().take(10).collect::<String>();
        [
            value_text(&token["id"]).into(),
            value_text(&token["client"]).into(),
            value_text(&token["state"]).into(),
            roles.join(" "),
            dated("made"),
            dated("expires"),
        ]
    };
    let head = ["id", "name", "state", "roles", "made", "expires"].map(String::from);
    aligned(&std::iter::once(head).chain(page["items"].as_array().into_iter().flatten().map(row)).collect::<Vec<_>>())
}

/// ` (plan "silver" to "gold")`: what a change has changed.
fn changes(changed: &Value) -> String {
    let one = |(name, value): (&String, &Value)| match (value.get("from"), value.get("to")) {
        (Some(Value::Null), Some(to)) => format!("{name} {to}"),
        (Some(from), Some(to)) => format!("{name} {from} to {}", if to.is_null() { "none".into() } else { to.to_string() }),
        _ => format!("{name} {value}"),
    };
    let changed: Vec<String> = changed.as_object().into_iter().flatten().map(one).collect();
    if changed.is_empty() { String::new() } else { format!(" ({})", changed.join(", ")) }
}

fn audit(page: &Value) -> String {
    let row = |entry: &Value| {
        let made = entry["made"].as_str().map(|made| format!(" made {made}")).unwrap_or_default();
        let when = value_text(&entry["when"]).chars().take(19).collect::<String>().replace('T', " ");
        [
            when,
            value_text(&entry["node"]).into(),
            value_text(&entry["who"]).into(),
            value_text(&entry["from"]).into(),
            format!("{}{made}{}", value_text(&entry["what"]), changes(&entry["changed"])),
        ]
    };
    let head = ["when", "node", "who", "from", "what"].map(String::from);
    aligned(&std::iter::once(head).chain(page["items"].as_array().into_iter().flatten().map(row)).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_shows_old_and_new_values() {
        let entry = |what: &str, changed: Value| json!({ "when": "2026-12-17T21:45:00.000Z", "node": "eu-1", "who": "ana", "from": null, "what": what, "made": null, "changed": changed });
        let plan = json!({ "plan": { "from": "silver", "to": "gold" }, "scopes": { "from": null, "to": ["read"] } });
        let page = json!({ "items": [entry("PATCH /v1/clients/acme", plan), entry("reload", json!({ "refused": "no" })), entry("POST /v1/leave", Value::Null)] });
        assert_eq!(
            audit(&page),
            "when                 node  who  from  what\n\
             2026-12-17 21:45:00  eu-1  ana  -     PATCH /v1/clients/acme (plan \"silver\" to \"gold\", scopes [\"read\"])\n\
             2026-12-17 21:45:00  eu-1  ana  -     reload (refused \"no\")\n\
             2026-12-17 21:45:00  eu-1  ana  -     POST /v1/leave\n"
        );
    }
}
