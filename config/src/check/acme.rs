//! Checks `[acme]` and the host names in `tls.acme`, and that the node meets the requirements for
//! ordering certificates.

use super::{Definitions, provider};
use crate::{
    AcmeConfig, ExternalAccount, ListenerConfig,
    file::{
        ConfigReader,
        acme::{AcmeTable, ExternalAccountTable},
    },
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
        let (why, help) = if name.contains('*') {
            (
                "a wildcard needs the DNS-01 challenge, and shoal answers only HTTP-01",
                "list each name, or give `cert` and `key`",
            )
        } else if name.parse::<IpAddr>().is_ok() {
            (
                "it is an address",
                "write a DNS name, or give `cert` and `key`",
            )
        } else if !name.is_ascii() {
            ("it is not ASCII", "write it in Punycode, with `xn--`")
        } else if name.len() > NAME_LENGTH_MAX || !name.split('.').all(is_dns_label) {
            (
                "it is not a host name",
                "write one name in each string, without scheme and port, as in \"api.example.com\"",
            )
        } else {
            if !names.iter().any(|known| **known == name) {
                names.push(name.into());
            }
            continue;
        };

        r.problems
            .error(
                codes::BAD_HOST,
                text.at,
                format!("no certificate can be ordered for `{}`: {why}", text.value),
            )
            .help(help);
    }

    names
}

/// Checks `[acme]` and tells all listeners for which names they answer challenges. Returns `None`
/// if no listener has names in `tls.acme`, or after an error.
pub(super) fn acme(
    table: Option<Spanned<AcmeTable>>,
    listeners: &mut Definitions<ListenerConfig>,
    r: &mut ConfigReader<'_>,
) -> Option<AcmeConfig> {
    let names_of = |listener: &ListenerConfig| {
        listener
            .tls
            .iter()
            .flat_map(|tls| tls.acme.clone())
            .collect::<Vec<_>>()
    };

    let valid = || {
        listeners
            .all
            .iter()
            .filter_map(|definition| Some((definition.at, definition.value.as_deref()?)))
    };

    let are_all_valid = valid().count() == listeners.all.len();
    let names: BTreeSet<Arc<str>> = valid()
        .flat_map(|(_, listener)| names_of(listener))
        .collect();
    let Some((at, _)) = valid().find(|(_, listener)| !names_of(listener).is_empty()) else {
        let table = table?;
        if are_all_valid {
            let problem = r.problems.warning(
                codes::UNUSED,
                table.at,
                "no certificate is ordered from this CA",
            );
            problem.help("write tls = { acme = [\"api.example.com\"] } into a listener");
        }

        settings(&table, Arc::default(), r);
        return None;
    };

    if names.len() > NAMES_MAX {
        let message = format!(
            "certificates are ordered for {NAMES_MAX} names at most, and there are {}",
            names.len()
        );
        r.problems
            .error(codes::OUT_OF_RANGE, at, message)
            .help("give a wildcard certificate with `cert` and `key`");
    }

    if !r.has_state_dir {
        let message = "`acme` needs a `state_dir`: without one, each start would order again until \
                       the CA refuses";
        r.problems
            .error(codes::MISSING_KEY, at, message)
            .help("add `state_dir = \"/var/lib/shoal\"` to [node]");
    }

    if are_all_valid && !valid().any(|(_, listener)| listener.tls.is_none() && listener.http1) {
        let message = "`acme` needs a listener with HTTP/1 and without TLS: the CA checks each \
                       name by http, on port 80";
        let problem = r.problems.error(codes::MISSING_KEY, at, message);
        problem.help(
            "add [listen.http] with bind = \"0.0.0.0:80\", tls = \"none\" and redirect = \"https\"",
        );
    }

    let Some(table) = table else {
        report_missing_table(at, r);
        return None;
    };

    let acme = settings(&table, names.into_iter().collect(), r)?;
    for listener in listeners
        .all
        .iter_mut()
        .filter_map(|definition| definition.value.as_mut())
    {
        Arc::make_mut(listener).challenged_names = Some(acme.names.clone());
    }

    Some(acme)
}

fn report_missing_table(at: Span, r: &mut ConfigReader<'_>) {
    let problem = r.problems.error(
        codes::MISSING_KEY,
        at,
        "`acme` needs a CA to order from, and there is no [acme]",
    );
    problem.help(
        "add [acme] with directory = \"https://ca.example.com/directory\" and accept_terms = true",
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
            "the CA issues nothing unless you agree to its terms",
        );
        problem.help("read its terms of service, and add accept_terms = true to [acme]");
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
            "a CA on another machine is reached only by https",
        );
        problem.help("write https://, and `ca` if its certificate is your own");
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
    let is_plain = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"@,?<>".contains(&byte))
    };

    if address
        .split_once('@')
        .is_some_and(|(user, host)| is_plain(user) && is_plain(host))
    {
        return Some(address.into());
    }

    let problem = r.problems.error(
        codes::BAD_TEXT,
        written.at,
        format!("`{}` is not an e-mail address", written.value),
    );
    problem.help("write contact = \"ops@example.com\", or a list");

    None
}

fn external_account(
    table: &ExternalAccountTable,
    r: &mut ConfigReader<'_>,
) -> Option<ExternalAccount> {
    let (id, key) = (table.id.as_ref()?, table.key.as_ref()?);
    let digits = key.reveal().trim_end_matches('=');
    let is_base64 = digits.len() % 4 != 1
        && digits
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+/-_".contains(&byte));

    if !is_base64 && r.has_external_values() {
        r.problems
            .error(codes::BAD_TEXT, key.at, "this key is not base64")
            .help("give the HMAC key as the CA shows it");
    }

    Some(ExternalAccount {
        id: id.value.clone(),
        key: key.value.clone(),
    })
}
