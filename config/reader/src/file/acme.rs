//! The table `[acme]`.

use super::{reader::SharedStr, reference::InputFile, section::section, value::OneOrMany};
use config::Secret;

section! {
    /// The ACME certificate authority (CA) that issues and renews the certificates for the host
    /// names in a listener's `tls.acme`.
    AcmeTable {
        /// URL of the CA's ACME directory. When it changes, all certificates are ordered again.
        directory: SharedStr = required,
        /// Whether you agree to the CA's terms of service. No certificate is ordered unless this is
        /// `true`.
        accept_terms: bool = false,
        /// Email addresses for the ACME account. Some CAs require one.
        contact: OneOrMany<SharedStr> as MailAddress,
        /// PEM file with the CA certificates used to verify the ACME server at `directory`.
        /// Default: the system's CA certificates.
        ca: InputFile,
        /// External account binding (EAB), which links the ACME account to your existing account
        /// with the CA.
        external_account: ExternalAccountTable,
    }
}

section! {
    /// The credentials that a CA has given you for external account binding.
    ExternalAccountTable {
        /// Key ID for external account binding, as given by the CA.
        id: SharedStr = required,
        /// HMAC key for external account binding, in base64 as given by the CA.
        key: Secret = required,
    }
}
