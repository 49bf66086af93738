//! `shoal keys` and `shoal clients`: API keys and the clients that own them.
//!
//! Standard output has only the result, so that `shoal keys create acme | …` passes on the key alone.

pub(super) mod import;
mod secret;

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    count, error,
    table::aligned,
};
use config::{ColdCollect as _, ColdSort as _};
use serde_json::{Map, Value, json};
use std::{
    collections::BTreeSet,
    convert::Infallible,
    io::{self, Read},
};

/// Bytes read from standard input. Keys are shorter.
const KEY_MAX: u64 = 4_096;

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Create a key, and its client if there is none. The key is printed only once.
    Create {
        /// The client that owns the key.
        client: String,
        /// The word after `shl_` in the key: live, test, or any other.
        #[arg(long)]
        env: Option<String>,
        #[command(flatten)]
        terms: KeyTermsArgs,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// List all keys, or those of one client, without the secrets.
    List {
        client: Option<String>,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Show one key.
    Show {
        /// The id, or a whole key, of which only the id is sent.
        #[arg(value_parser = id_of)]
        id: String,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Change the terms of a key.
    Change {
        /// The id, or a whole key, of which only the id is sent.
        #[arg(value_parser = id_of)]
        id: String,
        #[command(flatten)]
        terms: KeyTermsArgs,
        #[command(flatten)]
        switch: EnableArgs,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Create a key that replaces another one. The old key stays valid for a while.
    Rotate {
        /// The id, or a whole key, of which only the id is sent.
        #[arg(value_parser = id_of)]
        id: String,
        /// How long the old key stays valid; 24h if not set.
        #[arg(long, value_name = "DURATION")]
        overlap: Option<String>,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Revoke a key for good, and show how many nodes know of it.
    Revoke {
        /// The id, or a whole key, of which only the id is sent.
        #[arg(value_parser = id_of)]
        id: String,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Read a key from standard input, and show its client and whether it is valid.
    Verify {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Take over keys that another gateway has made: a CSV, JSON or YAML file, or an export of Kong.
    Import(import::Args),
    /// Show changes of keys and clients that were overwritten by changes made on another node at the same time.
    Conflicts {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
}

#[derive(clap::Args, Debug)]
pub(super) struct EnableArgs {
    /// Refuse the key, or all keys of the client, until it is enabled again.
    #[arg(long, conflicts_with = "enable")]
    disable: bool,
    /// Accept it again.
    #[arg(long)]
    enable: bool,
}

/// Members that do not know of a revocation yet go on accepting the key.
#[derive(clap::Args, Debug)]
pub(super) struct MissingMembersArgs {
    /// Exit with 0 instead of 7 if some members do not know of the change yet.
    #[arg(long)]
    accept_missing: bool,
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
    },
    /// Change a client.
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
    },
    /// Create the secret with which a client gets tokens, or replace it. It is printed only once.
    Secret(secret::Args),
    /// Revoke a client and all of its keys for good.
    Revoke {
        name: String,
        #[command(flatten)]
        missing: MissingMembersArgs,
        #[command(flatten)]
        admin: AdminClient,
    },
}

/// The terms of a key. Options that are left out do not change it.
#[derive(clap::Args, Debug)]
pub(super) struct KeyTermsArgs {
    /// A description of the key.
    #[arg(long)]
    name: Option<String>,
    /// A scope that the key has. May be repeated.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// The plan, which decides the limits; the client's plan if not set.
    #[arg(long)]
    plan: Option<String>,
    /// A network from which the key may be used; any if not set. May be repeated.
    #[arg(long = "network", value_name = "NETWORK")]
    networks: Vec<String>,
    /// A method with which the key may be used; any if not set. May be repeated.
    #[arg(long = "method", value_name = "METHOD")]
    methods: Vec<String>,
    /// How long the key is valid, such as 90d; forever if not set.
    #[arg(long, value_name = "DURATION")]
    expires: Option<String>,
}

#[derive(clap::Args, Debug)]
pub(super) struct ClientProfileArgs {
    /// The plan, which decides the limits.
    #[arg(long)]
    plan: Option<String>,
    /// A note about the client.
    #[arg(long)]
    note: Option<String>,
    /// The client's id in other systems, which routes can pass on as {client_ref}.
    #[arg(long = "ref", value_name = "ID")]
    reference: Option<String>,
    /// An attribute, which routes can pass on as {client.NAME}. `NAME=` removes it. May be repeated.
    #[arg(long = "attribute", value_name = "NAME=VALUE", value_parser = attribute)]
    attributes: Vec<(String, String)>,
}

fn attribute(written: &str) -> Result<(String, String), &'static str> {
    written.split_once('=').map(|(name, value)| (name.into(), value.into())).ok_or("write it as in email=ann@example.com")
}

fn attributes_text(client: &Value) -> String {
    let attributes = client["attributes"].as_object().into_iter().flatten();
    attributes.map(|(name, value)| format!("{name}={}", value_text(value))).collect::<Vec<_>>().join(" ")
}

fn clients_table(clients: &[Value]) -> String {
    let row = |client: &Value| {
        let [name, state, plan, reference, kind, note] =
            ["name", "state", "plan", "ref", "type", "note"].map(|member| value_text(&client[member]).to_string());
        [name, state, plan, reference, kind, note, attributes_text(client)]
    };
    let head = ["client", "state", "plan", "ref", "type", "note", "attributes"].map(String::from);
    let rows: Vec<_> = std::iter::once(head).chain(clients.iter().map(row)).collect();
    if clients.iter().any(|client| client["attributes"].is_object()) {
        return aligned(&rows);
    }
    aligned(&rows.into_iter().map(|[first @ .., _]| first).collect::<Vec<_>>())
}

/// The JSON members whose options were given.
fn given_members(members: &[(&str, Option<Value>)]) -> Map<String, Value> {
    members.iter().filter_map(|(name, value)| Some(((*name).to_string(), value.clone()?))).collect()
}

fn list(entries: &[String]) -> Option<Value> {
    (!entries.is_empty()).then(|| json!(entries))
}

impl EnableArgs {
    fn member(&self) -> Option<(String, Value)> {
        (self.disable || self.enable).then(|| ("disabled".into(), json!(self.disable)))
    }
}

impl KeyTermsArgs {
    fn members(&self) -> Map<String, Value> {
        given_members(&[
            ("name", self.name.as_ref().map(|name| json!(name))),
            ("scopes", list(&self.scopes)),
            ("plan", self.plan.as_ref().map(|plan| json!(plan))),
            ("networks", list(&self.networks)),
            ("methods", list(&self.methods)),
            ("expires_in", self.expires.as_ref().map(|expires| json!(expires))),
        ])
    }
}

impl ClientProfileArgs {
    fn members(&self) -> Map<String, Value> {
        let text = |value: &Option<String>| value.as_ref().map(|value| json!(value));
        let attributes = (!self.attributes.is_empty()).then(|| self.attributes.iter().cloned().collect());
        given_members(&[("plan", text(&self.plan)), ("note", text(&self.note)), ("ref", text(&self.reference)), ("attributes", attributes)])
    }
}

pub(super) fn keys(verb: &Verb, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let at = |id: &str| format!("/v1/apikeys/{}", percent_encoded(id));
    match verb {
        Verb::Create { client, env, terms, admin, output } => {
            let mut order = terms.members();
            order.insert("client".into(), json!(client));
            order.extend(env.as_ref().map(|env| ("env".to_string(), json!(env))));
            let made = admin.post("/v1/apikeys?wait=cluster", &order.into(), context)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{made:#}")?,
                OutputFormat::Text => print_secret(&made, terminal)?,
            }
            warn(&made, terminal)?;
        }
        Verb::List { client, admin, output } => {
            let of = client.as_ref().map(|client| format!("&client={}", percent_encoded(client))).unwrap_or_default();
            let mut all = admin.list(&format!("/v1/apikeys?limit=500{of}"), context)?;
            all.cold_sort_by_key(|key| ["client", "made", "id"].map(|member| value_text(&key[member]).to_string()));
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", Value::from(all))?,
                OutputFormat::Text => write!(terminal.out, "{}", table(&all))?,
            }
        }
        Verb::Show { id, admin } => {
            let mut key = admin.get(&at(id), context)?;
            let (all, not_heard) = pages_of_all_members(admin, &at(id), context)?;
            // Dates in this format sort as text.
            key["last_used"] = all
                .iter()
                .flat_map(|key| [&key["last_used"], &key["last_used_here"]])
                .max_by_key(|date| date.as_str())
                .cloned()
                .unwrap_or_default();
            writeln!(terminal.out, "{key:#}")?;
            not_heard.map_or(Ok(()), |line| writeln!(terminal.err, "{line}"))?;
        }
        Verb::Change { id, terms, switch, missing, admin } => {
            let mut change = terms.members();
            change.extend(switch.member());
            let changed = admin.patch(&format!("{}?wait=cluster", at(id)), &change.into(), context)?;
            writeln!(terminal.out, "changed {}", replication_text(&changed))?;
            warn(&changed, terminal)?;
            if switch.disable {
                return missing.exit_status(&changed, terminal);
            }
        }
        Verb::Rotate { id, overlap, admin } => {
            let order = overlap.as_ref().map_or(json!({}), |overlap| json!({ "overlap": overlap }));
            let made = admin.post(&format!("{}/rotate?wait=cluster", at(id)), &order, context)?;
            print_secret(&made, terminal)?;
            writeln!(terminal.err, "{id} stays valid until {}", value_text(&made["replaces"]["expires"]))?;
        }
        Verb::Revoke { id, missing, admin } => {
            let revoked = admin.delete(&format!("{}?wait=cluster", at(id)), context)?;
            writeln!(terminal.out, "revoked {}", replication_text(&revoked))?;
            return missing.exit_status(&revoked, terminal);
        }
        Verb::Verify { admin, output } => {
            let mut shown = String::new();
            io::stdin().take(KEY_MAX).read_to_string(&mut shown)?;
            let verdict = admin.post("/v1/apikeys/verify", &json!({ "key": shown.trim() }), context)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{verdict:#}")?,
                OutputFormat::Text => writeln!(terminal.out, "{}", verdict_text(&verdict))?,
            }
            return Ok(if verdict["result"] == "granted" { Exit::Ok } else { Exit::Failed });
        }
        Verb::Import(args) => return import::import(args, context, terminal),
        Verb::Conflicts { admin, output } => {
            let (pages, not_heard) = pages_of_all_members(admin, "/v1/conflicts", context)?;
            let all = conflicts(pages);
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", Value::from(all))?,
                OutputFormat::Text => write!(terminal.out, "{}", conflicts_text(&all))?,
            }
            not_heard.map_or(Ok(()), |line| writeln!(terminal.err, "{line}"))?;
        }
    }
    Ok(Exit::Ok)
}

pub(super) fn clients(verb: &ClientVerb, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let at = |name: &str| format!("/v1/clients/{}?wait=cluster", percent_encoded(name));
    match verb {
        ClientVerb::List { admin, output } => {
            let mut all = admin.list("/v1/clients?limit=500", context)?;
            all.cold_sort_by_key(|client| value_text(&client["name"]).to_string());
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", Value::from(all))?,
                OutputFormat::Text => write!(terminal.out, "{}", clients_table(&all))?,
            }
        }
        ClientVerb::Create { name, profile, admin } => {
            let mut order = profile.members();
            order.insert("name".into(), json!(name));
            let made = admin.post("/v1/clients?wait=cluster", &order.into(), context)?;
            writeln!(terminal.out, "made {}", replication_text(&made))?;
            warn(&made, terminal)?;
        }
        ClientVerb::Change { name, profile, switch, missing, admin } => {
            let mut change = profile.members();
            change.extend(switch.member());
            let changed = admin.patch(&at(name), &change.into(), context)?;
            writeln!(terminal.out, "changed {}", replication_text(&changed))?;
            warn(&changed, terminal)?;
            if switch.disable {
                return missing.exit_status(&changed, terminal);
            }
        }
        ClientVerb::Secret(args) => return secret::secret(args, context, terminal),
        ClientVerb::Revoke { name, missing, admin } => {
            let revoked = admin.delete(&at(name), context)?;
            writeln!(terminal.out, "revoked, with all of its keys, {}", replication_text(&revoked))?;
            return missing.exit_status(&revoked, terminal);
        }
    }
    Ok(Exit::Ok)
}

/// The id of a key that is given as `shl_live_ID_SECRET`, or the text itself.
fn id_of(written: &str) -> Result<String, Infallible> {
    let id = written.strip_prefix("shl_").and_then(|rest| rest.split('_').nth(1));
    Ok(id.unwrap_or(written).to_string())
}

/// Prints the warning of a response, if it has one.
fn warn(done: &Value, terminal: &mut Terminal<'_>) -> io::Result<()> {
    done["warning"].as_str().map_or(Ok(()), |warning| writeln!(terminal.err, "warning: {warning}"))
}

/// Fetches a page from every member. The text names the members that did not reply.
fn pages_of_all_members(admin: &AdminClient, page: &str, context: &CliContext) -> Result<(Vec<Value>, Option<String>), CliError> {
    let here = || admin.get(page, context).map(|page| vec![page]);
    let members = match admin.list("/v1/members?limit=500", context) {
        Err(alone) if alone.code == error::known_code("E9030") => return Ok((here()?, None)),
        Err(refused) if refused.code == error::known_code("E9046") => {
            return Ok((here()?, Some("this is the view of one node only: the token may not list the other members".into())));
        }
        members => members?,
    };
    let mut pages = Vec::new();
    let mut silent = Vec::new();
    for name in members.iter().filter(|member| member["seen"] != "left").map(|member| value_text(&member["name"])) {
        match admin.get(&page.replacen("/v1/", &format!("/v1/members/{}/", percent_encoded(name)), 1), context) {
            Ok(page) => pages.push(page),
            Err(_) => silent.push(name.to_string()),
        }
    }
    Ok((pages, (!silent.is_empty()).then(|| format!("{} did not answer; the result may be incomplete", silent.join(", ")))))
}

/// The conflicts of all members, the latest first, without duplicates.
fn conflicts(pages: Vec<Value>) -> Vec<Value> {
    let mut all: Vec<Value> =
        pages.into_iter().flat_map(|mut page| page["items"].as_array_mut().map(std::mem::take).unwrap_or_default()).collect();
    let place = |conflict: &Value| ["when", "at", "about"].map(|member| conflict[member].to_string());
    all.cold_sort_by_key(|conflict| std::cmp::Reverse(place(conflict)));
    all.dedup();
    all
}

fn conflicts_text(conflicts: &[Value]) -> String {
    let row = |conflict: &Value| {
        let about = &conflict["about"];
        let what = about["key"].as_str().map_or_else(|| format!("client {}", value_text(&about["client"])), |key| format!("key {key}"));
        let when = value_text(&conflict["when"]).chars().take(19).collect::<String>().replace('T', " ");
        [when, what, value_text(&conflict["by"]).into(), value_text(&conflict["at"]).into(), difference(conflict)]
    };
    let head = ["when", "what", "by", "at", "lost"].map(String::from);
    aligned(&std::iter::once(head).chain(conflicts.iter().map(row)).collect::<Vec<_>>())
}

/// `plan "silver" to "gold"`: the value that was overwritten, and the present one.
fn difference(conflict: &Value) -> String {
    let lost = &conflict["lost"];
    let won = &conflict["won"];
    let members = |of: &Value| of.as_object().into_iter().flat_map(Map::keys).cloned().cold_collect::<BTreeSet<_>>();
    let differ = members(lost).into_iter().chain(members(won)).cold_collect::<BTreeSet<_>>();
    let shown = |value: &Value| if value.is_null() { "none".to_string() } else { value.to_string() };
    let differ = differ.iter().filter(|name| lost[name] != won[name]);
    differ.map(|name| format!("{name} {} to {}", shown(&lost[name]), shown(&won[name]))).collect::<Vec<_>>().join(", ")
}

/// Prints only the key to standard output, and everything else to standard error.
pub(super) fn print_secret(made: &Value, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
    writeln!(terminal.out, "{}", value_text(&made["key"]))?;
    let id = value_text(&made["id"]);
    let client = value_text(&made["client"]);
    let kind = made["type"].as_str().unwrap_or("key");
    // A mistyped name makes another client.
    let new = if made["is_new_client"] == true { "the new client " } else { "" };
    writeln!(terminal.err, "{kind} {id} of {new}{client}, known {}; it is not shown again", replication_text(made))?;
    Ok(())
}

/// `on 6 of 6 nodes in 0.31 s`, and the members that do not have the change yet.
pub(super) fn replication_text(answer: &Value) -> String {
    let held = &answer["held_by"];
    let number = |member: &str| held[member].as_u64().unwrap_or_default();
    let missing: Vec<&str> = held["missing"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let of = count(usize::try_from(number("of")).unwrap_or_default(), "node");
    let seconds = number("took_ms") as f64 / 1_000.0;
    let lacking = if missing.is_empty() { String::new() } else { format!("; not yet on {}, which will get it later", missing.join(", ")) };
    format!("on {} of {of} in {seconds:.2} s{lacking}", number("nodes"))
}

impl MissingMembersArgs {
    /// Prints which members do not know of the change yet, and what to do about it.
    pub(super) fn exit_status(&self, answer: &Value, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
        let lines = missing_lines(&answer["held_by"]);
        lines.iter().try_for_each(|line| writeln!(terminal.err, "{line}"))?;
        Ok(if lines.is_empty() || self.accept_missing { Exit::Ok } else { Exit::TimedOut })
    }
}

/// A line for each member that does not have the change yet.
fn missing_lines(held: &Value) -> Vec<String> {
    let line = |name: &Value| {
        let name = value_text(name);
        match held["missing_since"][name].as_str() {
            Some(since) => format!(
                "{name} has been gone since {} UTC; if it still runs elsewhere, it does not know of this until it is connected again. \
                 If it will not come back: shoal force-leave {name}",
                minute(since)
            ),
            None => format!("{name} did not confirm in time; it will get this later"),
        }
    };
    held["missing"].as_array().into_iter().flatten().map(line).collect()
}

fn table(keys: &[Value]) -> String {
    let row = |key: &Value| {
        let scopes: Vec<&str> = key["scopes"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        let dated = |member: &str| minute(value_text(&key[member]));
        let short = |member: &str| value_text(&key[member]).to_string();
        [
            short("id"),
            short("client"),
            short("name"),
            short("state"),
            scopes.join(" "),
            dated("made"),
            dated("expires"),
            dated(if key.get("last_used").is_some() { "last_used" } else { "last_used_here" }),
            short("type"),
        ]
    };
    let head = ["id", "client", "name", "state", "scopes", "made", "expires", "last used", "type"].map(String::from);
    aligned(&std::iter::once(head).chain(keys.iter().map(row)).collect::<Vec<_>>())
}

/// `2026-12-17 21:45`: a date of the admin API, which is in UTC, to the minute.
fn minute(date: &str) -> String {
    date.chars().take(16).collect::<String>().replace('T', " ")
}

fn verdict_text(verdict: &Value) -> String {
    let kind = verdict["type"].as_str().unwrap_or("key");
    match value_text(&verdict["result"]) {
        "granted" => format!("good: {} {} of {}", kind, value_text(&verdict["id"]), value_text(&verdict["client"])),
        result => {
            let when = verdict["since"].as_str().map(|date| format!(" since {}", minute(date))).unwrap_or_default();
            let whose = verdict["id"].as_str().map(|id| format!("; {kind} {id} of {}", value_text(&verdict["client"]))).unwrap_or_default();
            format!("not good: {result}{when}{whose}")
        }
    }
}

pub(super) fn value_text(value: &Value) -> &str {
    value.as_str().filter(|word| !word.is_empty()).unwrap_or("-")
}

#[cfg(test)]
mod tests;
