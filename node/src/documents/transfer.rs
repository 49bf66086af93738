//! Transfers blobs, the content-addressed data of configuration documents, between cluster members.
//!
//! A request is `OFFSET:HASH,HASH,…`; the offset is for the first blob. The reply has, for each blob that the member holds, its hash, its
//! length, the length of the piece that follows, and that piece. Only the last piece may be a part of its blob.

use super::Documents;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use cluster::documents::{BlobId, Library};
use config::ColdSort as _;
use std::{sync::Arc, time::Duration};

pub(super) const BLOBS_PAGE: &str = "blobs";

const ASKED_MAX: usize = 200;
const REPLY_MAX: usize = 512 << 10;

/// The size limit of a blob fetched from a peer: enough for the files of a configuration document and their names.
const BLOB_MAX: usize = config::DOCUMENT_MAX + (4 << 20);

const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The most members that are asked for one missing blob of configuration data.
const SOURCES_MAX: usize = 5;

/// The depth of references between configuration blobs: a revision refers to its content and its document list, the list to its parts, and
/// those to the other documents' contents.
const LEVELS: usize = 4;

struct Piece {
    id: BlobId,
    length: usize,
    bytes: Bytes,
}

/// Builds the reply to a member's request for blobs of configuration data. `None` for a request that is not valid.
pub(super) fn blobs_page(library: &Library, query: &str) -> Option<Bytes> {
    let (offset, ids) = query.split_once(':')?;
    let mut offset: usize = offset.parse().ok()?;
    let mut reply = BytesMut::new();
    for id in ids.split(',').take(ASKED_MAX) {
        let (id, from) = (BlobId::parse(id)?, std::mem::take(&mut offset));
        let Some(blob) = library.blob(id) else { continue };
        let rest = blob.get(from..)?;
        let piece = &rest[..rest.len().min(REPLY_MAX - reply.len())];
        reply.put_slice(&id.0);
        reply.put_u32(blob.len() as u32);
        reply.put_u32(piece.len() as u32);
        reply.put_slice(piece);
        if reply.len() >= REPLY_MAX {
            break;
        }
    }
    Some(reply.freeze())
}

fn next_piece(reply: &mut Bytes) -> Option<Piece> {
    let mut id = BlobId([0; 32]);
    reply.try_copy_to_slice(&mut id.0).ok()?;
    let (length, taken) = (reply.try_get_u32().ok()? as usize, reply.try_get_u32().ok()? as usize);
    (length <= BLOB_MAX && taken <= length.min(reply.len())).then(|| Piece { id, length, bytes: reply.split_to(taken) })
}

impl Documents {
    /// Fetches the missing blobs of these configuration revisions from other members, from `author` first.
    pub(super) async fn fetch_revisions(self: &Arc<Self>, revisions: &[BlobId], with_list: bool, author: &str) -> Result<(), String> {
        for _ in 0..=LEVELS {
            let revisions = revisions.to_vec();
            let missing = move |it: &Self| revisions.iter().flat_map(|id| it.library.missing(*id, with_list)).collect::<Vec<_>>();
            let missing = self.offload(missing).await;
            if missing.is_empty() {
                return Ok(());
            }
            if self.fetch_blobs(&missing, author).await == 0 {
                break;
            }
        }
        Err("it could not fetch the change from any member, or has no room for it".into())
    }

    /// Fetches blobs of configuration data from other members, from `author` first. Returns how many have arrived.
    pub(super) async fn fetch_blobs(self: &Arc<Self>, ids: &[BlobId], author: &str) -> usize {
        let mut sources: Vec<Arc<str>> = self.other_members().into_iter().filter(|it| it.is_alive).map(|it| it.name).collect();
        let first = usize::try_from(self.world.random_u64() % sources.len().max(1) as u64).unwrap_or_default();
        sources.rotate_left(first);
        sources.cold_sort_by_key(|name| **name != *author);
        let mut missing = ids.to_vec();
        for source in sources.iter().take(SOURCES_MAX) {
            for some in missing.chunks(ASKED_MAX) {
                if self.fetch_from(source, some).await.is_none() {
                    break;
                }
            }
            missing.retain(|id| self.library.blob(*id).is_none());
        }
        ids.len() - missing.len()
    }

    /// Fetches blobs of configuration data from one member into the node's document store. `None` if the member does not answer, or sends
    /// something else.
    async fn fetch_from(self: &Arc<Self>, member: &str, mut ids: &[BlobId]) -> Option<()> {
        let mut begun = BytesMut::new();
        // Each reply brings a part of the first blob, or ends at least one.
        while !ids.is_empty() {
            let query = format!("{}:{}", begun.len(), ids.iter().map(BlobId::to_string).collect::<Vec<_>>().join(","));
            let mut reply = self.ask(member, BLOBS_PAGE, &query, REPLY_TIMEOUT).await.ok()?;
            let is_full = reply.len() >= REPLY_MAX;
            while !reply.is_empty() {
                let piece = next_piece(&mut reply)?;
                let at = ids.iter().position(|id| *id == piece.id).filter(|at| *at == 0 || begun.is_empty())?;
                ids = &ids[at..];
                begun.put_slice(&piece.bytes);
                if begun.len() >= piece.length {
                    let (blob, now) = (std::mem::take(&mut begun).freeze(), self.world.now());
                    self.offload(move |it| it.library.add(blob, now)).await.ok().filter(|added| *added == piece.id)?;
                    ids = &ids[1..];
                } else if piece.bytes.is_empty() {
                    return None;
                }
            }
            if !is_full {
                break;
            }
        }
        Some(())
    }
}
