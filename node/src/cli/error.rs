//! `shoal error`: explains error codes. It needs no running node.
//!
//! Codes from E1xxx to W4xxx are for configurations and are explained in `config`. E4xxx and E5xxx
//! are for requests and are explained by [`ErrorCode`]. This file explains E6xxx for commands and
//! E9xxx for the admin API.

use super::{CliError, Exit, Terminal};
use ::config::{ErrorCode, explain_code};

pub(super) const USAGE: &str = "E6000";
pub(super) const NO_FILE: &str = "E6001";
pub(super) const PROBLEMS: &str = "E6002";
pub(super) const BIND: &str = "E6003";
pub(super) const TLS: &str = "E6004";
pub(super) const AUTH: &str = "E6025";
pub(super) const KUBERNETES: &str = "E6026";
pub(super) const NO_REQUEST: &str = "E6027";
pub(super) const NO_API: &str = "E6028";
pub(super) const DEFINITIONS: &str = "E6029";
pub(super) const PANIC: &str = "E6030";
pub(super) const HARMFUL: &str = "E6031";
pub(super) const OUTDATED: &str = "E6032";
pub(super) const FOREIGN_FILE: &str = "E6033";
pub(super) const UNLISTED_FOLDER: &str = "E6034";
pub(super) const UNCONFIRMED: &str = "E6035";
pub(super) const UNREACHABLE: &str = "E6005";
pub(super) const TOKEN: &str = "E6006";
pub(super) const NOT_READY: &str = "E6007";
pub(super) const OTHER_VERSION: &str = "E6008";
pub(super) const OUTPUT: &str = "E6009";
pub(super) const NO_CODE: &str = "E6010";
pub(super) const SIGNALS: &str = "E6011";
pub(super) const NO_SERVICE: &str = "E6012";
pub(super) const NO_MEMBER: &str = "E6020";
pub(super) const STILL_THERE: &str = "E6021";
pub(super) const KEY_IMPORT: &str = "E6023";
pub(super) const CLUSTER: &str = "E6022";
pub(super) const NO_CLUSTER: &str = "E6013";
pub(super) const CLUSTER_EXISTS: &str = "E6014";
pub(super) const MEMORY: &str = "E6015";
pub(super) const AUTHORITY: &str = "E6016";
pub(super) const KEYRING: &str = "E6017";
pub(super) const NO_SIMULATOR: &str = "E6018";
pub(super) const BACKUP: &str = "E6019";

/// The width in columns at which explanations are wrapped.
const WIDTH: usize = 88;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The error code, such as E4290.
    code: String,
    #[arg(short, long, value_enum, default_value_t)]
    output: super::OutputFormat,
}

pub(super) fn error(args: &Args, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let code = args.code.to_ascii_uppercase();
    let Some(text) = meaning(&code) else {
        let help = help_for_unknown(&code);
        return Err(CliError {
            exit: Exit::Failed,
            code: NO_CODE,
            message: format!("unknown error code `{code}`"),
            help: Some(help),
        });
    };

    match args.output {
        super::OutputFormat::Text => writeln!(terminal.out, "{code}\n{}", wrapped(text))?,
        super::OutputFormat::Json => writeln!(
            terminal.out,
            "{:#}",
            serde_json::json!({ "code": code, "text": text })
        )?,
    }

    Ok(Exit::Ok)
}

/// Suggests the codes that begin with the same digits, so that an HTTP status such as 413 leads to
/// E4130.
fn help_for_unknown(code: &str) -> String {
    let prefix = format!("E{}", code.trim_start_matches('E'));
    let similar: Vec<&str> = all()
        .map(|(known, _)| known)
        .filter(|known| known.starts_with(&prefix))
        .collect();
    if prefix.len() < "E413".len() || similar.is_empty() {
        return "specify a letter followed by four digits, such as E4290".to_string();
    }

    format!(
        "use the `code` field from the error response, such as {}",
        similar.join(", ")
    )
}

/// Returns the explanation of a code of any kind, or `None` if there is no such code.
pub fn meaning(code: &str) -> Option<&'static str> {
    all()
        .find(|(known, _)| *known == code)
        .map(|(_, text)| text)
        .or_else(|| explain_code(code))
}

fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    let of_requests = ErrorCode::all().map(|code| (code.as_str(), code.explanation()));
    of_requests.chain(TABLE.iter().copied())
}

/// Returns the known error code that equals `code`, as a `'static` string.
pub(super) fn known_code(code: &str) -> &'static str {
    all()
        .find(|(known, _)| *known == code)
        .map(|(known, _)| known)
        .expect("the code is in the table")
}

/// Wraps the text into indented lines.
fn wrapped(text: &str) -> String {
    let mut lines = vec![String::from(" ")];
    for word in text.split_whitespace() {
        let line = lines
            .last_mut()
            .expect("there is a line from the beginning");
        if line.chars().count() + 1 + word.chars().count() > WIDTH {
            lines.push(format!("  {word}"));
        } else {
            line.push(' ');
            line.push_str(word);
        }
    }

    lines.join("\n")
}

const TABLE: &[(&str, &str)] = &[
    (
        USAGE,
        "The command-line arguments are invalid. Run `shoal --help` to list the commands, or \
         `shoal COMMAND --help` to list a command's options.",
    ),
    (
        NO_FILE,
        "No configuration file was specified, and shoal.toml was not found in the current \
         directory. A minimal file is about ten lines; `shoal proxy` and `shoal demo` do not need \
         one.",
    ),
    (
        PROBLEMS,
        "The configuration has errors, which are listed above with their locations. A node will \
         not start until they are fixed, and a running node keeps its current configuration.",
    ),
    (
        BIND,
        "The node could not bind an address. Usually the address is in use by another process \
         (check with `ss -ltnp`), the port is below 1024 and requires privileges, or the address \
         does not belong to this machine. With socket activation, each inherited socket must \
         exactly match a listener's `bind` address.",
    ),
    (
        TLS,
        "A certificate, key or CA certificate is unusable. See the error message for the file and \
         the cause. No listener was started.",
    ),
    (
        UNREACHABLE,
        "The node did not respond. The admin listener defaults to 127.0.0.1:9901; set a different \
         address with `--admin` or SHOAL_ADMIN. `shoal explain --on FILE` works without a running \
         node.",
    ),
    (
        TOKEN,
        "The admin API requires a token. If `[admin] token` is not set, the node generates and \
         prints a new token at each start, and commands run by the same user on the same machine \
         find it automatically. Otherwise, pass the token with `--token` or SHOAL_TOKEN.",
    ),
    (
        NOT_READY,
        "The node is running but not ready for requests: it is starting or shutting down.",
    ),
    (
        OTHER_VERSION,
        "The node's response could not be parsed. The node is probably running a different \
         version of shoal than this command.",
    ),
    (
        OUTPUT,
        "The output could not be written: the pipe is closed, or the disk is full.",
    ),
    (
        NO_CODE,
        "This version of shoal does not recognize the error code.",
    ),
    (
        SIGNALS,
        "The process could not install signal handlers or create threads. Check its resource \
         limits.",
    ),
    (
        NO_SERVICE,
        "The service was not found in the node's configuration. Run `shoal upstreams` without a \
         name to list all services.",
    ),
    (
        NO_CLUSTER,
        "The command requires a cluster, but the cluster configuration is missing or incomplete, \
         or the node has not joined the cluster yet. A cluster node requires `[cluster]` with a \
         name, and `[node]` with a name and a `state_dir`. Omit `tls` if the cluster signs its \
         own certificates.",
    ),
    (
        CLUSTER_EXISTS,
        "The file or resource to be created already exists. Nothing was overwritten. A lost root \
         key cannot be recreated, because the other nodes trust only the original.",
    ),
    (
        MEMORY,
        "The node's state in `[node] state_dir` could not be read or written. See the error \
         message for the file and the cause. A running node continues without its stored state, \
         but this command cannot.",
    ),
    (
        AUTHORITY,
        "A certificate could not be created, because its CA (certificate authority) is missing, \
         has expired, or cannot be read.",
    ),
    (
        KEYRING,
        "The keyring was not changed. Add a key on every node before any node uses it, and switch \
         every node to it before removing the old key. Run `shoal keyring list` to see this \
         node's keys.",
    ),
    (
        NO_SIMULATOR,
        "The simulator is a separate program, `shoal-sim`, which must be in the same directory as \
         `shoal`. It is included in packages and archives, but not in container images. To build \
         it, run `cargo install --locked --git ADDRESS shoal-simulations`, where ADDRESS is the \
         URL of the shoal repository.",
    ),
    (
        BACKUP,
        "A backup could not be created, read or restored; see the error message for the cause. \
         Nothing was overwritten. To restore, the node must be stopped and its state directory \
         must contain no state. Reading a backup requires its passphrase. If the node has lost \
         data since the last backup, that backup is not replaced: restore it, or run `shoal \
         backup --accept-loss`. `shoal status` reports a failed backup until the next one \
         succeeds or you run `shoal backup --forget`.",
    ),
    (
        NO_MEMBER,
        "The cluster member was not found. Run `shoal members` to list all members known to the \
         node.",
    ),
    (
        STILL_THERE,
        "The node started draining but did not exit before the timeout. In-flight requests may \
         run for up to `[node] drain.bound`, after which their connections are closed.",
    ),
    (
        CLUSTER,
        "A node with `[cluster]` must authenticate to its peers with one of: its region's secret \
         in `authority`, a certificate in its `state_dir`, a join token, externally issued \
         certificates, or `--insecure-dev` (loopback only). See the error message for what is \
         missing. Run `shoal cluster secrets` to create the secrets for a new cluster, or `shoal \
         cluster export-secret` to export one from a running node. To use join tokens instead, \
         run `shoal cluster init` on the first node, then `shoal cluster token` there to create a \
         token for the others.",
    ),
    (
        KEY_IMPORT,
        "`shoal keys import` rejected the file. Row errors include the row and column; nothing is \
         imported until all rows are valid. A file that is empty, truncated, or missing more than \
         10% of its previous keys is imported only with `--force`; first check that the export \
         was complete. Use `--dry-run` to preview the changes.",
    ),
    (
        AUTH,
        "An `[auth.NAME]` provider cannot verify credentials, because its key set, public key or \
         password file is unreadable or has no usable entries. See the error message for the file \
         and the cause. No listener was started.",
    ),
    (
        KUBERNETES,
        "`shoal kubernetes` could not read or create a Secret, found an unusable one, or stopped \
         a rollback that would lose API keys. See the error message for details. Existing Secrets \
         were not changed, and it is safe to retry the command.",
    ),
    (
        NO_REQUEST,
        "No request with this id was found on any node. Nodes keep failed, rejected and slow \
         requests, plus a sample of the rest, until they stop or reach the memory limit in \
         `[telemetry.requests]`. The request may still be in the access log.",
    ),
    (
        NO_API,
        "No node has an `[api.NAME]` section with this name. Run `shoal versions` to list all \
         APIs.",
    ),
    (
        DEFINITIONS,
        "The files listed in a service's `grpc` setting failed to compile, or contain an invalid \
         path. See the error message for the cause, and run `shoal check` to find the line.",
    ),
    (
        PANIC,
        "shoal failed while preparing part of the configuration. This is a bug in shoal or one of \
         its libraries. A running node keeps serving its previous configuration. Revert the last \
         change to that part or its files, and report the error message together with that change.",
    ),
    (
        HARMFUL,
        "`apply --stop-if-harmful` aborted, because the change would reject recent requests or \
         leave them without a route, or because some nodes could not evaluate its impact. Nothing \
         was changed. Run `shoal diff --impact` to see the affected requests and clients.",
    ),
    (
        OUTDATED,
        "`apply --expect` aborted, because the document was modified after the expected revision. \
         Nothing was changed. Merge that modification into your file, and set `--expect` to the \
         revision shown by `shoal config list`.",
    ),
    (
        FOREIGN_FILE,
        "`config export` aborted without writing any files. Either the directory contains a file \
         that was not exported but would become part of a document on the next `shoal apply`: \
         move the file, or export to an empty directory. Or the export would overwrite unapplied \
         edits: apply them first, or pass `--overwrite`.",
    ),
    (
        UNLISTED_FOLDER,
        "A directory of documents has a folder with TOML files that no document in documents.toml \
         uses, so its routes and tests would silently be left out. List its document, move the \
         folder elsewhere, or begin its name with a dot.",
    ),
    (
        UNCONFIRMED,
        "`shoal diff OLD NEW` has found a change that has to be confirmed: protected requests \
         become open to all callers (`--allow-open`), or a document has left documents.toml \
         without `remove = true` (`--prune`).",
    ),
    (
        "E9001",
        "The admin API request has no `Host` header, or two conflicting ones. HTTP/1.1 requires \
         exactly one.",
    ),
    (
        "E9002",
        "The `Host` header of the admin API request does not match this node. To prevent DNS \
         rebinding attacks from web pages, the node accepts only its IP addresses, localhost, and \
         the names in its certificate.",
    ),
    (
        "E9003",
        "A browser sent the request from a page on another site. The admin API accepts only \
         same-origin requests.",
    ),
    (
        "E9004",
        "The request requires the admin token. Send it as `Authorization: Bearer TOKEN`.",
    ),
    (
        "E9005",
        "The admin token is invalid, or the identity provider's token has expired. A node without \
         `[admin] token` generates a new token at every start.",
    ),
    (
        "E9006",
        "Too many failed authentication attempts: the admin API received 10 invalid tokens within \
         a minute. Check the token, and retry after the time in `Retry-After`. Requests with a \
         valid token are not affected.",
    ),
    (
        "E9007",
        "The admin API request path is not valid UTF-8, or contains a percent sign that is not \
         followed by two hexadecimal digits.",
    ),
    (
        "E9008",
        "The requested path does not exist in the admin API.",
    ),
    (
        "E9009",
        "No route with this id exists in the current configuration. Use `/v1/routes` to list all \
         routes.",
    ),
    (
        "E9010",
        "The path exists but does not support this method. The `Allow` header lists the supported \
         methods.",
    ),
    (
        "E9011",
        "A request parameter is unknown, repeated or out of range. See `detail` in the response \
         for the parameter.",
    ),
    (
        "E9012",
        "An admin API request with a body must have `Content-Type: application/json`.",
    ),
    ("E9013", "The admin API request body is too large."),
    (
        "E9014",
        "The admin API request body is not valid JSON. See `detail` in the response for the \
         position of the error.",
    ),
    (
        "E9015",
        "The request body is valid JSON, but a field is missing, unknown or invalid. See `detail` \
         in the response for the field.",
    ),
    (
        "E9016",
        "Fault injection (`shoal drill`) is disabled on this node. To enable it, set `[drills] \
         allow = true`. Do this only on nodes where a failure is harmless.",
    ),
    (
        "E9017",
        "No actor with this id exists on the node. Run `shoal actors tree` to list all actors; \
         the `root/` prefix is optional.",
    ),
    (
        "E9018",
        "The actor no longer exists, usually because a reload removed its service or endpoint. \
         The response includes its exit reason.",
    ),
    (
        "E9019",
        "The fault cannot be injected, because the actor or one of its supervisors has failed and \
         is waiting to restart. `detail` in the response names the failed actor; run `shoal \
         actors why` to see its history.",
    ),
    (
        "E9020",
        "No service with this name exists in the node's configuration. Run `shoal upstreams` to \
         list all services.",
    ),
    (
        "E9021",
        "The service currently has no such endpoint. Specify an endpoint by address and port, or \
         as `name@address:port` if it was resolved from a name. Run `shoal upstreams SERVICE` to \
         list the endpoints.",
    ),
    (
        "E9022",
        "The endpoint is the last healthy one in its service. Draining it would send requests to \
         failing endpoints, and if all other endpoints are draining too, it would still receive \
         requests. Pass `--force` to drain it anyway, or run `shoal upstreams` to check the other \
         endpoints.",
    ),
    (
        "E9023",
        "The configuration file sets `drain = true` for this endpoint, which the admin API cannot \
         override. Remove the setting from the file and reload.",
    ),
    (
        "E9024",
        "No route in the current configuration uses a limit with this name. Run `shoal limits` to \
         list all limits; a limit defined inline on a route is named after the route, followed by \
         a number.",
    ),
    (
        "E9030",
        "The node is not in a cluster, because its configuration has no `[cluster]` section. \
         Adding one requires a restart, not just a reload.",
    ),
    (
        "E9031",
        "No member with this name, or in this region, is known to the node. Run `shoal members` \
         to list all members, including unreachable ones.",
    ),
    (
        "E9032",
        "The request was addressed to another member, which is down, disconnected or too busy to \
         respond. See `detail` in the response for the cause and the member's downtime. \
         Retry, or query that member directly.",
    ),
    (
        "E9033",
        "Only unreachable members can be removed; a live member would reappear within a second. \
         Run `shoal leave` on that member instead.",
    ),
    (
        "E9040",
        "No client with this name exists. Run `shoal clients list` to list all clients, including \
         revoked ones.",
    ),
    (
        "E9041",
        "No API key with this id exists, or the key was revoked more than a month ago. Run `shoal \
         keys list` to list all keys.",
    ),
    (
        "E9042",
        "A revoked key or client can no longer be used or modified. Create a new one.",
    ),
    (
        "E9043",
        "The `Idempotency-Key` was already used for a different request. Repeating the same \
         request returns the original result, but without the secret, which is shown only once.",
    ),
    (
        "E9044",
        "The object has changed since you read it (`If-Match`), or the object to be created \
         already exists. Read it again before retrying.",
    ),
    (
        "E9045",
        "The change could not be stored, usually because the node's disk is full or it has no \
         `state_dir`. Nothing was changed. The node still serves requests, and other nodes may \
         accept the change.",
    ),
    (
        "E9046",
        "The token does not have the role required for this request. Run `shoal admin tokens` to \
         list all tokens and their roles; this requires the `[admin]` token or a token with the \
         `admin` role.",
    ),
    (
        "E9047",
        "Each operator is limited to 100 changes per second with a burst of 1000, so that a \
         stolen token cannot fill the cluster's disks. Nothing was changed; retry after the time \
         in `Retry-After`.",
    ),
    (
        "E9048",
        "The reload was rejected, and the node keeps its current configuration. The files have \
         errors, or define no listener or no route, which can happen while a file is still being \
         written. Run `shoal check` to see the errors, or `shoal reload --allow-empty` to accept \
         a configuration that serves nothing. A rollback that would leave the cluster without \
         routes is also rejected.",
    ),
    (
        "E9049",
        "No user with this name exists, or the name belongs to a client without a password. Run \
         `shoal users list` to list all users.",
    ),
    (
        "E9050",
        "The user name or password is missing or incorrect, or the user is disabled. Signing in \
         to the admin API requires a user with `admin_roles`. Run `shoal users passwd NAME` to \
         set a new password.",
    ),
    (
        "E9051",
        "After several failed sign-ins for a user name, further attempts are temporarily \
         rejected, even with the correct password. The same happens while a node is verifying too \
         many passwords at once. Retry after the time in `Retry-After`. Tokens are still accepted.",
    ),
    (
        "E9052",
        "A console link is single-use and expires after a limited time. Run `shoal console` to \
         print a new one, or sign in with a token or with a user name and password.",
    ),
    (
        "E9053",
        "The proposed change has errors, either on its own or in combination with the cluster's \
         other documents. `problems` lists each error with its document, file and line. Nothing \
         was changed on any node.",
    ),
    (
        "E9054",
        "The change removes a service, limit, provider or API that another document references; \
         see `problems` for the location. Update that document first. Nothing was changed.",
    ),
    (
        "E9055",
        "Requests that currently require credentials or an allowed network would be open to all \
         callers after this change. Removing the last `[auth.NAME]` has this effect on all \
         routes. If this is intended, pass `--allow-open` or `?allow_open=true`.",
    ),
    (
        "E9056",
        "The token may only change certain configuration documents, and this change would affect \
         requests, services or limits that belong to other documents. Ask an operator with an \
         unrestricted token to apply the change once. The document then owns everything that it \
         defines, so the restricted token can make later changes.",
    ),
    (
        "E9057",
        "Another change to the same document is in progress, or was stored during this change's \
         trial. This change was not stored, to avoid silently overwriting the other. Run `shoal \
         history NAME` to see the other change.",
    ),
    (
        "E9058",
        "The change was tried on one node before the rollout, and failed there. The error message \
         shows why: the node stopped responding or panicked, a new endpoint accepted no \
         connections, or more requests failed or were rejected than `shoal diff --impact` \
         predicted. The node reverted to the previous configuration, and the change was not \
         stored. Pass `--accept-refusals` if the requests are meant to be rejected, for example \
         by a new firewall or limit, or `--now` to skip this trial.",
    ),
    (
        "E9059",
        "A member cannot serve the change, because it is missing a secret, a listener or a \
         `[[config.allow]]` entry, runs a release that is too old, or has stopped responding. \
         Nothing was changed. Pass `--skip NODE` to apply the change on the other members only.",
    ),
    (
        "E9060",
        "The document or revision was not found. Run `shoal config list` to list documents, and \
         `shoal history` to list their revisions. Only the last 20 revisions are kept.",
    ),
    (
        "E9061",
        "A route, service or limit can be changed with PUT or DELETE only if it was created with \
         PUT. This one is defined in a configuration document or in the node's files, which would \
         overwrite the change the next time they are applied. Edit it there instead.",
    ),
    (
        "E9062",
        "No member has a queue with this name, either in its configuration or on disk. Run `shoal \
         queues` to list all queues.",
    ),
    (
        "E9063",
        "`shoal cluster rotate`, `shoal cluster lock-out` or a cluster's first import of keys cannot \
         start or continue, usually because a member is down or not upgraded yet. The cluster keeps \
         working at every step of a rotation; run the same command again on any member to resume.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// All codes between quotation marks in a source file.
    fn codes(source: &str) -> impl Iterator<Item = &str> {
        let quoted = source.split('"').skip(1).step_by(2);
        quoted.filter(|text| {
            text.len() == 5
                && text.starts_with('E')
                && text[1..].bytes().all(|byte| byte.is_ascii_digit())
        })
    }

    #[test]
    fn every_code_of_a_request_is_explained() {
        for code in ErrorCode::all() {
            assert_eq!(meaning(code.as_str()), Some(code.explanation()), "{code}");
        }
    }

    #[test]
    fn every_code_of_the_sources_is_explained() {
        let mut found = 0;
        for source in [
            include_str!("../../admin/src/exchange/error.rs"),
            include_str!("error.rs"),
        ] {
            let source = source.split("#[cfg(test)]").next().unwrap_or_default();
            for code in codes(source) {
                found += 1;
                assert!(meaning(code).is_some(), "{code} is not explained");
            }
        }

        assert!(found > 40, "only {found} codes were found in the sources");
    }

    #[test]
    fn no_code_means_two_things() {
        for (index, (code, text)) in all().enumerate() {
            assert!(
                explain_code(code).is_none(),
                "{code} is also a problem of a configuration"
            );
            assert!(
                all().take(index).all(|(earlier, _)| earlier < code),
                "{code} is out of order or used twice"
            );
            assert!(
                text.ends_with('.') && !text.contains("  "),
                "{code}: {text}"
            );
        }
    }

    #[test]
    fn a_paragraph_fits_a_terminal() {
        let shown = wrapped(meaning("E4290").expect("a text"));
        assert!(shown.lines().count() > 1);
        assert!(
            shown
                .lines()
                .all(|line| line.starts_with("  ") && line.chars().count() <= WIDTH),
            "{shown}"
        );
    }
}
