//! The replicated ACME records: one account for each CA and, for each host name at a CA, the
//! certificate, the latest order attempt and that attempt's challenge.
//!
//! Each of these is a separate field group, the unit in which records are merged. The private key
//! and the certificate chain are in the same group, so that a merge cannot mix the results of two
//! orders. The records never expire.

use crate::ReplicatedRecords;
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use cluster::{
    lock,
    replica::{Record, RecordEdit, RecordId, RecordKind},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::sync::Arc;

/// A part of a replicated ACME record, such as an account or a certificate. It is stored as JSON in
/// one numbered group of the record.
pub trait AcmeGroup: Serialize + DeserializeOwned {
    /// The number of the field group that holds this type in a replicated record.
    const NUMBER: u32;

    fn from_record(record: &Record) -> Option<Self> {
        serde_json::from_slice(record.content(Self::NUMBER)?).ok()
    }

    fn encoded(&self) -> (u32, bytes::Bytes) {
        (
            Self::NUMBER,
            serde_json::to_vec(self)
                .expect("it has only texts and numbers")
                .into(),
        )
    }
}

/// An encrypted private key that only nodes of the cluster can read. Listings of replicated records
/// leave out the ciphertext, `sealed`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedKey {
    pub(super) pepper: String,
    sealed: String,
}

#[derive(Serialize, Deserialize)]
pub struct StoredAccount {
    pub url: String,
    /// The account's contacts, as last sent to the CA.
    pub contact: Vec<String>,
    /// The id in the `external_account` setting (ACME external account binding), or empty if there
    /// is none. `None` if it is not known, and so fits any.
    #[serde(default)]
    pub external: Option<String>,
    /// When this account replaced one that the CA had closed, in seconds since 1970.
    #[serde(default)]
    pub replaced_at: u64,
    #[serde(flatten)]
    pub key: SealedKey,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCertificate {
    pub host: Arc<str>,
    pub directory: Arc<str>,
    /// The node that ordered the certificate.
    pub ordered_by: Arc<str>,
    /// The certificate chain in PEM.
    pub chain: String,
    #[serde(flatten)]
    pub key: SealedKey,
}

/// The latest attempt to order an ACME certificate. It is stored before the CA is contacted, so
/// that it still counts after a crash. Times are seconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderAttempt {
    pub by: Arc<str>,
    /// Until when the attempt to get an ACME certificate may still be running; 0 once it has ended.
    pub running_until: u64,
    /// The earliest time at which any node begins another attempt to get the ACME certificate.
    pub next: u64,
    /// The number of consecutive attempts that have failed to get the ACME certificate.
    pub failures: u32,
    /// The number of failed attempts that may count against the CA's rate limits.
    pub orders: u32,
    pub error: Option<String>,
    /// Whether an operator has requested a new ACME certificate although no renewal is due.
    pub is_requested: bool,
    /// Hashes of the last settings of `[acme]` with which attempts to get the certificate have
    /// failed.
    pub failed_with: Vec<u64>,
}

/// An ACME order that the CA has accepted and not finished. Later attempts continue it, on any
/// node. Its `url` is empty once it has ended.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct OpenOrder {
    pub url: String,
    pub account: String,
    /// When the ACME order was placed, in seconds since 1970.
    pub placed: u64,
    /// The certificate's private key, stored before the CA is asked to issue the certificate.
    #[serde(flatten)]
    pub key: Option<SealedKey>,
}

#[derive(Serialize, Deserialize)]
pub struct PendingChallenge {
    pub token: String,
    pub answer: String,
}

/// Until when the ACME CA accepts no orders for a name. It is stored apart from `OrderAttempt`, so
/// that a node that has not heard of the pause cannot overwrite it.
#[derive(Serialize, Deserialize)]
pub struct AuthorityPause {
    pub paused_until: u64,
}

impl AcmeGroup for StoredAccount {
    const NUMBER: u32 = 11;
}

impl AcmeGroup for StoredCertificate {
    const NUMBER: u32 = 12;
}

impl AcmeGroup for OrderAttempt {
    const NUMBER: u32 = 13;
}

impl AcmeGroup for PendingChallenge {
    const NUMBER: u32 = 14;
}

impl AcmeGroup for AuthorityPause {
    const NUMBER: u32 = 15;
}

impl AcmeGroup for OpenOrder {
    const NUMBER: u32 = 16;
}

pub fn account_id(directory: &str) -> RecordId {
    RecordId::from_name(RecordKind::ACME, directory.as_bytes())
}

pub fn name_id(directory: &str, name: &str) -> RecordId {
    RecordId::from_name(RecordKind::ACME, format!("{directory}\n{name}").as_bytes())
}

impl ReplicatedRecords {
    /// Returns one part of a replicated ACME record, such as the account or the certificate. Does
    /// not wait for other work on records.
    pub fn acme_group<G: AcmeGroup>(&self, id: RecordId) -> Option<G> {
        G::from_record(lock(&self.acme).get(&id)?)
    }

    /// Returns the stored ACME certificates of all names and CAs.
    pub fn acme_certificates(&self) -> Vec<StoredCertificate> {
        let all: Vec<Record> = lock(&self.acme).values().cloned().collect();
        all.iter()
            .filter_map(StoredCertificate::from_record)
            .collect()
    }

    pub fn acme_edit(&self, id: RecordId, groups: Vec<(u32, bytes::Bytes)>) -> RecordEdit {
        RecordEdit {
            id,
            kind: RecordKind::ACME,
            author: self.origin.clone(),
            groups,
            end: false,
        }
    }

    /// Encrypts a private key for storage. Returns `None` while the node has no pepper.
    pub fn seal(&self, key: &[u8]) -> Option<SealedKey> {
        let (pepper, sealed) = self.keys.seal(key)?;
        Some(SealedKey {
            pepper: pepper.to_string(),
            sealed: STANDARD_NO_PAD.encode(sealed),
        })
    }

    /// Decrypts a stored private key. Returns `None` if its pepper is not in the keyring.
    pub fn unseal(&self, key: &SealedKey) -> Option<Vec<u8>> {
        self.keys.unseal(
            key.pepper.parse().ok()?,
            STANDARD_NO_PAD.decode(&key.sealed).ok()?,
        )
    }
}
