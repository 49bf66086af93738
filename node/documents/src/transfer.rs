//! Transfers blobs, the content-addressed data of configuration documents, between cluster members.
//!
//! A request is `OFFSET:HASH,HASH,…`; the offset is for the first blob. The reply has, for each
//! blob that the member holds, its hash, its length, the length of the piece that follows, and that
//! piece. Only the last piece may be a part of its blob. The requesting node chooses the size of
//! replies by the speed of the line, and continues an interrupted blob where it stopped, at any
//! member.

mod partial_blobs;

pub(super) use partial_blobs::PartialBlobs;

use crate::{
    Documents, lock,
    members::{CallError, OtherMember},
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use cluster::{
    documents::{BlobId, Library},
    transfer_pace::TransferPace,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

pub(super) const BLOBS_PAGE: &str = "blobs";

/// The most blobs that one request asks for.
const ASKED_MAX: usize = 200;

/// The size limit of a blob fetched from a peer: enough for the files of a configuration document
/// and their names.
const BLOB_MAX: usize = config::DOCUMENT_MAX + (4 << 20);

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A member that has sent a part of what was asked for is given up after this time without a
/// further part.
const STALLED_AFTER: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The most members that are asked for one missing blob of configuration data.
const SOURCES_MAX: usize = 5;

/// The depth of references between configuration blobs: a revision refers to its content and its
/// document list, the list to its parts, and those to the other documents' contents.
const LEVELS: usize = 4;

/// Whether a revision is fetched with the list of all documents that it was validated with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fetch {
    WithList,
    WithoutList,
}

/// A member has not answered or has sent something invalid, or a blob could not be stored.
struct TransferFailed;

/// A blob or a part of it, from a reply.
struct Piece {
    id: BlobId,
    /// The length of the whole blob.
    length: usize,
    bytes: Bytes,
}

/// Builds the reply to a member's request for blobs of configuration data. `None` for a request
/// that is not valid.
pub(super) fn blobs_page(library: &Library, query: &str, reply_max: usize) -> Option<Bytes> {
    let (offset, ids) = query.split_once(':')?;
    let mut offset: usize = offset.parse().ok()?;
    let mut reply = BytesMut::new();
    for id in ids.split(',').take(ASKED_MAX) {
        let id = BlobId::parse(id)?;

        // The offset is only for the first blob.
        let from = std::mem::take(&mut offset);
        let Some(blob) = library.blob(id) else {
            continue;
        };

        let rest = blob.get(from..)?;
        let piece = &rest[..rest.len().min(reply_max - reply.len())];
        reply.put_slice(&id.0);
        reply.put_u32(blob.len() as u32);
        reply.put_u32(piece.len() as u32);
        reply.put_slice(piece);
        if reply.len() >= reply_max {
            break;
        }
    }

    Some(reply.freeze())
}

fn next_piece(reply: &mut Bytes) -> Option<Piece> {
    let mut id = BlobId([0; 32]);
    reply.try_copy_to_slice(&mut id.0).ok()?;

    let length = reply.try_get_u32().ok()? as usize;
    let piece_length = reply.try_get_u32().ok()? as usize;
    if length > BLOB_MAX || piece_length > length || piece_length > reply.len() {
        return None;
    }

    Some(Piece {
        id,
        length,
        bytes: reply.split_to(piece_length),
    })
}

impl Documents {
    /// Fetches the missing blobs of these configuration revisions from other members, from `author`
    /// first.
    pub(super) async fn fetch_revisions(
        self: &Arc<Self>,
        revisions: &[BlobId],
        fetch: Fetch,
        author: &str,
    ) -> Result<(), String> {
        let with_list = fetch == Fetch::WithList;

        // A blob names the blobs that it refers to, so each round reveals the next level.
        for _ in 0..=LEVELS {
            let revisions = revisions.to_vec();
            let missing = self
                .offload(move |documents| documents.missing_blobs(&revisions, with_list))
                .await;
            if missing.is_empty() {
                return Ok(());
            }

            let arrived = self.fetch_blobs(&missing, Some(author)).await;
            if arrived == 0 {
                break;
            }
        }

        Err(
            "the member could not fetch the change from any peer, or has no space to store it"
                .into(),
        )
    }

    fn missing_blobs(&self, revisions: &[BlobId], with_list: bool) -> Vec<BlobId> {
        revisions
            .iter()
            .flat_map(|id| self.library.missing(*id, with_list))
            .collect()
    }

    /// Fetches blobs of configuration data from other members, from `author` first. Returns how
    /// many have arrived.
    pub(super) async fn fetch_blobs(
        self: &Arc<Self>,
        ids: &[BlobId],
        author: Option<&str>,
    ) -> usize {
        let mut missing = ids.to_vec();
        for source in self.blob_sources(author).iter().take(SOURCES_MAX) {
            for batch in missing.chunks(ASKED_MAX) {
                let result = self.fetch_from(source, batch).await;
                if result.is_err() {
                    // The next member is asked for all that is still missing.
                    break;
                }
            }
            missing.retain(|id| self.library.blob(*id).is_none());
        }

        ids.len() - missing.len()
    }

    /// Returns the live members in the order in which they are asked for blobs.
    fn blob_sources(&self, author: Option<&str>) -> Vec<OtherMember> {
        let mut sources = self.other_members();
        sources.retain(|member| member.is_alive);

        // A random start spreads the requests over the members.
        let first = (self.world.random_u64() % sources.len().max(1) as u64) as usize;
        sources.rotate_left(first);

        // `false` sorts first, so this moves the author to the front.
        sources.sort_by_key(|source| Some(&*source.name) != author);
        sources
    }

    /// Fetches blobs of configuration data from one member into the node's document store. It is
    /// no error if the member lacks some of them.
    async fn fetch_from(
        self: &Arc<Self>,
        member: &OtherMember,
        mut ids: &[BlobId],
    ) -> Result<(), TransferFailed> {
        let mut pace = TransferPace::default();
        let mut last_reply = None;

        // The loop ends, because each reply extends the first blob or completes at least one.
        while let Some(first) = ids.first().copied() {
            if self.library.blob(first).is_some() {
                ids = &ids[1..];
                continue;
            }

            let offset = lock(&self.partial_blobs).length(first);
            let hashes: Vec<String> = ids.iter().map(BlobId::to_string).collect();
            let query = format!("{offset}:{}", hashes.join(","));
            let page = pace.path(BLOBS_PAGE);

            let asked = self.world.now();
            let reply = match self.ask(&member.name, &page, &query, REPLY_TIMEOUT).await {
                Ok(reply) => reply,
                Err(CallError::Silent(_)) if self.may_still_answer(&member.name, last_reply) => {
                    pace.failed();
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(_) => return Err(TransferFailed),
            };

            let now = self.world.now();
            let is_full = reply.len() >= pace.bytes();
            last_reply = Some(now);
            pace.received(reply.len(), now.saturating_duration_since(asked));

            ids = self.add_pieces(reply, ids, offset, now).await?;

            // A reply with room to spare has all that the member can send.
            if !is_full {
                break;
            }
        }

        Ok(())
    }

    /// Stores the pieces in the reply to a request for `asked`, whose first blob was asked for from
    /// `offset`. Returns the blobs that the member may still send.
    async fn add_pieces<'a>(
        self: &Arc<Self>,
        mut reply: Bytes,
        asked: &'a [BlobId],
        offset: usize,
        now: Instant,
    ) -> Result<&'a [BlobId], TransferFailed> {
        let mut rest = asked;
        while !reply.is_empty() {
            let piece = next_piece(&mut reply).ok_or(TransferFailed)?;

            // The member skips the blobs that it does not have.
            let position = rest
                .iter()
                .position(|id| *id == piece.id)
                .ok_or(TransferFailed)?;
            rest = &rest[position..];

            let piece_offset = if piece.id == asked[0] { offset } else { 0 };
            let completed = lock(&self.partial_blobs).add(&piece, piece_offset, now);
            if let Some(blob) = completed {
                let hash = self
                    .offload(move |documents| documents.library.add(blob, now))
                    .await
                    .map_err(|_| TransferFailed)?;
                if hash != piece.id {
                    return Err(TransferFailed);
                }
                rest = &rest[1..];
            } else if piece.bytes.is_empty() {
                return Err(TransferFailed);
            }
        }

        Ok(rest)
    }

    /// Whether a member is worth another request after one has failed: it is alive, and a transfer
    /// has recently made progress.
    pub(super) fn may_still_answer(&self, member: &str, progress: Option<Instant>) -> bool {
        progress.is_some_and(|at| self.world.now() < at + STALLED_AFTER)
            && self.is_live_peer(member)
    }

    /// Whether this node is in the middle of a long transfer that makes progress.
    pub(super) fn is_transferring(&self) -> bool {
        lock(&self.partial_blobs)
            .last_progress()
            .is_some_and(|at| self.world.now() < at + STALLED_AFTER)
    }
}
