//! Chooses the certificate for an Ingress host as ingress-nginx does: that of the `tls` entry that
//! lists the host, or else another certificate of the same Ingress that is valid for the host.

use crate::objects::{
    ObjectKey, ObjectKind,
    context::Context,
    gateways::{covers, host_pattern},
    problem::Reason,
    specs::ingress::IngressTls,
    translator::{HostCertificate, Outcome},
};

/// Whether a name of a certificate is valid for a host. Its wildcard stands for one label.
fn is_valid_for(name: &str, host: &str) -> bool {
    name == host
        || name
            .strip_prefix("*.")
            .is_some_and(|domain| host.split_once('.').is_some_and(|(_, own)| own == domain))
}

/// Chooses the certificate for a host of an Ingress and adds it to `outcome`. A host that gets none
/// uses the listener's own.
pub(super) fn add(
    ingress: &ObjectKey,
    host: &str,
    entries: &[IngressTls],
    outcome: &mut Outcome,
    cx: &Context<'_>,
) {
    // Without a host it would be the certificate of every name.
    if host.is_empty() {
        return;
    }

    let secret = |entry: &IngressTls| {
        ObjectKey::new(ObjectKind::Secret, &ingress.namespace, &entry.secret_name)
    };

    let lists = |entry: &IngressTls, fits: fn(&str, &str) -> bool| {
        entry
            .hosts
            .iter()
            .any(|own| fits(&own.to_ascii_lowercase(), host))
    };

    // `None` while the Secret cannot be read.
    let has_host = |entry: &IngressTls| {
        Some(
            cx.certificate_names(&secret(entry))?
                .iter()
                .any(|name| is_valid_for(name, host)),
        )
    };

    let with_secret = || entries.iter().filter(|entry| !entry.secret_name.is_empty());
    let chosen = (entries
        .iter()
        .find(|entry| lists(entry, |own, host| own == host)))
    .or_else(|| with_secret().find(|entry| has_host(entry) == Some(true)))
    .or_else(|| with_secret().find(|entry| lists(entry, covers) || entry.hosts.is_empty()));
    let Some(entry) = chosen.filter(|entry| !entry.secret_name.is_empty()) else {
        return;
    };

    match cx.certificate(&secret(entry), &mut outcome.files) {
        Ok(files) => {
            let has_host = has_host(entry) != Some(false);
            if !has_host {
                let message = format!(
                    "{} is not valid for `{host}`, which gets the default certificate if there is \
                     one",
                    secret(entry)
                );
                cx.note(Reason::SameAsNginx, message);
            }

            outcome.certificates.push(HostCertificate {
                host: host_pattern(host),
                files,
                has_host,
            });
        }
        Err(why) => cx.note(Reason::NoCertificate, why.to_string()),
    }
}
