//! `shoal users` and `shoal login`: people and programs with a password.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, AdminNode, percent_encoded},
    keys::{MissingMembersArgs, print_secret, replication_text, value_text},
    password::{read_new_password, read_password},
    table::aligned,
};
use config::ColdSort as _;
use serde_json::{Map, Value, json};

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Create a user. The password is asked for, or read from standard input.
    Create {
        name: String,
        #[command(flatten)]
        terms: UserTermsArgs,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// List all users.
    List {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Set another password, which is asked for or read from standard input. A client without one becomes a user.
    Passwd {
        name: String,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Change what a user may do.
    Change {
        name: String,
        #[command(flatten)]
        terms: UserTermsArgs,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Refuse the user's password, keys and tokens until the user is enabled again.
    Disable {
        name: String,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Accept a user again.
    Enable {
        name: String,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Revoke a user with all keys and tokens for good.
    Delete {
        name: String,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
    },
}

/// What a user may do. Options that are left out do not change it.
#[derive(clap::Args, Debug)]
pub(super) struct UserTermsArgs {
    /// A scope that the user's tokens may have. May be repeated; an empty one removes all.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// A role that the user's tokens have. May be repeated; an empty one removes all.
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// A role in the admin API: viewer, operator, admin, client-admin, config-admin or metrics. May be repeated; an empty one removes all.
    #[arg(long = "admin-role", value_name = "ROLE")]
    admin_roles: Vec<String>,
}

#[derive(clap::Args, Debug)]
pub(super) struct LoginArgs {
    /// The user. The password is asked for, or read from standard input.
    name: String,
    #[command(flatten)]
    node: AdminNode,
}

impl UserTermsArgs {
    fn members(&self) -> Map<String, Value> {
        let all = [("scopes", &self.scopes), ("roles", &self.roles), ("admin_roles", &self.admin_roles)];
        let given = all.into_iter().filter(|(_, entries)| !entries.is_empty());
        given.map(|(name, entries)| (name.into(), entries.iter().filter(|entry| !entry.is_empty()).cloned().collect())).collect()
    }
}

pub(super) fn perform(verb: &Verb, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let at = |name: &str| format!("/v1/users/{}?wait=cluster", percent_encoded(name));
    match verb {
        Verb::Create { name, terms, admin } => {
            let mut order = terms.members();
            order.insert("name".into(), json!(name));
            order.insert("password".into(), json!(read_new_password(name, terminal)?));
            let made = admin.post("/v1/users?wait=cluster", &order.into(), context)?;
            writeln!(terminal.out, "made {}", replication_text(&made))?;
        }
        Verb::List { admin, output } => {
            let mut all = admin.list("/v1/users?limit=500", context)?;
            all.cold_sort_by_key(|user| value_text(&user["name"]).to_string());
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", Value::from(all))?,
                OutputFormat::Text => write!(terminal.out, "{}", table(&all))?,
            }
        }
        Verb::Passwd { name, missing, admin } => {
            let changed = admin.patch(&at(name), &json!({ "password": read_new_password(name, terminal)? }), context)?;
            writeln!(terminal.out, "changed {}", replication_text(&changed))?;
            return missing.exit_status(&changed, terminal);
        }
        Verb::Change { name, terms, admin } => {
            let changed = admin.patch(&at(name), &terms.members().into(), context)?;
            writeln!(terminal.out, "changed {}", replication_text(&changed))?;
        }
        Verb::Disable { name, missing, admin } => {
            let changed = admin.patch(&at(name), &json!({ "disabled": true }), context)?;
            writeln!(terminal.out, "disabled {}", replication_text(&changed))?;
            return missing.exit_status(&changed, terminal);
        }
        Verb::Enable { name, admin } => {
            let changed = admin.patch(&at(name), &json!({ "disabled": false }), context)?;
            writeln!(terminal.out, "enabled {}", replication_text(&changed))?;
        }
        Verb::Delete { name, missing, admin } => {
            let revoked = admin.delete(&at(name), context)?;
            writeln!(terminal.out, "deleted, with all keys and tokens, {}", replication_text(&revoked))?;
            return missing.exit_status(&revoked, terminal);
        }
    }
    Ok(Exit::Ok)
}

pub(super) fn login(args: &LoginArgs, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let password = read_password(&args.name, terminal)?;
    print_secret(&args.node.post_as(&args.name, &password, "/v1/login?wait=cluster", context)?, terminal)?;
    Ok(Exit::Ok)
}

fn table(users: &[Value]) -> String {
    let words = |list: &Value| {
        let words: Vec<&str> = list.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        if words.is_empty() { "-".into() } else { words.join(" ") }
    };
    let row = |user: &Value| {
        let password_set = value_text(&user["password_set"]).chars().take(10).collect();
        let [scopes, roles, admin_roles] = ["scopes", "roles", "admin_roles"].map(|member| words(&user[member]));
        [value_text(&user["name"]).into(), value_text(&user["state"]).into(), scopes, roles, admin_roles, password_set]
    };
    let head = ["user", "state", "scopes", "roles", "admin roles", "password set"].map(String::from);
    aligned(&std::iter::once(head).chain(users.iter().map(row)).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_given_options_change_a_user() {
        let terms = UserTermsArgs { scopes: vec!["read".into(), "write".into()], roles: Vec::new(), admin_roles: vec![String::new()] };
        assert_eq!(Value::from(terms.members()), json!({ "scopes": ["read", "write"], "admin_roles": [] }));
    }

    #[test]
    fn users_are_a_table() {
        let user = json!({
            "name": "ana", "state": "active", "scopes": ["read", "write"], "roles": [], "admin_roles": ["viewer"],
            "password_set": "2026-12-17T21:45:00.000Z",
        });
        assert_eq!(
            table(&[user]),
            "user  state   scopes      roles  admin roles  password set\n\
             ana   active  read write  -      viewer       2026-12-17\n"
        );
    }
}
