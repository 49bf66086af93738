//! Warns of listeners' certificates that expire soon, and of CAs and revocation lists that refuse
//! valid callers or miss revoked ones. Files that cannot be loaded are errors, reported elsewhere.

use crate::rollout::Preparation;
use config::{ConfigProblem, GatewayConfig, SourceLocation};
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};
use tls::{ClientTrust, ServerTls};

/// A certificate that expires within this time gets a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 86_400);

/// The TLS settings of one listener, and where they are written.
struct TlsSection<'a> {
    name: String,
    place: SourceLocation,
    tls: &'a ServerTls,
}

pub(super) fn find(
    gateway: &GatewayConfig,
    prepared: &Preparation,
    wall: SystemTime,
) -> Vec<ConfigProblem> {
    let mut warnings = Vec::new();
    for section in tls_sections(gateway, prepared) {
        for (file, not_after) in section.tls.not_after() {
            if let Some(when) = expires_soon(not_after, wall) {
                let (file, name) = (file.display(), &section.name);
                let message = format!("certificate {file} for {name} {when}");
                let place = section.place.clone();
                warnings.push(ConfigProblem::expiring_certificate(place, message));
            }
        }

        if let Some(trust) = section.tls.client_trust() {
            for message in for_client_trust(&trust, wall) {
                let message = format!("{}: {message}", section.name);
                warnings.push(ConfigProblem::client_trust(section.place.clone(), message));
            }
        }
    }

    warnings
}

fn tls_sections<'a>(gateway: &GatewayConfig, prepared: &'a Preparation) -> Vec<TlsSection<'a>> {
    let mut sections = Vec::new();
    for settings in prepared.listeners.iter().flatten() {
        if let Some(tls) = &settings.tls {
            sections.push(TlsSection {
                name: format!("[listen.{}]", settings.listener.name),
                place: settings.listener.place.clone(),
                tls,
            });
        }
    }

    if let (Ok(Some(tls)), Some((file, _))) = (&prepared.admin_tls, gateway.sources.first()) {
        sections.push(TlsSection {
            name: "[admin]".into(),
            place: SourceLocation {
                file: Arc::new(file.clone()),
                line: 1,
                column: 1,
            },
            tls,
        });
    }

    sections
}

fn for_client_trust(trust: &ClientTrust, wall: SystemTime) -> Vec<String> {
    let ca_file = trust.ca_file().display();
    let mut messages = Vec::new();
    for ca in trust.authority_expiries() {
        if let Some(when) = expires_soon(ca.not_after, wall) {
            messages.push(format!(
                "CA `{}` in {ca_file} {when}; client certificates issued by an expired CA are \
                 rejected",
                ca.name
            ));
        }
    }

    for name in trust.revoked_authorities() {
        messages.push(format!(
            "CA `{name}` in {ca_file} is revoked; client certificates issued by it are rejected"
        ));
    }
    for name in trust.authorities_without_issuer() {
        messages.push(format!(
            "the issuer of CA `{name}` is not in {ca_file}, so the CAs above it are not checked \
             for revocation; add them to the file"
        ));
    }
    for finding in trust.findings() {
        messages.push(format!("{}: {finding}", trust.list_file().display()));
    }

    messages
}

/// Says when a certificate expires, if that deserves a warning.
fn expires_soon(not_after: SystemTime, wall: SystemTime) -> Option<String> {
    let Ok(left) = not_after.duration_since(wall) else {
        return Some("has expired".into());
    };
    if left >= EXPIRY_WARNING {
        return None;
    }

    Some(match left.as_secs() / 86_400 {
        1 => "expires in 1 day".into(),
        days => format!("expires in {days} days"),
    })
}
