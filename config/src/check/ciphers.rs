//! Checks the cipher suites of a listener. They may be given by their IANA or OpenSSL names, and be
//! separated by colons as in nginx.

use crate::{
    CipherSuite, TlsVersion,
    file::{ConfigReader, value::OneOrMany},
    problem::codes,
    source_text::Spanned,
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
    let mut chosen = Vec::new();
    for text in &written.value.0 {
        let mut start = 0;
        for name in text.split([':', ',', ' ']) {
            let range = start..start + name.len();
            start = range.end + 1;
            match CipherSuite::ALL
                .into_iter()
                .find(|suite| suite.has_name(name))
            {
                Some(suite) if !chosen.contains(&suite) => chosen.push(suite),
                None if !name.is_empty() => {
                    let at = r.texts.subspan(text.at, text, range);
                    let known: Vec<&str> = CipherSuite::ALL
                        .iter()
                        .map(|suite| suite.openssl_name)
                        .collect();

                    let problem = r.problems.error(
                        codes::UNKNOWN_WORD,
                        at,
                        format!("`{name}` {}", why_not(name)),
                    );
                    problem.help(format!("take it out; there are {}", known.join(", ")));
                }
                Some(_) | None => {}
            }
        }
    }

    if r.problems.errors() > errors {
        return chosen;
    }

    let has = |version| chosen.iter().any(|suite| suite.version == version);
    let (has_12, has_13) = (has(TlsVersion::Tls12), has(TlsVersion::Tls13));
    if chosen.is_empty() {
        r.problems
            .error(codes::EMPTY, written.at, "`ciphers` names no cipher suite")
            .help("remove it to allow all");
    } else if !has_12 && version_min == TlsVersion::Tls12 {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            written.at,
            "TLS 1.2 is on, and `ciphers` has no suite for it",
        );
        problem.help("add min = \"1.3\", or a suite such as ECDHE-ECDSA-AES256-GCM-SHA384");
    } else if has_12 && version_min == TlsVersion::Tls13 {
        let problem = r.problems.warning(
            codes::NO_EFFECT,
            written.at,
            "TLS 1.2 suites have no effect with min = \"1.3\"",
        );
        problem.help("remove them; TLS 1.3 suites have names such as TLS_AES_256_GCM_SHA384");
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

/// Explains why a name is not a supported cipher suite, as the rest of a sentence that begins with
/// the name.
fn why_not(name: &str) -> &'static str {
    let name = name.to_ascii_uppercase().replace('_', "-");
    let name = name.strip_prefix("TLS-").unwrap_or(&name);
    let has = |words: &[&str]| words.iter().any(|word| name.contains(word));

    if name.starts_with(['!', '-', '@', '[']) || name.contains(['+', '|']) || !name.contains('-') {
        "is a rule or a group of suites, and only single suites can be named"
    } else if name.starts_with("DHE-") || name.starts_with("EDH-") {
        "is not supported: keys are exchanged only with ECDHE"
    } else if ["AES128-", "AES256-", "RSA-", "DES-", "RC4-"]
        .iter()
        .any(|start| name.starts_with(start))
    {
        "is not supported: it has no forward secrecy"
    } else if has(&["CBC", "CCM", "RC4", "ARIA", "CAMELLIA"])
        || has(&["-SHA"]) && !has(&["GCM", "CHACHA"])
    {
        "is not supported: data is encrypted only with AES-GCM or ChaCha20-Poly1305"
    } else {
        "is not a cipher suite that shoal knows"
    }
}
