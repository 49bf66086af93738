//! Decides from the members' lists which member reads which file for a report, and what the report lacks.

use super::messages::{List, ListReply, ListedFile};
use std::{collections::BTreeMap, sync::Arc};

/// Counts that a report may lack. Times are in seconds since 1970.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum MissingUsage {
    /// The time before this is older than what is kept.
    Expired { before: u64 },
    /// The report has more than was asked for, from this time on, because finer counts are not kept.
    Widened { since: u64 },
    /// The node has removed older files, for lack of room or by its clock.
    Dropped { node: Arc<str>, before: u64 },
    /// The node was killed, or cannot be reached, and no member has what it has counted after this.
    Unfinished { node: Arc<str>, after: u64 },
    /// A file of this node, for the day or hour that begins then, is damaged or could not be read.
    Unreadable { node: Arc<str>, begins: u64 },
}

#[derive(Debug, Default)]
pub(super) struct ReportPlan {
    /// By the member that reads them.
    pub(super) files: BTreeMap<Arc<str>, Vec<ListedFile>>,
    pub(super) missing: Vec<MissingUsage>,
}

/// Each file is read once: where its newest intact copy is, and among such members by the one with the fewest to read.
pub(super) fn plan(asked: &List, lists: Vec<(Arc<str>, ListReply)>) -> ReportPlan {
    let (mut plan, mut copies) = (ReportPlan::default(), BTreeMap::<u64, Vec<(Arc<str>, ListedFile)>>::new());
    for (member, list) in lists {
        if list.dropped_before > asked.from {
            plan.missing.push(MissingUsage::Dropped { node: member.clone(), before: list.dropped_before });
        }
        list.files.into_iter().for_each(|file| copies.entry(file.id).or_default().push((member.clone(), file)));
    }
    for copies in copies.into_values() {
        let is_open = copies.iter().any(|(_, file)| file.is_open);
        let load = |member: &Arc<str>| std::cmp::Reverse(plan.files.get(member).map_or(0, Vec::len));
        let newest = copies.iter().map(|(_, file)| file.version.number).max();
        let best = copies.into_iter().max_by_key(|(member, file)| (!file.is_damaged, file.version.number, load(member)));
        let Some((member, file)) = best else { continue };
        let node = || Arc::from(&*file.node);
        if Some(file.version.number) < newest {
            plan.missing.push(MissingUsage::Unreadable { node: node(), begins: file.begins });
        } else if !is_open && !file.is_damaged && !file.version.is_final && file.version.counted_until < asked.until {
            plan.missing.push(MissingUsage::Unfinished { node: node(), after: file.version.counted_until });
        }
        plan.files.entry(member).or_default().push(file);
    }
    plan
}
