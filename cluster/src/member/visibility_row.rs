//! One member's row of the visibility matrix, in a compact form.
//!
//! Each member publishes one row by gossip: the number of members that it sees alive, the XOR of
//! their name hashes, and the members that it cannot see. A receiving node reconstructs the cells
//! from the row and from the member names that it knows, and verifies them against the number and
//! the hash. If the receiver knows one or two more members than the publisher, it can tell which
//! they are. Otherwise it marks the cells as unsure. A row is published only when it changes, and
//! stays below 2 KB whatever the size of the region.

use super::{ClusterView, MemberLiveness};
use crate::stable_hash::stable_hash;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The maximum number of member name hashes in one list of a `VisibilityRow`. If a list is
/// truncated, readers cannot tell for every member whether it is seen.
const LISTED_MAX: usize = 160;

/// The maximum length in bytes of an encoded `VisibilityRow`, a member's report of which members it
/// sees.
pub const ROW_MAX: usize = 2_000;

/// One member's compact report of which members of its region it sees: a row of the region's
/// visibility matrix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VisibilityRow {
    /// The number of members that the reporting member sees alive, itself included.
    alive: u32,
    /// The XOR of the name hashes of all members that the reporting member sees alive.
    digest: u64,
    listed: ListedHashes,
    /// The name hashes of the members that gossip shows as alive, but to which the reporting member
    /// has no peer link.
    unlinked: Vec<u32>,
    /// Whether a list of member name hashes was too long and has been truncated.
    cut: bool,
}

/// The members that a visibility report lists, by the hashes of their names: either those that the
/// reporting member sees as gone or those that it sees alive, whichever list is shorter.
#[derive(Clone, PartialEq, Eq, Debug)]
enum ListedHashes {
    Gone(Vec<u32>),
    Alive(Vec<u32>),
}

/// How one member sees another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Visibility {
    /// The other member is alive, and there is a direct link to it.
    Linked,
    /// Gossip shows the other member as alive, but the observing member has no direct peer link to
    /// it.
    AliveWithoutLink,
    /// The observing member knew the other member, but no longer receives its heartbeats.
    Gone,
    /// The observing member has never heard of the other member, or has removed it from its member
    /// list.
    Unknown,
    /// It is unknown whether the observing member sees the other member: its compact gossiped
    /// report does not tell.
    Unsure,
}

impl VisibilityRow {
    /// Builds a node's report of which members it sees, from its view of the cluster. `linked` are
    /// the peers to which it has links, or `None` if that is unknown.
    pub fn new(view: &ClusterView, linked: Option<&BTreeSet<Arc<str>>>) -> Self {
        let (mut alive, mut gone, mut unlinked) = (Vec::new(), Vec::new(), Vec::new());
        let mut digest = 0;
        for member in view.for_region(&view.region) {
            let hash = hash(&member.name);
            match member.liveness {
                MemberLiveness::Alive => {
                    digest ^= hash;
                    alive.push(short(hash));
                    if member.name != view.me
                        && linked.is_some_and(|linked| !linked.contains(&member.name))
                    {
                        unlinked.push(short(hash));
                    }
                }
                MemberLiveness::Gone { .. } => gone.push(short(hash)),
                MemberLiveness::Left => {}
            }
        }

        let count = u32::try_from(alive.len()).unwrap_or(u32::MAX);
        let mut cut = truncate(&mut unlinked);
        let listed = if gone.len() <= alive.len() {
            cut |= truncate(&mut gone);
            ListedHashes::Gone(gone)
        } else {
            cut |= truncate(&mut alive);
            ListedHashes::Alive(alive)
        };

        Self {
            alive: count,
            digest,
            listed,
            unlinked,
            cut,
        }
    }

    /// Decodes how the member `whose`, which published this visibility report, sees each of
    /// `names`, the members that this node knows.
    pub fn cells(&self, whose: &str, names: &[Arc<str>]) -> Vec<Visibility> {
        let hashes: Vec<u64> = names.iter().map(|name| hash(name)).collect();
        let mut cells: Vec<Visibility> = hashes
            .iter()
            .zip(names)
            .map(|(hash, name)| self.cell(short(*hash), &**name == whose))
            .collect();

        let presumed =
            |cell: &Visibility| matches!(cell, Visibility::Linked | Visibility::AliveWithoutLink);
        let published = || (0..names.len()).filter(|at| presumed(&cells[*at]));
        let difference = published().fold(self.digest, |digest, at| digest ^ hashes[at]);
        let too_many =
            i64::try_from(published().count()).unwrap_or(i64::MAX) - i64::from(self.alive);

        // The names that the reader knows but the row does not count, if they are one or two.
        let unknown: Option<Vec<usize>> = match (too_many, difference) {
            (0, 0) => Some(Vec::new()),
            (1, _) => published()
                .find(|at| hashes[*at] == difference)
                .map(|at| vec![at]),
            (2, _) => {
                let places: BTreeMap<u64, usize> = published().map(|at| (hashes[at], at)).collect();
                published().find_map(|at| {
                    places
                        .get(&(difference ^ hashes[at]))
                        .filter(|other| **other != at)
                        .map(|other| vec![at, *other])
                })
            }
            _ => None,
        };

        match unknown {
            Some(unknown) if !self.cut => {
                for at in unknown {
                    cells[at] = Visibility::Unknown;
                }
            }
            _ => {
                for cell in cells.iter_mut().filter(|cell| presumed(cell)) {
                    *cell = Visibility::Unsure;
                }
            }
        }

        cells
    }

    /// Whether the reporting member lists this one as gone, or as alive without a link.
    pub fn lacks_link_to(&self, name: &str) -> bool {
        self.cell(short(hash(name)), false) != Visibility::Linked
    }

    fn cell(&self, name: u32, itself: bool) -> Visibility {
        let gone = match &self.listed {
            ListedHashes::Gone(gone) => gone.contains(&name),
            ListedHashes::Alive(alive) => !alive.contains(&name),
        };

        match (gone, self.unlinked.contains(&name)) {
            (true, _) => Visibility::Gone,
            (false, true) if !itself => Visibility::AliveWithoutLink,
            (false, _) => Visibility::Linked,
        }
    }

    /// Encodes this report of which members a node sees, as it is gossiped: five words separated by
    /// spaces.
    pub fn text(&self) -> String {
        let (kind, listed) = match &self.listed {
            ListedHashes::Gone(gone) => ('g', gone),
            ListedHashes::Alive(alive) => ('a', alive),
        };

        let cut = if self.cut { "+" } else { "" };
        format!(
            "{} {:x} {kind}{cut} {} {}",
            self.alive,
            self.digest,
            list(listed),
            list(&self.unlinked)
        )
    }

    /// Parses a member's gossiped report of which members it sees. Returns `None` if the string is
    /// not valid.
    pub fn read(text: &str) -> Option<Self> {
        if text.len() > ROW_MAX {
            return None;
        }

        let mut words = text.split(' ');
        let (alive, digest) = (
            words.next()?.parse().ok()?,
            u64::from_str_radix(words.next()?, 16).ok()?,
        );

        let kind = words.next()?;
        let (listed, unlinked) = (parse_list(words.next()?)?, parse_list(words.next()?)?);
        let listed = match kind.trim_end_matches('+') {
            "g" => ListedHashes::Gone(listed),
            "a" => ListedHashes::Alive(listed),
            _ => return None,
        };

        words.next().is_none().then_some(Self {
            alive,
            digest,
            listed,
            unlinked,
            cut: kind.ends_with('+'),
        })
    }
}

/// Truncates a list of hashes to `LISTED_MAX`, and returns whether it was too long.
fn truncate(list: &mut Vec<u32>) -> bool {
    let long = list.len() > LISTED_MAX;
    list.truncate(LISTED_MAX);
    long
}

/// Encodes a list of hashes as one word in base64. The colon in front keeps the word of an empty
/// list from being empty.
fn list(hashes: &[u32]) -> String {
    let bytes: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect();
    format!(":{}", URL_SAFE_NO_PAD.encode(bytes))
}

fn parse_list(word: &str) -> Option<Vec<u32>> {
    let bytes = URL_SAFE_NO_PAD.decode(word.strip_prefix(':')?).ok()?;
    let (hashes, rest) = bytes.as_chunks::<4>();
    (rest.is_empty() && hashes.len() <= LISTED_MAX).then(|| {
        hashes
            .iter()
            .map(|hash| u32::from_le_bytes(*hash))
            .collect()
    })
}

fn hash(name: &str) -> u64 {
    stable_hash(&[name.as_bytes()])
}

fn short(hash: u64) -> u32 {
    (hash >> 32) as u32
}
