//! `shoal keys` and `shoal clients`: API keys and the clients that own them.
//!
//! Standard output has only the result, so that `shoal keys create acme | …` passes on the key
//! alone.

pub(super) mod changes;
pub(super) mod import;
mod secret;
pub(super) mod text;

use self::{
    changes::{MissingMembersArgs, print_change, print_secret, warn},
    text::{clients_table, conflicts_text, keys_table, verdict_text},
};
use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, Received, percent_encoded},
    error,
};
use actors::credentials::api_keys::ApiKeyId;
use api::members::ClusterMember;
use api::{
    List,
    clients::{
        ChangedClient, ClientChange, ClientReport, NewClient, RecordConflict,
        keys::{
            ApiKeyChange, ApiKeyReport, ApiKeyRotation, ApiKeyVerdict, ChangedApiKey,
            CreatedApiKey, NewApiKey, ShownApiKey,
        },
    },
};
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    io::{self, Read},
};

/// The most bytes of an API key that are read from standard input. Keys are shorter.
const KEY_MAX: u64 = 4_096;

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Create an API key, and its client if needed. The key is printed only once.
    Create {
        /// The client that owns the key.
        client: String,
        /// Environment label that follows `shl_` in the key, such as live or test.
        #[arg(long)]
        env: Option<String>,
        #[command(flatten)]
        terms: KeyTermsArgs,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// List all keys, or one client's keys. Secrets are not shown.
    List {
        client: Option<String>,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Show a key as JSON.
    Show {
        /// Key ID, or the full key (only its ID is sent).
        #[arg(value_parser = id_of)]
        id: String,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Change a key's settings.
    Change {
        /// Key ID, or the full key (only its ID is sent).
        #[arg(value_parser = id_of)]
        id: String,
        #[command(flatten)]
        terms: KeyTermsArgs,
        /// Return an imported key to the scopes, plan, networks and expiry of its file.
        #[arg(long)]
        as_imported: bool,
        #[command(flatten)]
        switch: EnableArgs,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Replace a client's API key; the old key stays valid for a grace period. For the cluster's
    /// own secrets, use `shoal cluster rotate`.
    Rotate {
        /// Key ID, or the full key (only its ID is sent).
        #[arg(value_parser = id_of)]
        id: String,
        /// How long the old key stays valid. Default: 24h.
        #[arg(long, value_name = "DURATION")]
        overlap: Option<String>,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Revoke a key permanently, and show how many nodes confirmed the revocation.
    Revoke {
        /// Key ID, or the full key (only its ID is sent).
        #[arg(value_parser = id_of)]
        id: String,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Read a key from standard input, and show its client and whether it is valid.
    Verify {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Import keys issued by another gateway from a CSV, JSON or YAML file, or a Kong export.
    Import(import::Args),
    /// Show changes to keys and clients that were overwritten by a concurrent change on another
    /// node.
    Conflicts {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
}

#[derive(clap::Args, Debug)]
pub(super) struct EnableArgs {
    /// Reject the key, or all of the client's keys, until re-enabled.
    #[arg(long, conflicts_with = "enable")]
    disable: bool,
    /// Re-enable the key or client.
    #[arg(long)]
    enable: bool,
}

#[derive(clap::Subcommand, Debug)]
pub(super) enum ClientVerb {
    /// List all clients.
    List {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Create a client without a key.
    Create {
        name: String,
        #[command(flatten)]
        profile: ClientProfileArgs,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Change a client's settings.
    Change {
        name: String,
        #[command(flatten)]
        profile: ClientProfileArgs,
        #[command(flatten)]
        switch: EnableArgs,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Create or replace the secret that a client uses to obtain tokens. The secret is printed only
    /// once.
    Secret(secret::Args),
    /// Revoke a client and all of its keys permanently.
    Revoke {
        name: String,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
}

/// Key settings. Omitted options are left unchanged.
#[derive(clap::Args, Debug)]
pub(super) struct KeyTermsArgs {
    /// A description of the key.
    #[arg(long)]
    name: Option<String>,
    /// Scope to grant to the key. May be repeated.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// Plan that determines the key's limits. Default: the client's plan.
    #[arg(long)]
    plan: Option<String>,
    /// Restrict the key to this source network. May be repeated. Default: any network.
    #[arg(long = "network", value_name = "NETWORK")]
    networks: Vec<String>,
    /// Restrict the key to this HTTP method. May be repeated. Default: any method.
    #[arg(long = "method", value_name = "METHOD")]
    methods: Vec<String>,
    /// Key lifetime, such as 90d, or `never`, which is the default.
    #[arg(long, value_name = "DURATION")]
    expires: Option<String>,
}

#[derive(clap::Args, Debug)]
pub(super) struct ClientProfileArgs {
    /// Plan that determines the client's limits.
    #[arg(long)]
    plan: Option<String>,
    /// A note about the client.
    #[arg(long)]
    note: Option<String>,
    /// The client's ID in external systems. Routes can forward it as {client_ref}.
    #[arg(long = "ref", value_name = "ID")]
    reference: Option<String>,
    /// Set an attribute that routes can forward as {client.NAME}; `NAME=` removes it. May be
    /// repeated.
    #[arg(long = "attribute", value_name = "NAME=VALUE", value_parser = attribute)]
    attributes: Vec<(String, String)>,
}

fn attribute(written: &str) -> Result<(String, String), &'static str> {
    written
        .split_once('=')
        .map(|(name, value)| (name.into(), value.into()))
        .ok_or("expected NAME=VALUE, for example `email=ann@example.com`")
}

/// The values of an option that may be repeated; `None` if it was not given.
pub(super) fn given(entries: &[String]) -> Option<Vec<String>> {
    (!entries.is_empty()).then(|| entries.to_vec())
}

impl EnableArgs {
    fn disabled(&self) -> Option<bool> {
        (self.disable || self.enable).then_some(self.disable)
    }
}

impl KeyTermsArgs {
    fn lifetime(&self) -> Option<String> {
        self.expires.clone().filter(|text| text != "never")
    }

    fn new_key(&self, client: &str, env: Option<String>) -> NewApiKey {
        NewApiKey {
            client: client.into(),
            env,
            name: self.name.clone(),
            scopes: given(&self.scopes),
            plan: self.plan.clone(),
            networks: given(&self.networks),
            methods: given(&self.methods),
            expires_in: self.lifetime(),
            disabled: None,
        }
    }

    fn change(&self, switch: &EnableArgs, as_imported: bool) -> ApiKeyChange {
        ApiKeyChange {
            name: self.name.clone().map(Some),
            scopes: given(&self.scopes).map(Some),
            plan: self.plan.clone().map(Some),
            networks: given(&self.networks).map(Some),
            methods: given(&self.methods).map(Some),
            expires_in: self.expires.is_some().then(|| self.lifetime()),
            disabled: switch.disabled(),
            as_imported,
        }
    }
}

impl ClientProfileArgs {
    fn new_client(&self, name: &str) -> NewClient {
        NewClient {
            name: name.into(),
            note: self.note.clone(),
            plan: self.plan.clone(),
            reference: self.reference.clone(),
            attributes: self.given_attributes(),
            disabled: None,
        }
    }

    fn change(&self, switch: &EnableArgs) -> ClientChange {
        ClientChange {
            note: self.note.clone().map(Some),
            plan: self.plan.clone().map(Some),
            reference: self.reference.clone().map(Some),
            attributes: self.given_attributes().map(Some),
            disabled: switch.disabled(),
        }
    }

    fn given_attributes(&self) -> Option<BTreeMap<String, Option<String>>> {
        let attributes = self
            .attributes
            .iter()
            .map(|(name, value)| (name.clone(), Some(value.clone())));
        (!self.attributes.is_empty()).then(|| attributes.collect())
    }
}

pub(super) fn keys(
    verb: &Verb,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let at = |id: &str| format!("/v1/apikeys/{}", percent_encoded(id));
    match verb {
        Verb::Create {
            client,
            env,
            terms,
            admin,
            output,
        } => {
            let order = terms.new_key(client, env.clone());
            let made = admin.submit::<CreatedApiKey>(
                Method::POST,
                "/v1/apikeys?wait=cluster",
                &order,
                context,
            )?;
            print_secret(&made, *output, terminal)?;
            warn(&made.notes, terminal)?;
        }
        Verb::List {
            client,
            admin,
            output,
        } => {
            let of = client
                .as_ref()
                .map(|client| format!("&client={}", percent_encoded(client)))
                .unwrap_or_default();
            let all =
                admin.fetch_all::<ApiKeyReport>(&format!("/v1/apikeys?limit=500{of}"), context)?;
            let all = sorted(all, |key| {
                (key.client.clone(), key.created_at.clone(), key.id.clone())
            });

            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", all.json)?,
                OutputFormat::Text => write!(terminal.out, "{}", keys_table(&all))?,
            }
        }
        Verb::Show {
            id,
            admin,
            output: _,
        } => {
            let id = &resolved_id(id, admin, context)?;
            let mut shown = admin.fetch::<ApiKeyReport>(&at(id), context)?.json;
            let (all, not_heard) = pages_of_all_members::<ApiKeyReport>(admin, &at(id), context)?;

            // Dates in this format sort as text.
            let last_used = all.into_iter().filter_map(|key| key.last_used).max();
            if let Value::Object(members) = &mut shown {
                members.insert("last_used".into(), last_used.into());
            }

            writeln!(terminal.out, "{shown:#}")?;
            not_heard.map_or(Ok(()), |line| writeln!(terminal.err, "{line}"))?;
        }
        Verb::Change {
            id,
            terms,
            as_imported,
            switch,
            missing,
            admin,
            output,
        } => {
            let id = &resolved_id(id, admin, context)?;
            let path = format!("{}?wait=cluster", at(id));
            let changed = admin.submit::<ChangedApiKey>(
                Method::PATCH,
                &path,
                &terms.change(switch, *as_imported),
                context,
            )?;
            print_change("changed", &changed, &changed.notes, *output, terminal)?;
            warn(&changed.notes, terminal)?;
            if switch.disable {
                return missing.exit_status(changed.notes.held_by.as_ref(), terminal);
            }
        }
        Verb::Rotate {
            id,
            overlap,
            admin,
            output,
        } => {
            let id = &resolved_id(id, admin, context)?;
            let order = ApiKeyRotation {
                overlap: overlap.clone(),
            };
            let made = admin.submit(
                Method::POST,
                &format!("{}/rotate?wait=cluster", at(id)),
                &order,
                context,
            )?;
            print_secret(&made, *output, terminal)?;
        }
        Verb::Revoke {
            id,
            missing,
            admin,
            output,
        } => {
            let path = format!("{}?wait=cluster", at(&resolved_id(id, admin, context)?));
            let revoked = admin.remove::<ChangedApiKey>(&path, context)?;
            print_change("revoked", &revoked, &revoked.notes, *output, terminal)?;
            warn(&revoked.notes, terminal)?;
            return missing.exit_status(revoked.notes.held_by.as_ref(), terminal);
        }
        Verb::Verify { admin, output } => {
            let mut shown = String::new();
            io::stdin().take(KEY_MAX).read_to_string(&mut shown)?;

            let shown = ShownApiKey {
                key: shown.trim().into(),
            };
            let verdict = admin.submit::<ApiKeyVerdict>(
                Method::POST,
                "/v1/apikeys/verify",
                &shown,
                context,
            )?;

            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", verdict.json)?,
                OutputFormat::Text => writeln!(terminal.out, "{}", verdict_text(&verdict))?,
            }

            return Ok(if verdict.result == ApiKeyVerdict::GRANTED {
                Exit::Ok
            } else {
                Exit::Failed
            });
        }
        Verb::Import(args) => return import::import(args, context, terminal),
        Verb::Conflicts { admin, output } => {
            let (pages, not_heard) = pages_of_all_members(admin, "/v1/conflicts", context)?;
            let all = conflicts(admin, pages)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", all.json)?,
                OutputFormat::Text => write!(terminal.out, "{}", conflicts_text(&all))?,
            }

            not_heard.map_or(Ok(()), |line| writeln!(terminal.err, "{line}"))?;
        }
    }

    Ok(Exit::Ok)
}

pub(super) fn clients(
    verb: &ClientVerb,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let at = |name: &str| format!("/v1/clients/{}?wait=cluster", percent_encoded(name));
    match verb {
        ClientVerb::List { admin, output } => {
            let all = sorted(
                admin.fetch_all::<ClientReport>("/v1/clients?limit=500", context)?,
                |client| client.name.clone(),
            );

            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", all.json)?,
                OutputFormat::Text => write!(terminal.out, "{}", clients_table(&all))?,
            }
        }
        ClientVerb::Create {
            name,
            profile,
            admin,
            output,
        } => {
            let made = admin.submit::<ChangedClient>(
                Method::POST,
                "/v1/clients?wait=cluster",
                &profile.new_client(name),
                context,
            )?;
            print_change("created", &made, &made.notes, *output, terminal)?;
            warn(&made.notes, terminal)?;
        }
        ClientVerb::Change {
            name,
            profile,
            switch,
            missing,
            admin,
            output,
        } => {
            let changed = admin.submit::<ChangedClient>(
                Method::PATCH,
                &at(name),
                &profile.change(switch),
                context,
            )?;
            print_change("changed", &changed, &changed.notes, *output, terminal)?;
            warn(&changed.notes, terminal)?;
            if switch.disable {
                return missing.exit_status(changed.notes.held_by.as_ref(), terminal);
            }
        }
        ClientVerb::Secret(args) => return secret::secret(args, context, terminal),
        ClientVerb::Revoke {
            name,
            missing,
            admin,
            output,
        } => {
            let revoked = admin.remove::<ChangedClient>(&at(name), context)?;
            print_change(
                "revoked the client and all its keys",
                &revoked,
                &revoked.notes,
                *output,
                terminal,
            )?;
            warn(&revoked.notes, terminal)?;
            return missing.exit_status(revoked.notes.held_by.as_ref(), terminal);
        }
    }

    Ok(Exit::Ok)
}

/// Asks the node for the id of an imported key, whose text does not contain it, and may look like an
/// id. Returns any other id as it is.
fn resolved_id(
    written: &str,
    admin: &AdminClient,
    context: &CliContext,
) -> Result<String, CliError> {
    let shown = ShownApiKey {
        key: written.into(),
    };
    let verdict =
        admin.submit::<ApiKeyVerdict>(Method::POST, "/v1/apikeys/verify", &shown, context);

    match verdict.map(|verdict| verdict.content.id) {
        Ok(Some(id)) => Ok(id),
        _ if ApiKeyId::parse(written).is_some() => Ok(written.into()),
        Ok(None) => Err(unknown_key()),
        Err(error) => Err(error),
    }
}

/// Does not repeat the argument, because it may be a key that this node cannot verify.
fn unknown_key() -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::known_code("E9041"),
        message: "the argument is neither an API key id nor a key that this node knows".into(),
        help: Some("find the id with `shoal keys list CLIENT`".into()),
    }
}

/// The id of a key that is given as `shl_live_ID_SECRET`, or the text itself.
fn id_of(written: &str) -> Result<String, !> {
    let id = written
        .strip_prefix("shl_")
        .and_then(|rest| rest.split('_').nth(1))
        .filter(|id| ApiKeyId::parse(id).is_some());
    Ok(id.unwrap_or(written).to_string())
}

/// Sorts a list from the admin API by `key`, and puts its raw JSON into the same order.
pub(super) fn sorted<T, K: Ord>(list: Received<Vec<T>>, key: impl Fn(&T) -> K) -> Received<Vec<T>> {
    let Value::Array(json) = list.json else {
        unreachable!("only an array is read as a list")
    };
    let mut items: Vec<(T, Value)> = list.content.into_iter().zip(json).collect();
    items.sort_by_key(|(item, _)| key(item));

    let (content, json) = items.into_iter().unzip();
    Received {
        content,
        json: Value::Array(json),
    }
}

/// Fetches a path of the admin API from every member. Also returns a warning that names the members
/// which did not reply.
fn pages_of_all_members<T: DeserializeOwned>(
    admin: &AdminClient,
    page: &str,
    context: &CliContext,
) -> Result<(Vec<T>, Option<String>), CliError> {
    let here = || {
        admin
            .fetch::<T>(page, context)
            .map(|page| vec![page.content])
    };

    let members = match admin.fetch_all::<ClusterMember>("/v1/members?limit=500", context) {
        Err(alone) if alone.code == error::known_code("E9030") => return Ok((here()?, None)),
        Err(refused) if refused.code == error::known_code("E9046") => {
            return Ok((
                here()?,
                Some(
                    "showing data from this node only: the token is not allowed to list cluster \
                     members"
                        .into(),
                ),
            ));
        }
        members => members?,
    };

    let mut pages = Vec::new();
    let mut silent = Vec::new();
    for ClusterMember { name, .. } in members
        .content
        .into_iter()
        .filter(|member| member.seen != "left")
    {
        match admin.fetch::<T>(
            &page.replacen(
                "/v1/",
                &format!("/v1/members/{}/", percent_encoded(&name)),
                1,
            ),
            context,
        ) {
            Ok(page) => pages.push(page.content),
            Err(_) => silent.push(name),
        }
    }

    Ok((
        pages,
        (!silent.is_empty()).then(|| {
            format!(
                "{} did not respond; results may be incomplete",
                silent.join(", ")
            )
        }),
    ))
}

/// Merges the members' lists of conflicting writes to replicated records, the latest first and
/// without duplicates.
fn conflicts(
    admin: &AdminClient,
    pages: Vec<List<Value>>,
) -> Result<Received<Vec<RecordConflict>>, CliError> {
    let mut all: Vec<Received<RecordConflict>> = Vec::new();
    for item in pages.into_iter().flat_map(|page| page.items) {
        all.push(admin.received(item)?);
    }

    all.sort_by_key(|conflict| {
        Reverse((
            conflict.when.clone(),
            conflict.at.clone(),
            conflict.about.clone(),
        ))
    });

    all.dedup_by(|one, other| one.json == other.json);
    let (content, json) = all
        .into_iter()
        .map(|conflict| (conflict.content, conflict.json))
        .unzip();

    Ok(Received {
        content,
        json: Value::Array(json),
    })
}

#[cfg(test)]
mod tests;
