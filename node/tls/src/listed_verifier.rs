//! Accepts an endpoint whose own certificate is listed in the `ca` file, even if it is self-signed.
//!
//! `openssl req -x509` creates a self-signed certificate that is marked as a CA certificate. webpki
//! refuses it as a server certificate, and also refuses a listed certificate whose issuer is not in
//! the file. curl, nginx and HAProxy accept both, and so does this verifier if the presented
//! certificate equals the listed one byte for byte. Its dates, purpose and names are still checked,
//! and the TLS handshake proves that the endpoint has the private key.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::CryptoProvider,
    server::{ParsedCertificate, VerifierBuilderError},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::sync::Arc;
use x509_parser::prelude::{FromDer as _, X509Certificate};

#[derive(Debug)]
pub(super) struct ListedCertificateVerifier {
    /// Verifies certificates that a CA in the `ca` file has signed.
    authorities: Arc<WebPkiServerVerifier>,
    certificates: Vec<CertificateDer<'static>>,
}

impl ListedCertificateVerifier {
    /// Creates a verifier that accepts a server certificate if it is one of `certificates` or is
    /// signed by one of `roots`. Both come from the same `ca` file.
    pub(super) fn new(
        certificates: Vec<CertificateDer<'static>>,
        roots: RootCertStore,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let authorities =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build()?;
        Ok(Self {
            authorities,
            certificates,
        })
    }
}

impl ServerCertVerifier for ListedCertificateVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.authorities.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        let Err(Error::InvalidCertificate(refused)) = &verified else {
            return verified;
        };
        if !self.certificates.contains(end_entity) || !may_serve(end_entity, refused, now) {
            return verified;
        }

        verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

/// Whether a refused certificate is otherwise fit for a server: it failed only for being a CA
/// certificate or for its issuer, is valid now, and allows server authentication.
fn may_serve(certificate: &CertificateDer<'_>, refused: &CertificateError, now: UnixTime) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
        return false;
    };

    let is_exempt = match refused {
        // `BadSignature` comes if the file has another certificate with the name of the issuer.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => true,
        // webpki checks this before all else that it reports as `Other`.
        CertificateError::Other(_) => certificate.is_ca(),
        _ => false,
    };

    // webpki checks the dates first, but does not document that.
    let validity = certificate.validity();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let valid = validity.not_before.timestamp() <= now && now <= validity.not_after.timestamp();
    let purpose = match certificate.extended_key_usage() {
        Ok(Some(usage)) => usage.value.server_auth || usage.value.any,
        Ok(None) => true,
        Err(_) => false,
    };

    is_exempt && valid && purpose
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider;
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa,
        KeyPair, date_time_ymd,
    };

    /// 2026-01-01.
    const TODAY: u64 = 1_767_225_600;

    /// A certificate for `a.test` as `openssl req -x509` makes it, with changes.
    fn made(change: impl FnOnce(&mut CertificateParams)) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["a.test".to_owned()]).expect("a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        params
            .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
            .expect("a certificate")
            .der()
            .clone()
    }

    /// Whether an endpoint called `name` with the certificate `presented` is accepted if the `ca` file
    /// has `listed`.
    fn is_accepted(
        listed: &CertificateDer<'static>,
        presented: &CertificateDer<'static>,
        name: &str,
    ) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add(listed.clone()).expect("a certificate");

        let named = ListedCertificateVerifier::new(vec![listed.clone()], roots, provider())
            .expect("an authority");
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(TODAY));
        named
            .verify_server_cert(
                presented,
                &[],
                &ServerName::try_from(name.to_owned()).expect("a name"),
                &[],
                now,
            )
            .is_ok()
    }

    #[test]
    fn a_listed_certificate_is_accepted_for_its_names_while_it_is_valid() {
        let (one, same_names) = (made(|_| {}), made(|_| {}));
        assert!(is_accepted(&one, &one, "a.test"));
        assert!(!is_accepted(&one, &one, "b.test"));
        assert!(
            !is_accepted(&one, &same_names, "a.test"),
            "it is another certificate"
        );

        let check = |change: fn(&mut CertificateParams), expected: bool| {
            let certificate = made(change);
            assert_eq!(is_accepted(&certificate, &certificate, "a.test"), expected);
        };

        check(
            |params| params.not_after = date_time_ymd(2025, 12, 31),
            false,
        );
        check(
            |params| params.not_before = date_time_ymd(2026, 1, 2),
            false,
        );
        check(
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
            false,
        );
        check(
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
            true,
        );
        check(|params| params.is_ca = IsCa::ExplicitNoCa, true);
    }

    #[test]
    fn a_listed_certificate_does_not_make_others_of_its_issuer_accepted() {
        let mut params = CertificateParams::new([]).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

        let company = CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
        )
        .expect("a certificate");
        let [one, other] = [(); 2].map(|()| {
            let params = CertificateParams::new(["a.test".to_owned()]).expect("a name");
            params
                .signed_by(
                    &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
                    &company,
                )
                .expect("a certificate")
                .der()
                .clone()
        });
        assert!(is_accepted(&one, &one, "a.test"));
        assert!(!is_accepted(&one, &other, "a.test"));
    }
}
