//! A backup of everything that a node stores, in one file. It allows recovery after all disks of a
//! region are lost.
//!
//! The file begins with a readable line of JSON: its origin, its time, and the parameters of the
//! encryption. The rest is compressed and encrypted with AES-256-GCM (NIST SP 800-38D), with a key
//! derived from a passphrase by PBKDF2 (RFC 8018). The line is authenticated, too, so that any
//! change is detected.

use super::{
    AWAITS_RECORDS, DOCUMENTS_FILE, KEYRING, KeyValueStore, LOCK, NODE_FILE, NodeStoreInner,
    OWN_KEYRING, QUOTAS, RECORDS_FILE, RUN, RegionAuthority, SIGNER, StoreError, StoredRecords,
    add_checksum, keyring,
    migrate::{FORMAT_ENTRY, StoredFormat},
    redb::RedbFile,
    verify_checksum,
};
use crate::{
    Disk,
    keyring::Keyring,
    limits::{QuotaRow, placement},
};
use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    digest, pbkdf2,
};
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use config::Secret;
use prost::Message;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    num::NonZeroU32,
    path::{Component, Path},
    sync::Arc,
};

/// The minimum length of a backup's passphrase, in bytes. Shorter passphrases can be guessed.
pub const PASSPHRASE_MIN: usize = 12;

/// The number of PBKDF2 rounds, as the OWASP Password Storage Cheat Sheet recommends for
/// HMAC-SHA256.
const ROUNDS: u32 = 600_000;

/// The most PBKDF2 rounds that are accepted. A file with more was not written by shoal, and would
/// take minutes to decrypt.
const ROUNDS_MAX: u32 = 10_000_000;

const FORMAT: u32 = 1;
const HEAD_MAX: usize = 4_096;

/// The maximum length of a decompressed backup, more than a node stores.
pub const BACKUP_MAX: usize = 1 << 30;

const LEVEL: i32 = 3;

/// A backup of a node: the content of the files in its `state_dir`.
#[derive(Clone, PartialEq, Message)]
pub struct Backup {
    /// The node's own state: [`NODE_FILE`].
    #[prost(btree_map = "string, bytes", tag = "1")]
    pub(super) node: StoredRecords,
    /// The replicated records: [`RECORDS_FILE`].
    #[prost(btree_map = "string, bytes", tag = "2")]
    pub(super) records: StoredRecords,
    /// The documents of the configuration with their history: [`DOCUMENTS_FILE`].
    #[prost(btree_map = "string, bytes", tag = "3")]
    documents: StoredRecords,
    /// The files with usage statistics and queued messages, by their paths in the `state_dir`. Each
    /// path is a directory and a file name.
    #[prost(btree_map = "string, bytes", tag = "4")]
    pub files: StoredRecords,
}

/// The unencrypted description of a backup: its cluster, region and node, and when it was made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupLabel {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Arc<str>>,
    pub region: Arc<str>,
    pub node: Arc<str>,
    /// When the backup was made, in the format of RFC 3339.
    #[serde(rename = "made")]
    pub created_at: String,
}

impl BackupLabel {
    /// Reads the label of a backup file without its passphrase. `None` if the file does not begin
    /// with one.
    pub fn from_file(disk: &dyn Disk, path: &Path) -> std::io::Result<Option<Self>> {
        let (file, stamp) = disk.open_to_serve(&disk.real_path(path)?)?;
        let mut head = vec![0; stamp.length.min(HEAD_MAX as u64) as usize];
        file.read_at(0, &mut head)?;
        let line = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
        Ok(serde_json::from_slice::<BackupHeader>(line)
            .ok()
            .map(|header| header.label))
    }
}

#[derive(Serialize, Deserialize)]
struct BackupHeader {
    shoal_backup: u32,
    #[serde(flatten)]
    label: BackupLabel,
    rounds: u32,
    salt: String,
    /// The SHA-256 hash of the encrypted part. It distinguishes a damaged file from a wrong
    /// passphrase.
    sha256: String,
}

/// Why a backup cannot be made, read or restored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupError {
    NotABackup,
    /// A version of shoal with this other format made the backup.
    Format(u32),
    Damaged,
    Passphrase,
    ShortPassphrase,
    /// A file that would be written has content already.
    FileExists(Arc<Path>),
    Store(StoreError),
}

impl Backup {
    /// Reads the files of a node, which may be running.
    pub fn read_from(disk: Arc<dyn Disk>, directory: &Path) -> Result<Self, StoreError> {
        let node_before = read(&disk, directory, NODE_FILE)?;
        let records = read(&disk, directory, RECORDS_FILE)?;

        // A document is stored before its record.
        let mut documents = read(&disk, directory, DOCUMENTS_FILE)?;

        // What has crashed this node says nothing about the next one.
        documents.remove(super::GUARD);
        let mut node = read(&disk, directory, NODE_FILE)?;

        // During a rotation, the records may need a pepper that is gone a moment later.
        let has_changed = |name: &str| node.get(name) != node_before.get(name);
        if has_changed(KEYRING) || has_changed(OWN_KEYRING) {
            let file = directory.join(NODE_FILE);
            return Err(StoreError::InUse { file });
        }

        // A node that starts from the backup of a running one has no unclean end to report.
        node.remove(RUN);

        Ok(Self {
            records,
            documents,
            node,
            files: StoredRecords::new(),
        })
    }

    /// Adapts the backup for a node called `name`: quota usage of the node that made it is assigned
    /// to that node, not to this one.
    pub fn for_node(mut self, made_by: &str, name: &str) -> Self {
        if name == made_by {
            return self;
        }

        let member = placement::member_id(made_by);
        for (record, encoded) in self
            .node
            .iter_mut()
            .filter(|(record, _)| record.starts_with(QUOTAS))
        {
            // Damaged records are left as they are, and the node ignores them.
            if let Some(rows) = verify_checksum(record, encoded).and_then(QuotaRow::read_all) {
                *encoded = add_checksum(
                    record,
                    &QuotaRow::write_all(&QuotaRow::for_other_node(rows, member)),
                );
            }
        }

        self
    }

    /// Writes the content of the backup into a directory whose files are empty or missing. It is
    /// migrated when a node opens it.
    pub fn restore(&self, disk: &Arc<dyn Disk>, directory: &Path) -> Result<(), BackupError> {
        for (file, entries) in [(NODE_FILE, &self.node), (RECORDS_FILE, &self.records)] {
            let entry = entries.get(FORMAT_ENTRY);
            let content = entry.and_then(|encoded| verify_checksum(FORMAT_ENTRY, encoded));
            StoredFormat::from_entry(content).check(file)?;
        }

        let lock = directory.join(LOCK);
        let held = disk
            .open(&lock)
            .map_err(|error| StoreError::io(&lock, &error))?;
        let files = [(NODE_FILE, &self.node), (RECORDS_FILE, &self.records)];
        let documents = (!self.documents.is_empty()).then_some((DOCUMENTS_FILE, &self.documents));
        let files: Vec<_> = files
            .into_iter()
            .chain(documents)
            .map(|(name, content)| (directory.join(name), content))
            .collect();

        for (file, _) in &files {
            // Files that cannot be read are not overwritten: they may still be recovered.
            if !matches!(
                RedbFile::new(disk.clone(), file.clone()).read(),
                Ok(records) if records.is_empty()
            ) {
                return Err(BackupError::FileExists(file.as_path().into()));
            }
        }

        let is_plain = |path: &str| {
            Path::new(path)
                .components()
                .map(|part| matches!(part, Component::Normal(_)))
                .eq([true; 2])
        };

        if !self.files.keys().all(|path| is_plain(path)) {
            return Err(BackupError::Damaged);
        }

        let mut others = self.files.keys().map(|path| directory.join(path));
        if let Some(file) = others.find(|file| disk.stamp(file).is_ok_and(|stamp| stamp.length > 0))
        {
            return Err(BackupError::FileExists(file.into()));
        }

        for (path, content) in self
            .files
            .iter()
            .map(|(path, content)| (directory.join(path), content))
        {
            crate::replace_in_directory(&**disk, &path, content)
                .map_err(|error| StoreError::io(&path, &error))?;
        }

        for (file, content) in files {
            let changes: Vec<(&str, Option<&[u8]>)> = content
                .iter()
                .map(|(name, content)| (name.as_str(), Some(&content[..])))
                .collect();
            if !changes.is_empty() {
                RedbFile::new(disk.clone(), file).write(&changes)?;
            }
        }

        drop(held);
        Ok(())
    }

    /// The number of replicated records.
    pub fn len(&self) -> usize {
        self.records.len() - usize::from(self.records.contains_key(FORMAT_ENTRY))
    }

    /// Returns how many more bytes of usage and queue files (`files`) fit into the backup before it
    /// is too large to be read back.
    pub fn room(&self) -> usize {
        // For their names, and for content that grows when it is compressed.
        (BACKUP_MAX - BACKUP_MAX / 32).saturating_sub(self.encoded_len())
    }

    /// Whether the node was new and did not have all records of its cluster yet.
    pub fn lacks_records(&self) -> bool {
        self.node_record(AWAITS_RECORDS) == Some(&[1])
    }

    pub fn has_documents(&self) -> bool {
        !self.documents.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.node.is_empty() && self.len() == 0
    }

    /// Whether the backup contains the CA of a region, which is needed to enrol its nodes again.
    pub fn can_restore_region(&self, region: &str) -> bool {
        self.node.contains_key(&format!("{SIGNER}{region}"))
    }

    pub fn region_authority(&self, region: &str) -> Option<RegionAuthority> {
        RegionAuthority::read(region, self.node_record(&format!("{SIGNER}{region}"))?)
    }

    pub fn keyring(&self) -> Option<Keyring> {
        self.keyring_in(KEYRING)
    }

    pub(super) fn keyring_in(&self, entry: &str) -> Option<Keyring> {
        keyring::parse(
            NodeStoreInner::decode(&self.node)
                .ok()?
                .records
                .get(entry)?,
        )
    }

    fn node_record(&self, record: &str) -> Option<&[u8]> {
        verify_checksum(record, self.node.get(record)?)
    }

    /// Encrypts the backup. The salt must come from a cryptographic random source.
    pub fn encrypt(
        &self,
        label: BackupLabel,
        passphrase: &Secret,
        salt: [u8; 16],
    ) -> Result<Vec<u8>, BackupError> {
        if passphrase.reveal().len() < PASSPHRASE_MIN {
            return Err(BackupError::ShortPassphrase);
        }

        let mut content =
            zstd::bulk::compress(&self.encode_to_vec(), LEVEL).map_err(|_| BackupError::Damaged)?;
        let mut head = BackupHeader {
            shoal_backup: FORMAT,
            label,
            rounds: ROUNDS,
            salt: BASE64.encode(salt),
            sha256: String::new(),
        };
        key(passphrase, &salt, ROUNDS)?
            .seal_in_place_append_tag(nonce(), Aad::from(authenticated_part(&head)?), &mut content)
            .map_err(|_| BackupError::Damaged)?;
        head.sha256 = sha256(&content);

        let mut file = serde_json::to_vec(&head).map_err(|_| BackupError::Damaged)?;
        file.push(b'\n');
        file.extend_from_slice(&content);

        Ok(file)
    }

    /// Decrypts and decodes a backup file, which may come from an untrusted source.
    pub fn decrypt(file: &[u8], passphrase: &Secret) -> Result<(BackupLabel, Self), BackupError> {
        let end = file
            .iter()
            .take(HEAD_MAX)
            .position(|byte| *byte == b'\n')
            .ok_or(BackupError::NotABackup)?;

        let line = &file[..end];
        let content = &file[end + 1..];
        let format = serde_json::from_slice::<serde_json::Value>(line)
            .ok()
            .and_then(|head| head["shoal_backup"].as_u64());
        match format {
            None => return Err(BackupError::NotABackup),
            Some(format) if format != u64::from(FORMAT) => {
                return Err(BackupError::Format(format.try_into().unwrap_or(u32::MAX)));
            }
            Some(_) => {}
        }

        let head: BackupHeader = serde_json::from_slice(line).map_err(|_| BackupError::Damaged)?;
        if head.rounds > ROUNDS_MAX || head.sha256 != sha256(content) {
            return Err(BackupError::Damaged);
        }

        let salt = BASE64
            .decode(&head.salt)
            .map_err(|_| BackupError::Damaged)?;
        let aad = Aad::from(authenticated_part(&head)?);
        let mut content = content.to_vec();
        let plain = key(passphrase, &salt, head.rounds)?.open_in_place(nonce(), aad, &mut content);
        let plain = plain.map_err(|_| BackupError::Passphrase)?;
        let plain = zstd::bulk::decompress(plain, BACKUP_MAX).ok();
        let backup = plain
            .and_then(|plain| Self::decode(&*plain).ok())
            .ok_or(BackupError::Damaged)?;
        Ok((head.label, backup))
    }
}

/// Reads the records of one store file. A missing file is not created, because it would belong to
/// the user who makes the backup.
fn read(disk: &Arc<dyn Disk>, directory: &Path, name: &str) -> Result<StoredRecords, StoreError> {
    let file = directory.join(name);
    if disk.is_absent(&file) {
        Ok(StoredRecords::new())
    } else {
        RedbFile::new(disk.clone(), file).read()
    }
}

/// The authenticated part of a backup file's header line: everything except the checksum, which is
/// computed last.
fn authenticated_part(head: &BackupHeader) -> Result<Vec<u8>, BackupError> {
    serde_json::to_vec(&(FORMAT, &head.label, head.rounds, &head.salt))
        .map_err(|_| BackupError::Damaged)
}

fn key(passphrase: &Secret, salt: &[u8], rounds: u32) -> Result<LessSafeKey, BackupError> {
    let rounds = NonZeroU32::new(rounds).ok_or(BackupError::Damaged)?;
    let mut bits = [0; 32];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        rounds,
        salt,
        passphrase.reveal().as_bytes(),
        &mut bits,
    );

    UnboundKey::new(&AES_256_GCM, &bits)
        .map(LessSafeKey::new)
        .map_err(|_| BackupError::Damaged)
}

/// A constant nonce is safe here: each key is used only once, because each backup has its own salt.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn sha256(content: &[u8]) -> String {
    BASE64.encode(digest::digest(&digest::SHA256, content))
}

impl From<StoreError> for BackupError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl fmt::Display for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotABackup => f.write_str("the file is not a shoal backup"),
            Self::Format(format) => write!(
                f,
                "unsupported backup format {format} (this build reads format {FORMAT})"
            ),
            Self::Damaged => f.write_str("the backup is corrupt: checksum mismatch"),
            Self::Passphrase => f.write_str("wrong passphrase for this backup"),
            Self::ShortPassphrase => write!(
                f,
                "the passphrase is too short; use at least {PASSPHRASE_MIN} bytes"
            ),
            Self::FileExists(file) => write!(
                f,
                "{} already exists; nothing was overwritten",
                file.display()
            ),
            Self::Store(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for BackupError {}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup() -> Backup {
        let records = |name: &str| StoredRecords::from([(name.to_string(), vec![7; 3_000])]);
        Backup {
            node: records("keyring"),
            records: records("record/1"),
            documents: records("blob/1"),
            files: records("usage/a"),
        }
    }

    fn label() -> BackupLabel {
        BackupLabel {
            cluster: Some("shop".into()),
            region: "eu".into(),
            node: "eu-1".into(),
            created_at: "2026-01-01T00:00:00Z".into(),
        }
    }

    #[test]
    fn quota_usage_in_a_backup_stays_with_the_node_that_made_it() {
        let about = crate::limits::ItemHeader {
            key: 1,
            check: 2,
            limit: 3,
            number: 0,
        };
        let row = |opening, member, used| QuotaRow {
            header: about,
            used: crate::limits::QuotaUsed {
                window_start: opening,
                member,
                used,
            },
        };

        let [eu_1, eu_2] = ["eu-1", "eu-2"].map(placement::member_id);
        let rows = [
            row(5, QuotaRow::THIS_NODE, 40),
            row(5, eu_1, 38),
            row(5, eu_2, 7),
            row(5 | QuotaRow::OTHER_NODES_FLAG, QuotaRow::THIS_NODE, 7),
        ];

        let record = format!("{QUOTAS}01");
        let backup = Backup {
            node: StoredRecords::from([(
                record.clone(),
                add_checksum(&record, &QuotaRow::write_all(&rows)),
            )]),
            ..Backup::default()
        };
        let read = |backup: &Backup| {
            verify_checksum(&record, &backup.node[&record])
                .and_then(QuotaRow::read_all)
                .expect("rows")
        };

        assert_eq!(read(&backup.clone().for_node("eu-1", "eu-1")), rows);
        assert_eq!(
            read(&backup.for_node("eu-1", "eu-2")),
            [row(5, eu_1, 40), row(5, eu_1, 38), row(5, eu_2, 7)]
        );
    }

    #[test]
    fn a_backup_opens_only_with_its_passphrase() {
        let right = Secret::new("correct horse battery");
        let wrong = Secret::new("correct horse batterz");
        let file = backup()
            .encrypt(label(), &right, [3; 16])
            .expect("it is long enough");
        assert!(file.starts_with(br#"{"shoal_backup":1,"cluster":"shop","region":"eu","node":"eu-1","made":"2026-01-01T00:00:00Z","#));
        assert_eq!(Backup::decrypt(&file, &right), Ok((label(), backup())));
        assert_eq!(Backup::decrypt(&file, &wrong), Err(BackupError::Passphrase));

        let changed = |from: &str, to: &str| {
            let end = file.iter().position(|byte| *byte == b'\n').expect("a line");
            let line = String::from_utf8_lossy(&file[..end]).replacen(from, to, 1);
            [line.as_bytes(), &file[end..]].concat()
        };

        let mut flipped = file.clone();
        *flipped.last_mut().expect("there is one") ^= 1;
        for (file, error) in [
            (flipped, BackupError::Damaged),
            (file[..file.len() - 1].to_vec(), BackupError::Damaged),
            (changed("eu-1", "us-1"), BackupError::Passphrase),
            (changed("600000", "600001"), BackupError::Passphrase),
            (changed("600000", "4000000000"), BackupError::Damaged),
            (
                changed(r#"backup":1"#, r#"backup":2"#),
                BackupError::Format(2),
            ),
            (b"[listen.main]\n".to_vec(), BackupError::NotABackup),
            (Vec::new(), BackupError::NotABackup),
        ] {
            assert_eq!(Backup::decrypt(&file, &right), Err(error));
        }

        assert_eq!(
            backup().encrypt(label(), &Secret::new("short"), [3; 16]),
            Err(BackupError::ShortPassphrase)
        );
    }
}
