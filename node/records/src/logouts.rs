//! Ends browser login sessions and cached answers on all nodes, using the same kind of replicated
//! record as a token revocation.

use crate::{RecordWriteError, ReplicatedRecords};
use actors::credentials::{
    forgotten::ForgetCommand, record_content::to_json, session::SessionMark,
};
use bytes::Bytes;
use cluster::replica::{Record, RecordEdit, RecordId, RecordKind, RecordRefusal};
use config::unix_time;
use std::sync::Arc;

impl ReplicatedRecords {
    /// Tells all nodes to forget what issuers and authorisation services have said about the
    /// callers with these names. Blocks.
    pub fn forget_answers(
        &self,
        names: &[&str],
        author: &Arc<str>,
    ) -> Result<Vec<Record>, RecordWriteError> {
        let edit = |name: &&str| RecordEdit {
            id: RecordId::from_name(
                RecordKind::REVOKED_TOKEN,
                format!("\0forget {name}").as_bytes(),
            ),
            kind: RecordKind::REVOKED_TOKEN,
            author: author.clone(),
            groups: vec![(
                1,
                to_json(&ForgetCommand {
                    forget: name.to_string(),
                    nonce: u32::from_le_bytes(self.random_bits()),
                }),
            )],
            end: false,
        };

        self.write(names.iter().map(edit).collect())
    }

    /// Revokes the browser login sessions of `provider` that `mark` selects. Returns the records to
    /// replicate to peers. Blocks.
    ///
    /// Each logout takes a record, and any user can sign in and out without limit. Once the space
    /// for revocations is full, all sessions of `user` are revoked instead, which takes only one
    /// record.
    pub fn end_sessions(
        &self,
        provider: &str,
        mark: SessionMark<'_>,
        user: Option<&str>,
        author: &Arc<str>,
    ) -> Result<Vec<Record>, RecordWriteError> {
        let mark = match user {
            _ if self.keys.issued.can_revoke(self.wall()) => mark,
            Some(user) => SessionMark::User(user),
            None => return Err(RecordWriteError::Refused(RecordRefusal::Full)),
        };

        // Only the record's stamp is read. Equal content would not be written, and a second logout
        // would leave the stamp of the first.
        let at = unix_time(self.wall()).as_millis();
        let groups = vec![(1, Bytes::from(format!("{{\"at_ms\":{at}}}")))];
        self.write(vec![RecordEdit {
            id: mark.record(provider),
            kind: RecordKind::REVOKED_TOKEN,
            author: author.clone(),
            groups,
            end: false,
        }])
    }
}
