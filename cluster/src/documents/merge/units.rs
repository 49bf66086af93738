//! Groups the revisions of configuration documents that are not merged yet into units, each of
//! which is served whole or not at all.

use super::super::{BlobId, ChangeSet, DocumentList, Head};
use std::{collections::BTreeMap, sync::Arc};

/// Document revisions that are served together or not at all: those of a change set, with the later
/// ones that have replaced some of them; or a single revision.
pub(super) type Unit = Vec<Arc<Head>>;

/// Groups document revisions into units that are served whole. Returns the units that may be
/// served, the earliest first, and those that would leave a change set served in part, each with
/// the reason. `heads` has at most one change for each document, and `sets` has all sets that these
/// name.
pub(super) fn group(
    heads: Vec<Arc<Head>>,
    sets: &BTreeMap<BlobId, ChangeSet>,
    list: &DocumentList,
) -> (Vec<Unit>, Vec<(Unit, String)>) {
    let positions: BTreeMap<&str, usize> = heads
        .iter()
        .enumerate()
        .map(|(at, head)| (&*head.revision.document, at))
        .collect();

    // For each head, the number of its unit.
    let mut numbers: Vec<usize> = (0..heads.len()).collect();
    let mut reasons: Vec<Option<String>> = heads
        .iter()
        .map(|head| breaks_served_set(head, list))
        .collect();

    for (id, set) in sets {
        let Some(first) = heads.iter().position(|head| head.revision.set == Some(*id)) else {
            continue;
        };

        let mut joined = vec![false; heads.len()];
        for (document, content) in &set.documents {
            let is_served = list
                .version(document)
                .is_some_and(|it| it.set == Some(*id) || it.content == *content);
            match positions.get(&**document) {
                Some(at)
                    if set.is_followed_by(&heads[*at])
                        || heads[*at].revision.content == *content =>
                {
                    joined[numbers[*at]] = true
                }
                None if is_served => {}
                _ => {
                    reasons[first] = Some(format!(
                        "both modify document `{document}`, and a change to several documents \
                         cannot be applied in part"
                    ))
                }
            }
        }

        let number = numbers[first];
        for other in numbers.iter_mut().filter(|other| joined[**other]) {
            *other = number;
        }
    }

    let mut units: BTreeMap<usize, (Unit, Option<String>)> = BTreeMap::new();
    for ((head, number), reason) in heads.into_iter().zip(numbers).zip(reasons) {
        let (unit, why) = units.entry(number).or_default();
        unit.push(head);
        *why = why.take().or(reason);
    }

    let mut waiting = Vec::new();
    let mut refused = Vec::new();
    for (mut unit, why) in units.into_values() {
        unit.sort_by(|a, b| a.order().cmp(&b.order()));
        match why {
            Some(why) => refused.push((unit, why)),
            None => waiting.push(unit),
        }
    }

    waiting.sort_by(|a, b| {
        a.last()
            .map(|head| head.order())
            .cmp(&b.last().map(|head| head.order()))
    });

    (waiting, refused)
}

/// Returns the reason to refuse the document revision `head`, if it would undo part of an atomic
/// change of several documents: it replaces a served revision of such a change, and its author did
/// not know that revision.
fn breaks_served_set(head: &Head, list: &DocumentList) -> Option<String> {
    let revision = &head.revision;
    let served = list
        .version(&revision.document)
        .filter(|served| served.set.is_some() && served.content != revision.content)?;
    let knew = revision.node == served.node
        || revision
            .knew
            .get(&served.node)
            .is_some_and(|known| *known >= served.stamp);

    (!knew).then(|| {
        format!(
            "document `{}` is at revision {}, and replacing it would undo part of an atomic change \
             to several documents",
            revision.document,
            served.revision.short()
        )
    })
}
