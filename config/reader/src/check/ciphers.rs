//! Checks the cipher suites of a listener. They may be given by their IANA or OpenSSL names, and be
//! separated by colons as in nginx.

use crate::file::{ConfigReader, value::OneOrMany};
use config::{
    CipherSuite, TlsVersion,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

/// Returns the cipher suites that a listener allows. A list without a TLS 1.3 suite restricts only
/// TLS 1.2, as nginx's `ssl_ciphers` does.
pub(super) fn ciphers(
    written: &Spanned<OneOrMany<Arc<str>>>,
    version_min: TlsVersion,
    r: &mut ConfigReader<'_>,
) -> Vec<CipherSuite> {
    let errors = r.problems.errors();
    let mut chosen = parse_suites(&written.value.0, r);
    if r.problems.errors() > errors {
        return chosen;
    }

    let has_12 = chosen
        .iter()
        .any(|suite| suite.version == TlsVersion::Tls12);
    let has_13 = chosen
        .iter()
        .any(|suite| suite.version == TlsVersion::Tls13);
    if chosen.is_empty() {
        r.problems
            .error(codes::EMPTY, written.at, "`ciphers` must not be empty")
            .help("remove `ciphers` to allow all supported cipher suites");
    } else if !has_12 && version_min == TlsVersion::Tls12 {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            written.at,
            "TLS 1.2 is enabled, but `ciphers` contains no TLS 1.2 cipher suite",
        );
        problem.help("set `min = \"1.3\"`, or add a suite such as ECDHE-ECDSA-AES256-GCM-SHA384");
    } else if has_12 && version_min == TlsVersion::Tls13 {
        let problem = r.problems.warning(
            codes::INACTIVE_SETTING,
            written.at,
            "TLS 1.2 cipher suites have no effect with `min = \"1.3\"`",
        );
        problem.help(
            "remove the TLS 1.2 suites; TLS 1.3 suites have names such as TLS_AES_256_GCM_SHA384",
        );
    }

    if !has_13 {
        chosen.extend(
            CipherSuite::ALL
                .into_iter()
                .filter(|suite| suite.version == TlsVersion::Tls13),
        );
    }

    chosen
}

/// Returns the suites that the texts name, each once. Reports unknown names.
fn parse_suites(texts: &[Spanned<Arc<str>>], r: &mut ConfigReader<'_>) -> Vec<CipherSuite> {
    let mut suites = Vec::new();
    for text in texts {
        let mut start = 0;
        for name in text.split([':', ',', ' ']) {
            let range = start..start + name.len();
            start = range.end + 1;

            let found = CipherSuite::ALL
                .into_iter()
                .find(|suite| suite.has_name(name));
            if let Some(suite) = found {
                if !suites.contains(&suite) {
                    suites.push(suite);
                }
            } else if !name.is_empty() {
                report_unknown(name, r.texts.subspan(text.at, text, range), r);
            }
        }
    }

    suites
}

fn report_unknown(name: &str, at: Span, r: &mut ConfigReader<'_>) {
    let known = CipherSuite::ALL.map(|suite| suite.openssl_name).join(", ");
    let message = format!(
        "unsupported cipher suite `{name}`: {}",
        why_unsupported(name)
    );
    r.problems
        .error(codes::UNKNOWN_WORD, at, message)
        .help(format!("remove this entry; supported suites are {known}"));
}

/// Explains why a name is not a supported cipher suite.
fn why_unsupported(name: &str) -> &'static str {
    const RSA_KEY_EXCHANGE: [&str; 5] = ["AES128-", "AES256-", "RSA-", "DES-", "RC4-"];

    let name = name.to_ascii_uppercase().replace('_', "-");
    let name = name.strip_prefix("TLS-").unwrap_or(&name);

    // OpenSSL's cipher lists also have rules, such as `!aNULL`, and groups, such as `HIGH`.
    let is_rule = name.starts_with(['!', '-', '@', '[']) || name.contains(['+', '|']);
    let is_group = !name.contains('-');
    // OpenSSL leaves `CBC` out of names such as ECDHE-RSA-AES128-SHA.
    let implies_cbc = name.contains("-SHA") && !contains_any(name, &["GCM", "CHACHA"]);

    if is_rule || is_group {
        "OpenSSL cipher rules and groups are not accepted, only individual suites"
    } else if name.starts_with("DHE-") || name.starts_with("EDH-") {
        "only ECDHE key exchange is supported"
    } else if RSA_KEY_EXCHANGE.iter().any(|start| name.starts_with(start)) {
        "forward secrecy is required"
    } else if implies_cbc || contains_any(name, &["CBC", "CCM", "RC4", "ARIA", "CAMELLIA"]) {
        "only AES-GCM and ChaCha20-Poly1305 encryption are supported"
    } else {
        "name not recognized"
    }
}

fn contains_any(name: &str, words: &[&str]) -> bool {
    words.iter().any(|word| name.contains(word))
}
