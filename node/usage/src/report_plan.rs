//! Decides from the members' lists of usage files which member reads which file for a usage report,
//! and what the report lacks.

use crate::{
    catalog::{CLOCK_SKEW_MAX, KnownFile},
    history::{Doubt, DoubtCause},
    messages::{List, ListReply, ListedFile},
};
use std::{collections::BTreeMap, sync::Arc};

/// A reason why a usage report may lack counts. Times are in seconds since 1970.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MissingUsage {
    /// Usage before the time `before` is missing, because it is older than the retention period.
    Expired {
        before: u64,
    },
    /// The usage report covers more time than was asked for, from `since` on, because finer counts
    /// are not kept.
    Widened {
        since: u64,
    },
    /// The node has removed its usage files from before the time `before`, for lack of room or
    /// because they had expired by its clock.
    Dropped {
        node: Arc<str>,
        before: u64,
    },
    /// The node was killed, or cannot be reached, and no member has its usage counts from after the
    /// time `after`.
    Unfinished {
        node: Arc<str>,
        after: u64,
    },
    /// A usage file of `node`, for the day or hour that starts at `begins`, is damaged or could not
    /// be read.
    Unreadable {
        node: Arc<str>,
        begins: u64,
    },
    /// The node cannot read its usage directory.
    Unopened {
        node: Arc<str>,
        why: String,
    },
    /// Usage counts are lost: no member that answers has a certain known usage file, or its latest
    /// versions. The file is for the day or hour that starts at `begins`.
    Lost {
        begins: u64,
    },
    /// A usage file has the start time `begins`, which is still in the future.
    Early {
        begins: u64,
    },
    Doubted(Doubt),
}

#[derive(Debug, Default)]
pub(super) struct ReportPlan {
    /// The usage files that the report needs, by the member that reads them.
    pub(super) files: BTreeMap<Arc<str>, Vec<ListedFile>>,
    pub(super) missing: Vec<MissingUsage>,
}

/// Returns the reasons why a usage report may lack counts: known usage files that no member lists,
/// the gaps and unreadable directories that members report, and clocks that are far apart.
pub(super) fn doubts(
    asked: &List,
    lists: &[(Arc<str>, ListReply)],
    known: &[KnownFile],
    now: u64,
) -> Vec<MissingUsage> {
    let mut missing = Vec::new();
    let mut held = BTreeMap::<u64, u64>::new();
    for (node, list) in lists {
        for file in list.files.iter() {
            held.insert(
                file.id,
                file.version
                    .number
                    .max(held.get(&file.id).copied().unwrap_or_default()),
            );
        }

        missing.extend(list.unopened.clone().map(|why| MissingUsage::Unopened {
            node: node.clone(),
            why,
        }));
        missing.extend(
            list.doubts
                .iter()
                .filter_map(|doubt| serde_json::from_str(doubt).ok())
                .map(MissingUsage::Doubted),
        );

        if list.now.abs_diff(now) > CLOCK_SKEW_MAX {
            let days = [list.now, now]
                .into_iter()
                .map(|time| Doubt::for_day(node, DoubtCause::Clock, time))
                .filter(|day| day.overlaps(asked.from, asked.until));
            missing.extend(days.map(MissingUsage::Doubted));
        }
    }

    let dropped_before = lists
        .iter()
        .map(|(_, list)| list.dropped_before)
        .max()
        .unwrap_or_default();

    // The copies of a killed node's file may lack its last version.
    let is_lost = |file: &&KnownFile| {
        held.get(&file.id)
            .is_none_or(|version| version + 1 < file.version)
    };

    let of_report = known
        .iter()
        .filter(|file| (dropped_before..asked.until).contains(&file.begins));
    missing.extend(of_report.filter(is_lost).map(|file| MissingUsage::Lost {
        begins: file.begins,
    }));

    if let Some(early) = known.iter().find(|file| file.begins > now + CLOCK_SKEW_MAX)
        && asked.until + asked.resolution().span() > now
    {
        missing.push(MissingUsage::Early {
            begins: early.begins,
        });
    }

    missing
}

/// Decides which member reads each file of a usage report: one with the newest intact copy, and
/// among those the one with the fewest to read.
pub(super) fn plan(asked: &List, lists: Vec<(Arc<str>, ListReply)>) -> ReportPlan {
    let mut plan = ReportPlan::default();
    let mut copies = BTreeMap::<u64, Vec<(Arc<str>, ListedFile)>>::new();
    for (member, list) in lists {
        if list.dropped_before > asked.from {
            plan.missing.push(MissingUsage::Dropped {
                node: member.clone(),
                before: list.dropped_before,
            });
        }

        for file in list.files {
            copies
                .entry(file.id)
                .or_default()
                .push((member.clone(), file));
        }
    }

    for copies in copies.into_values() {
        let is_open = copies.iter().any(|(_, file)| file.is_open);
        let load =
            |member: &Arc<str>| std::cmp::Reverse(plan.files.get(member).map_or(0, Vec::len));
        let newest = copies.iter().map(|(_, file)| file.version.number).max();
        let best = copies
            .into_iter()
            .max_by_key(|(member, file)| (!file.is_damaged, file.version.number, load(member)));
        let Some((member, file)) = best else { continue };
        let node = || Arc::from(&*file.node);

        if Some(file.version.number) < newest {
            plan.missing.push(MissingUsage::Unreadable {
                node: node(),
                begins: file.begins,
            });
        } else if !is_open
            && !file.is_damaged
            && !file.version.is_final
            && file.version.counted_until < asked.until
        {
            plan.missing.push(MissingUsage::Unfinished {
                node: node(),
                after: file.version.counted_until,
            });
        }

        plan.files.entry(member).or_default().push(file);
    }

    plan
}
