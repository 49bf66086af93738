//! Replicates usage files: offers them to the members that should have them, and fetches what
//! others offer.

use crate::{
    Usage,
    copy_plan::{CopyPlan, CopyState, OfferRound},
    file_name::FileName,
    lock,
    messages::{Fetch, Offer, OfferReply, Piece, Question},
    store::FILE_SIZE_MAX,
};
use api::NoAnswer;
use futures_util::future::join_all;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The most usage files that one message offers to another member for replication, so that the
/// offer fits into the message.
const FILES_IN_OFFER: usize = 400;

const OFFER_TIMEOUT: Duration = Duration::from_secs(2);

/// The most usage files that wait to be fetched from other members. The oldest are forgotten, and
/// offered again.
const WANTED_MAX: usize = 4_096;

/// The most usage files that are fetched from other members at once.
const FETCHED_MAX: usize = 4;

/// The usage files to fetch, by the end of their time span and their id: the member that has
/// offered the newest version, and that version.
pub(super) type WantedFiles = BTreeMap<(u64, u64), (Arc<str>, u64)>;

impl Usage {
    /// Offers other members the usage files that they may lack.
    pub(super) async fn offer_files(
        self: &Arc<Self>,
        plan: &mut CopyPlan,
        is_leaving: bool,
    ) -> CopyState {
        let (me, mut members) = (&self.environment.node, self.members());
        for member in members.iter_mut().filter(|member| member.name == *me) {
            member.is_leaving |= is_leaving;
        }

        let held = self.with_state(|_, state| {
            let intact = state
                .store
                .files
                .values()
                .filter(|file| file.intact_version() > 0);
            intact
                .map(|file| (file.name.clone(), file.version.number))
                .collect()
        });
        let mut round = plan.begin(me, members, held.await, self.environment.world.now());
        self.send_offers(&mut round).await;
        lock(&self.status).files_without_copies = round.files_without_copies();

        let spare = plan.end(&round);
        if !spare.is_empty() {
            self.with_state(move |_, state| {
                for (id, version) in spare {
                    if state
                        .store
                        .files
                        .get(&id)
                        .is_some_and(|file| !file.is_open && file.version.number == version)
                    {
                        state.store.remove(id);
                    }
                }
            })
            .await;
        }

        round.copies()
    }

    async fn send_offers(self: &Arc<Self>, round: &mut OfferRound) {
        let offers = std::mem::take(&mut round.offers);
        let parts: Vec<_> = offers
            .iter()
            .flat_map(|(member, files)| {
                files
                    .chunks(FILES_IN_OFFER)
                    .map(move |files| (member, files))
            })
            .collect();

        let from = self.environment.node.to_string();
        let questions = parts.iter().map(|(member, files)| {
            (
                Arc::clone(member),
                Question::Offer(Offer {
                    from: from.clone(),
                    files: files.to_vec(),
                }),
            )
        });

        let (questions, mut at) = (questions.collect(), 0);
        self.ask_each(
            questions,
            OFFER_TIMEOUT,
            |_, answer: Result<OfferReply, _>| {
                if let Ok(reply) = answer {
                    for (file, version) in parts[at].1.iter().zip(reply.versions) {
                        round.hear(file.id, version);
                    }
                }

                at += 1;
            },
        )
        .await;
    }

    pub(super) async fn take_offer(self: &Arc<Self>, offer: Offer) -> OfferReply {
        self.with_state(move |usage, state| {
            let (now, from, mut wanted) = (
                usage.now(),
                Arc::<str>::from(offer.from),
                lock(&usage.wanted),
            );
            let versions = offer.files.iter().map(|offered| {
                let held = state
                    .store
                    .files
                    .get(&offered.id)
                    .map(|file| file.intact_version());
                if held.is_none() && !state.store.takes(offered.resolution(), offered.begins, now) {
                    return OfferReply::DECLINED;
                }

                let key = (
                    offered.begins.saturating_add(offered.resolution().span()),
                    offered.id,
                );
                if held.unwrap_or_default() < offered.version
                    && wanted
                        .get(&key)
                        .is_none_or(|(_, known)| *known <= offered.version)
                {
                    wanted.insert(key, (from.clone(), offered.version));
                    _ = (wanted.len() > WANTED_MAX).then(|| wanted.pop_first());
                    usage.offered.notify_one();
                }

                held.unwrap_or_default()
            });

            OfferReply {
                versions: versions.collect(),
            }
        })
        .await
    }

    /// Keeps fetching the usage files that other members have offered. The newest come first, so
    /// that what was just counted does not wait for the copies of a lost node.
    pub(super) async fn keep_fetching(self: &Arc<Self>) {
        loop {
            let next: Vec<_> = std::iter::from_fn(|| lock(&self.wanted).pop_last())
                .take(FETCHED_MAX)
                .collect();
            if next.is_empty() {
                self.offered.notified().await;
            }

            let fetched = join_all(
                next.iter()
                    .map(|((_, id), (from, _))| self.fetch_file(from, *id)),
            )
            .await;
            for ((_, (silent, _)), _) in next
                .iter()
                .zip(fetched)
                .filter(|(_, fetched)| fetched.is_err())
            {
                lock(&self.wanted).retain(|_, (from, _)| from != silent);
            }
        }
    }

    /// Fetches a usage file from a member. If the file changes meanwhile, or the fetched versions
    /// do not continue the local copy, nothing is stored until the member offers it again.
    async fn fetch_file(self: &Arc<Self>, from: &str, id: u64) -> Result<(), NoAnswer> {
        let after = self
            .with_state(move |_, state| {
                state
                    .store
                    .files
                    .get(&id)
                    .map_or(0, |file| file.intact_version())
            })
            .await;

        let mut whole: Piece = self
            .ask_peer(
                from,
                Question::Fetch(Fetch {
                    id,
                    after,
                    received: 0,
                }),
            )
            .await?;
        let Some(name) = FileName::parse(&whole.name).filter(|name| name.id == id) else {
            return Ok(());
        };

        while !whole.is_last {
            let piece: Piece = self
                .ask_peer(
                    from,
                    Question::Fetch(Fetch {
                        id,
                        after,
                        received: whole.bytes.len() as u64,
                    }),
                )
                .await?;

            if piece.base != whole.base
                || piece.bytes.is_empty()
                || whole.bytes.len() > FILE_SIZE_MAX
            {
                return Ok(());
            }

            whole.bytes.extend_from_slice(&piece.bytes);
            whole.is_last = piece.is_last;
        }

        self.with_state(move |_, state| {
            if state.store.files.get(&id).is_none_or(|file| !file.is_open) {
                state.store.add(&name, whole.bytes);
            }
        })
        .await;

        Ok(())
    }
}
