//! Verifies an endpoint's certificate against configured names instead of the server name, or skips
//! verification. Only Kubernetes objects can configure this.

use config::CertificateCheck;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    server::ParsedCertificate,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::sync::Arc;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

#[derive(Debug)]
pub(super) struct OtherCheck {
    pub(super) check: CertificateCheck,
    pub(super) usual: Arc<dyn ServerCertVerifier>,
}

impl ServerCertVerifier for OtherCheck {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let CertificateCheck::Names(names) = &self.check else {
            return Ok(ServerCertVerified::assertion());
        };

        // The name is checked last, so that this error says that the chain is good.
        match self.usual.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        ) {
            Ok(_)
            | Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => {}
            Err(error) => return Err(error),
        }

        let (_, certificate) =
            X509Certificate::from_der(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let alternative = certificate.subject_alternative_name().ok().flatten();
        let is_carried = |name: &Arc<str>| {
            let is_written = |own: &GeneralName<'_>| {
                matches!(
                    own,
                    GeneralName::URI(own) | GeneralName::DNSName(own) if **own == **name
                )
            };

            alternative
                .iter()
                .flat_map(|extension| &extension.value.general_names)
                .any(is_written)
                || ServerName::try_from(&**name)
                    .is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
        };

        if names.iter().any(is_carried) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::NotValidForName.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}
