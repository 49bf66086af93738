//! `shoal admin`: tokens for the admin API, and the audit log.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    keys::{
        changes::{MissingMembersArgs, print_change, print_secret},
        given,
        text::{day, or_dash, second},
    },
    table::{aligned, cut_note},
};
use api::{
    auth::{AuditLogEntry, AuditLogPage, AuditedValue, NewToken},
    clients::keys::{ApiKeyReport, ChangedApiKey},
};
use http::Method;
use serde::Deserialize as _;
use serde_json::{Map, Value};

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Create an admin API token. The token is printed only once and is valid on all nodes.
    Token {
        /// The name of the person or program that will use the token.
        name: String,
        /// The role to grant: viewer, operator, admin, client-admin, config-admin or metrics. May
        /// be repeated.
        #[arg(long = "role", value_name = "ROLE", required = true)]
        roles: Vec<String>,
        /// Restrict config-admin to documents matching this pattern (`*` matches any characters).
        /// May be repeated.
        #[arg(long = "document", value_name = "PATTERN")]
        documents: Vec<String>,
        /// The token's lifetime, such as 90d. Default: no expiry.
        #[arg(long, value_name = "DURATION")]
        expires: Option<String>,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// List all tokens and their roles, without secrets.
    Tokens {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Revoke a token permanently.
    Revoke {
        /// The token's id, as listed by `shoal admin tokens`.
        id: String,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Show the audit log of changes on all nodes, newest first.
    Audit {
        /// Maximum number of entries to show.
        #[arg(short = 'n', long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=500))]
        count: u16,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
}

pub(super) fn perform(
    verb: &Verb,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    match verb {
        Verb::Token {
            name,
            roles,
            documents,
            expires,
            admin,
            output,
        } => {
            let order = NewToken {
                name: name.clone(),
                roles: roles.clone(),
                documents: given(documents),
                expires_in: expires.clone(),
                ..NewToken::default()
            };
            print_secret(
                &admin.submit(Method::POST, "/v1/tokens?wait=cluster", &order, context)?,
                *output,
                terminal,
            )?;
        }
        Verb::Tokens { admin, output } => {
            let all = admin.fetch_all::<ApiKeyReport>("/v1/tokens", context)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", all.json)?,
                OutputFormat::Text => write!(terminal.out, "{}", tokens(&all))?,
            }
        }
        Verb::Revoke {
            id,
            missing,
            admin,
            output,
        } => {
            let revoked = admin.remove::<ChangedApiKey>(
                &format!("/v1/tokens/{}?wait=cluster", percent_encoded(id)),
                context,
            )?;
            print_change("revoked", &revoked, &revoked.notes, *output, terminal)?;
            return missing.exit_status(revoked.notes.held_by.as_ref(), terminal);
        }
        Verb::Audit {
            count,
            admin,
            output,
        } => {
            let page = admin.fetch::<AuditLogPage>(&format!("/v1/audit?limit={count}"), context)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", page.json)?,
                OutputFormat::Text => write!(terminal.out, "{}", audit(&page))?,
            }

            if page.next.is_some() {
                writeln!(
                    terminal.err,
                    "{}",
                    cut_note("entries", page.items.len(), "")
                )?;
            }

            if !page.not_whole.is_empty() {
                writeln!(
                    terminal.err,
                    "audit log entries from {} are missing or were modified",
                    page.not_whole.join(", ")
                )?;
                return Ok(Exit::Failed);
            }
        }
    }

    Ok(Exit::Ok)
}

fn tokens(all: &[ApiKeyReport]) -> String {
    let row = |token: &ApiKeyReport| {
        [
            or_dash(&token.id),
            or_dash(&token.client),
            or_dash(&token.state),
            token.scopes.join(" "),
            day(&token.created_at),
            day(token.expires.as_deref().unwrap_or_default()),
        ]
    };

    let head = ["id", "name", "state", "roles", "made", "expires"].map(String::from);
    aligned(
        &std::iter::once(head)
            .chain(all.iter().map(row))
            .collect::<Vec<_>>(),
    )
}

/// Formats the changed values of an audit entry, such as ` (plan "silver" to "gold")`.
fn changes(changed: Option<&Map<String, Value>>) -> String {
    let one = |(name, value): (&String, &Value)| match value
        .as_object()
        .and_then(|object| AuditedValue::deserialize(object).ok())
    {
        Some(AuditedValue {
            from: Value::Null,
            to,
        }) => format!("{name} {to}"),
        Some(AuditedValue {
            from,
            to: Value::Null,
        }) => format!("{name} {from} to none"),
        Some(AuditedValue { from, to }) => format!("{name} {from} to {to}"),
        None => format!("{name} {value}"),
    };

    let changed: Vec<String> = changed.into_iter().flatten().map(one).collect();
    if changed.is_empty() {
        String::new()
    } else {
        format!(" ({})", changed.join(", "))
    }
}

fn audit(page: &AuditLogPage) -> String {
    let row = |entry: &AuditLogEntry| {
        let made = entry
            .created
            .as_ref()
            .map(|made| format!(" created {made}"))
            .unwrap_or_default();
        [
            second(&entry.when),
            or_dash(&entry.node),
            or_dash(&entry.who),
            or_dash(entry.from.as_deref().unwrap_or_default()),
            format!(
                "{}{made}{}",
                or_dash(&entry.what),
                changes(entry.changed.as_ref())
            ),
        ]
    };

    let head = ["when", "node", "who", "from", "what"].map(String::from);
    aligned(
        &std::iter::once(head)
            .chain(page.items.iter().map(row))
            .collect::<Vec<_>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_entry_shows_old_and_new_values() {
        let entry = |what: &str, changed: Value| {
            json!({
                "when": "2026-12-17T21:45:00.000Z",
                "node": "eu-1",
                "who": "ana",
                "from": null,
                "what": what,
                "made": null,
                "changed": changed,
            })
        };

        let plan = json!({
            "plan": { "from": "silver", "to": "gold" },
            "scopes": { "from": null, "to": ["read"] },
        });
        let page = json!({
            "items": [
                entry("PATCH /v1/clients/acme", plan),
                entry("reload", json!({ "refused": "no" })),
                entry("POST /v1/leave", Value::Null),
            ],
        });

        assert_eq!(
            audit(&serde_json::from_value(page).expect("a page")),
            "when                 node  who  from  what\n\
             2026-12-17 21:45:00  eu-1  ana  -     PATCH /v1/clients/acme (plan \"silver\" to \
             \"gold\", scopes [\"read\"])\n\
             2026-12-17 21:45:00  eu-1  ana  -     reload (refused \"no\")\n\
             2026-12-17 21:45:00  eu-1  ana  -     POST /v1/leave\n"
        );
    }
}
