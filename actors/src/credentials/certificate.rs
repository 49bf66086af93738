//! Decides whether an authentication provider accepts a client certificate, and which client it
//! identifies. The listener has already verified the certificate.

use crate::credentials::identity::{CertificateTexts, Client, Credential, Identity};
use config::{CertificateField, CertificateNameKind, CertificatePolicy};
use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::SystemTime,
};
use strum::{IntoStaticStr, VariantArray};

/// The most certificate names that a refusal lists.
const SHOWN_NAMES_MAX: usize = 8;

/// The client certificate that was presented on one TLS connection.
#[derive(Debug)]
pub struct PresentedCertificate {
    texts: Arc<CertificateTexts>,
    /// The certificate's names, each with its kind and the identity that is made for the first
    /// request that needs it.
    names: Vec<(CertificateNameKind, Arc<str>, OnceLock<Arc<Identity>>)>,
    not_after: SystemTime,
}

#[derive(Clone, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum CertificateRefusal {
    /// The certificate has expired since the handshake, or its CA has.
    Expired,
    /// The listener has got a revocation list with the certificate since the handshake.
    Revoked,
    /// The listener no longer trusts the CA, or has begun to require a certificate.
    Untrusted,
    /// The provider allows none of the certificate's names of this kind, which are listed.
    #[strum(serialize = "wrong_name")]
    Name(CertificateNameKind, Vec<Arc<str>>),
}

impl PresentedCertificate {
    /// Wraps a verified client certificate. `names` are in the certificate's order. `text_of` gives
    /// the fields that are not lists of names.
    pub fn new(
        names: Vec<(CertificateNameKind, Arc<str>)>,
        text_of: impl Fn(CertificateField) -> String,
        not_after: SystemTime,
    ) -> Self {
        // A name that a header would change or cannot carry could be taken for another one.
        let is_plain = |name: &str| {
            !name.is_empty() && name.trim() == name && !name.contains(char::is_control)
        };

        let names: Vec<_> = names
            .into_iter()
            .filter(|(_, name)| is_plain(name))
            .map(|(kind, name)| (kind, name, OnceLock::new()))
            .collect();
        let list = |kind| {
            names
                .iter()
                .filter(|(own, ..)| *own == kind)
                .map(|(_, name, _)| name.replace(',', "%2C"))
                .collect::<Vec<_>>()
                .join(",")
        };

        let texts = std::array::from_fn(|at| match CertificateField::VARIANTS[at] {
            CertificateField::CommonName => list(CertificateNameKind::CommonName),
            CertificateField::Dns => list(CertificateNameKind::Dns),
            CertificateField::Uri => list(CertificateNameKind::Uri),
            CertificateField::Email => list(CertificateNameKind::Email),
            field => text_of(field),
        });

        Self {
            texts: Arc::new(CertificateTexts(texts)),
            names,
            not_after,
        }
    }

    pub fn identify(
        &self,
        policy: &CertificatePolicy,
        wall: SystemTime,
    ) -> Result<Arc<Identity>, CertificateRefusal> {
        if wall > self.not_after {
            return Err(CertificateRefusal::Expired);
        }

        let of_kind = || {
            self.names
                .iter()
                .filter(|(kind, ..)| *kind == policy.client_name)
        };

        let Some((_, name, identity)) = of_kind().find(|(_, name, _)| policy.allows(name)) else {
            let names = of_kind()
                .take(SHOWN_NAMES_MAX)
                .map(|(_, name, _)| name.clone());
            return Err(CertificateRefusal::Name(
                policy.client_name,
                names.collect(),
            ));
        };

        let make = || {
            let credential = Credential::Certificate(
                self.texts.0[CertificateField::Fingerprint as usize]
                    .as_str()
                    .into(),
            );

            let identity = Identity::new(
                Arc::new(Client::external(name.clone())),
                credential,
                Vec::new(),
                None,
            );
            Arc::new(identity.with_certificate(Some(self.texts.clone())))
        };

        Ok(identity.get_or_init(make).clone())
    }
}

impl CertificateRefusal {
    /// Returns the label of this refusal in metrics.
    pub fn as_str(&self) -> &'static str {
        self.into()
    }

    pub fn caller_text(&self) -> &'static str {
        match self {
            Self::Expired => "the client certificate has expired",
            Self::Revoked => "the client certificate was revoked",
            Self::Untrusted => "the client certificate is missing or no longer trusted",
            Self::Name(..) => "the client certificate does not contain an accepted name",
        }
    }
}

impl fmt::Display for CertificateRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Name(kind, names) = self else {
            return f.write_str(self.caller_text());
        };

        let kind = match kind {
            CertificateNameKind::CommonName => "common name",
            CertificateNameKind::Dns => "DNS name",
            CertificateNameKind::Uri => "URI",
            CertificateNameKind::Email => "email address",
        };

        if names.is_empty() {
            write!(
                f,
                "the certificate has no {kind} to use as the client name (see `client_name`)"
            )
        } else {
            write!(
                f,
                "no {kind} in the certificate matches `names`; found: {}",
                names.join(", ")
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use CertificateNameKind::{CommonName, Dns, Uri};
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn the_client_is_the_first_allowed_name_of_its_kind_until_the_certificate_ends() {
        let names = [
            (CommonName, "admin\0x"),
            (CommonName, "admin "),
            (Dns, "a.test"),
            (Dns, "b.shop.test"),
        ];
        let end = UNIX_EPOCH + Duration::from_secs(10);
        let shown = PresentedCertificate::new(
            names.map(|(kind, name)| (kind, name.into())).into(),
            |field| field.as_str().into(),
            end,
        );

        for (client_name, names, second, expected) in [
            (Dns, &[][..], 10, "a.test"),
            (Dns, &["*.shop.test"], 0, "b.shop.test"),
            (Dns, &["shop.test"], 0, "wrong_name"),
            (Uri, &[], 0, "wrong_name"),
            (CommonName, &["admin*"], 0, "wrong_name"),
            (Dns, &[], 11, "expired"),
        ] {
            let policy = CertificatePolicy {
                client_name,
                names: names.iter().copied().map(Arc::from).collect(),
            };
            let found = shown.identify(&policy, UNIX_EPOCH + Duration::from_secs(second));
            assert_eq!(
                &*found.map_or_else(
                    |why| why.as_str().into(),
                    |identity| identity.client.name.clone()
                ),
                expected,
                "{policy:?}"
            );
        }
    }

    #[test]
    fn fields_are_found_by_their_position() {
        assert!(
            CertificateField::VARIANTS
                .iter()
                .copied()
                .enumerate()
                .all(|(position, field)| field as usize == position)
        );
    }
}
