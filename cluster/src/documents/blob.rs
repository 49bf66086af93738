//! Content-addressed blobs, in which configuration documents are stored. A blob is identified by
//! its SHA-256 hash, so any node may supply it, and equal contents are stored once.

use aws_lc_rs::digest;
use bytes::Bytes;
use config::DocumentContent;
use hex::FromHex;
use prost::Message;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use std::{collections::BTreeMap, fmt};

/// The number of digits to which a blob's hash is shortened when it is shown to operators.
const SHORT: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlobId(pub [u8; 32]);

impl BlobId {
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(
            *digest::digest(&digest::SHA256, bytes)
                .as_ref()
                .first_chunk()
                .expect("SHA-256 has 32 bytes"),
        )
    }

    pub fn parse(text: &str) -> Option<Self> {
        FromHex::from_hex(text).ok().map(Self)
    }

    /// Returns the first digits of the hash, which operators see as the name of a configuration
    /// revision.
    pub fn short(self) -> String {
        self.to_string()[..SHORT].into()
    }
}

impl fmt::Display for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

impl Serialize for BlobId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for BlobId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?)
            .ok_or_else(|| D::Error::custom("invalid hash: expected 64 hexadecimal digits"))
    }
}

/// The files of a document as they were written. They are replicated unparsed, so that no release
/// drops a key that it does not know.
#[derive(Clone, PartialEq, Message)]
struct StoredContent {
    #[prost(string, tag = "1")]
    main: String,
    #[prost(btree_map = "string, bytes", tag = "2")]
    files: BTreeMap<String, Vec<u8>>,
}

pub fn encode_content(content: &DocumentContent) -> Bytes {
    let files = content
        .files
        .iter()
        .map(|(path, bytes)| (path.to_string(), bytes.to_vec()))
        .collect();
    StoredContent {
        main: content.main.to_string(),
        files,
    }
    .encode_to_vec()
    .into()
}

pub fn decode_content(bytes: &[u8]) -> Option<DocumentContent> {
    let StoredContent { main, files } = StoredContent::decode(bytes).ok()?;
    let content = DocumentContent {
        main: main.into(),
        files: files
            .into_iter()
            .map(|(path, bytes)| (path.into(), bytes.into()))
            .collect(),
    };
    content.validate().is_ok().then_some(content)
}

pub(super) fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value)
        .expect("names, numbers and hashes are JSON")
        .into()
}
