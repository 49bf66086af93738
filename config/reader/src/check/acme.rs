//! Checks `[acme]` and the host names in `tls.acme`, and that the node meets the requirements for
//! ordering certificates.

use super::{Definitions, provider};
use crate::file::{
    ConfigReader,
    acme::{AcmeTable, ExternalAccountTable},
};
use config::{
    AcmeConfig, ExternalAccount, ListenerConfig,
    names::is_dns_label,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

/// The maximum number of names for which a node orders certificates by ACME.
const NAMES_MAX: usize = 1_000;

/// The longest name in DNS.
const NAME_LENGTH_MAX: usize = 253;

/// Checks the names in a listener's `tls.acme`, and returns them in lower case and without
/// duplicates.
pub(super) fn names(written: &[Spanned<Arc<str>>], r: &mut ConfigReader<'_>) -> Vec<Arc<str>> {
    let mut names: Vec<Arc<str>> = Vec::new();
    for text in written {
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        if let Some((why, help)) = why_not_orderable(&name) {
            let message = format!("cannot order a certificate for `{}`: {why}", text.value);
            r.problems
                .error(codes::BAD_HOST, text.at, message)
                .help(help);
        } else if !names.iter().any(|known| **known == name) {
            names.push(name.into());
        }
    }

    names
}

/// Returns a reason and a hint if shoal cannot order a certificate for this name.
fn why_not_orderable(name: &str) -> Option<(&'static str, &'static str)> {
    if name.contains('*') {
        Some((
            "wildcard names require the DNS-01 challenge, but shoal supports only HTTP-01",
            "list each host name, or set `cert` and `key`",
        ))
    } else if name.parse::<IpAddr>().is_ok() {
        Some((
            "IP addresses are not supported",
            "use a DNS name, or set `cert` and `key`",
        ))
    } else if !name.is_ascii() {
        Some((
            "the name contains non-ASCII characters",
            "use the Punycode form (`xn--`)",
        ))
    } else if name.len() > NAME_LENGTH_MAX || !name.split('.').all(is_dns_label) {
        Some((
            "invalid host name",
            "use one host name per string, without a scheme or port, for example \
             \"api.example.com\"",
        ))
    } else {
        None
    }
}

/// Checks `[acme]` and tells all listeners for which names they answer challenges. Returns `None`
/// if no listener has names in `tls.acme`, or after an error.
pub(super) fn acme(
    table: Option<Spanned<AcmeTable>>,
    listeners: &mut Definitions<ListenerConfig>,
    r: &mut ConfigReader<'_>,
) -> Option<AcmeConfig> {
    // A listener with errors may be the one that has the names, or that speaks plain HTTP.
    let are_listeners_valid = listeners.valid().count() == listeners.all.len();
    let first_with_names = listeners
        .valid()
        .find(|(_, listener)| !ordered_names(listener).is_empty());
    let Some((at, _)) = first_with_names else {
        if let Some(table) = &table {
            check_unused_table(table, are_listeners_valid, r);
        }
        return None;
    };

    let names: BTreeSet<Arc<str>> = listeners
        .values()
        .flat_map(|listener| ordered_names(listener))
        .cloned()
        .collect();
    if names.len() > NAMES_MAX {
        let message = format!(
            "too many ACME host names: {} (maximum {NAMES_MAX})",
            names.len()
        );
        r.problems
            .error(codes::OUT_OF_RANGE, at, message)
            .help("use a wildcard certificate with `cert` and `key`");
    }

    check_node_can_order(listeners, are_listeners_valid, at, r);

    let Some(table) = table else {
        report_missing_table(at, r);
        return None;
    };

    let acme = settings(&table, names.into_iter().collect(), r)?;
    for definition in &mut listeners.all {
        if let Some(listener) = &mut definition.value {
            Arc::make_mut(listener).challenged_names = Some(acme.names.clone());
        }
    }

    Some(acme)
}

/// Checks an `[acme]` from which no valid listener orders a certificate.
fn check_unused_table(
    table: &Spanned<AcmeTable>,
    are_listeners_valid: bool,
    r: &mut ConfigReader<'_>,
) {
    if are_listeners_valid {
        let problem = r.problems.warning(
            codes::UNUSED,
            table.at,
            "[acme] is not used by any listener",
        );
        problem.help("set `tls = { acme = [\"api.example.com\"] }` on a listener");
    }

    // The mistakes of an unused table are reported, too.
    settings(table, Arc::default(), r);
}

/// Checks that the node can keep its certificates and answer the CA's challenges.
fn check_node_can_order(
    listeners: &Definitions<ListenerConfig>,
    are_listeners_valid: bool,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    if !r.has_state_dir {
        let message = "`acme` requires `state_dir`; without it, every restart orders new \
                       certificates until the CA rejects the orders";
        r.problems
            .error(codes::MISSING_KEY, at, message)
            .help("add `state_dir = \"/var/lib/shoal\"` to [node]");
    }

    let has_plain_http = listeners
        .values()
        .any(|listener| listener.tls.is_none() && listener.http1);
    if are_listeners_valid && !has_plain_http {
        let message = "`acme` requires a plaintext HTTP/1 listener, because the CA validates each \
                       name over HTTP on port 80";
        let problem = r.problems.error(codes::MISSING_KEY, at, message);
        problem.help(
            "add [listen.http] with `bind = \"0.0.0.0:80\"`, `tls = \"none\"` and `redirect = \
             \"https\"`",
        );
    }
}

/// Returns the names for which a listener's certificates are ordered.
fn ordered_names(listener: &ListenerConfig) -> &[Arc<str>] {
    match &listener.tls {
        Some(tls) => &tls.acme,
        None => &[],
    }
}

fn report_missing_table(at: Span, r: &mut ConfigReader<'_>) {
    let problem = r.problems.error(
        codes::MISSING_KEY,
        at,
        "`tls.acme` requires an [acme] section that specifies the CA",
    );
    problem.help(
        "add [acme] with `directory = \"https://ca.example.com/directory\"` and `accept_terms = \
         true`",
    );
}

fn settings(
    table: &Spanned<AcmeTable>,
    names: Arc<[Arc<str>]>,
    r: &mut ConfigReader<'_>,
) -> Option<AcmeConfig> {
    if !table.accept_terms.value && table.meta.has_valid(&["accept_terms"]) {
        let problem = r.problems.error(
            codes::MISSING_KEY,
            table.at,
            "you must accept the CA's terms of service to order certificates",
        );
        problem.help("read the terms, then add `accept_terms = true` to [acme]");
    }

    let contact = table
        .contact
        .iter()
        .flat_map(|list| &list.value.0)
        .filter_map(|written| contact(written, r))
        .collect();

    let external_account = table
        .external_account
        .as_ref()
        .and_then(|account| external_account(account, r));

    let written = table.directory.as_ref()?;
    let (directory, is_exposed) = provider::address(written, r)?;
    if is_exposed {
        let problem = r.problems.error(
            codes::BAD_URL,
            written.at,
            "`directory` must use HTTPS unless the CA is on localhost",
        );
        problem.help("use an https:// URL, and set `ca` if the server uses a private CA");
    }

    Some(AcmeConfig {
        directory,
        contact,
        ca: table.ca.as_ref().map(|file| file.value.0.clone()),
        external_account,
        names,
    })
}

fn contact(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    let address = written.strip_prefix("mailto:").unwrap_or(written);
    if let Some((user, host)) = address.split_once('@')
        && is_address_part(user)
        && is_address_part(host)
    {
        return Some(address.into());
    }

    let problem = r.problems.error(
        codes::BAD_TEXT,
        written.at,
        format!("invalid email address `{}`", written.value),
    );
    problem
        .help("use an address or a list of addresses, for example `contact = \"ops@example.com\"`");

    None
}

/// Whether this can stand before or after the `@` of an e-mail address.
fn is_address_part(part: &str) -> bool {
    !part.is_empty()
        && part
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"@,?<>".contains(&byte))
}

fn external_account(
    table: &ExternalAccountTable,
    r: &mut ConfigReader<'_>,
) -> Option<ExternalAccount> {
    let id = table.id.as_ref()?;
    let key = table.key.as_ref()?;

    let digits = key.reveal().trim_end_matches('=');
    // Base64 never ends with a group of one digit. Both of its alphabets are accepted.
    let is_base64 = digits.len() % 4 != 1
        && digits
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+/-_".contains(&byte));

    if !is_base64 && r.has_external_values() {
        r.problems
            .error(
                codes::BAD_TEXT,
                key.at,
                "`external_account.key` is not valid base64",
            )
            .help("copy the HMAC key exactly as the CA provides it");
    }

    Some(ExternalAccount {
        id: id.value.clone(),
        key: key.value.clone(),
    })
}
