//! Tests of storing and merging configuration documents. Each test node is a `Library`, and each
//! document is a line of words in which `+a` defines the name `a`, and `a` refers to it.

use super::*;
use crate::{
    inputs::input_size,
    store::{DocumentStore, KeyValueStore, StoreError, StoredRecords},
};
use config::DocumentContent;
use proptest::prelude::*;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant, UNIX_EPOCH},
};

#[derive(Clone, Default)]
struct MemoryStore(Arc<Mutex<StoredRecords>>);

impl KeyValueStore for MemoryStore {
    fn read(&self) -> Result<StoredRecords, StoreError> {
        Ok(self.0.lock().expect("no test panics with the lock").clone())
    }

    fn write(&self, changes: &[(&str, Option<&[u8]>)]) -> Result<(), StoreError> {
        let mut stored = self.0.lock().expect("no test panics with the lock");
        for (name, content) in changes {
            match content {
                Some(content) => stored.insert((*name).into(), content.to_vec()),
                None => stored.remove(*name),
            };
        }

        Ok(())
    }
}

struct TestNode {
    name: Arc<str>,
    disk: MemoryStore,
    library: Library,
    now: Instant,
}

impl TestNode {
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn new(name: &str, disk: MemoryStore) -> Self {
        let now = Instant::now();
        Self {
            name: name.into(),
            library: Library::open(DocumentStore::from_store(Box::new(disk.clone())), now),
            disk,
            now,
        }
    }

    fn texts(&self, contents: &Contents) -> BTreeMap<String, String> {
        let text = |name: &str| {
            self.library
                .content(*contents.get(name)?)
                .map(|it| String::from_utf8_lossy(&it.files["a.toml"]).into_owned())
        };

        contents
            .names()
            .into_iter()
            .map(|name| (name.to_string(), text(name).expect("all contents are here")))
            .collect()
    }

    fn check(&self, contents: &Contents) -> Result<(), String> {
        let texts = self.texts(contents);
        let words = || texts.values().flat_map(|text| text.split(' '));
        let mut defined = BTreeSet::new();
        if let Some(twice) = words()
            .filter_map(|word| word.strip_prefix('+'))
            .find(|name| !defined.insert(*name))
        {
            return Err(format!("{twice} is defined twice"));
        }

        words()
            .find(|word| word.len() == 1 && !defined.contains(word))
            .map_or(Ok(()), |word| Err(format!("there is no {word}")))
    }

    fn merged(&self) -> Merged {
        let heads = self.library.with_heads(Clone::clone);
        let list = heads
            .latest()
            .map(|latest| {
                self.library
                    .list(latest.revision.list)
                    .expect("its list is here")
            })
            .unwrap_or_default();

        heads.merge(
            list,
            None,
            |set| self.library.set(set),
            |_, contents, _| self.check(contents),
        )
    }

    fn served(&self) -> String {
        self.texts(&self.merged().list.contents())
            .iter()
            .map(|(name, text)| format!("{name}={text}"))
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Changes the content of one document to `text`. An empty string removes the document.
    fn apply(&self, document: &str, text: &str, clock: u64) -> Option<BlobId> {
        self.apply_all(&[(document, text)], clock)
            .map(|change| change.lead().id)
    }

    /// Changes several documents atomically. `texts` has their names and contents, sorted by name.
    fn apply_all(&self, texts: &[(&str, &str)], clock: u64) -> Option<Change> {
        let merged = self.merged();
        let list = self
            .library
            .add_list(&merged.list, self.now)
            .expect("there is room");
        let revision = |(document, text): &(&str, &str)| {
            let content = DocumentContent {
                main: "a.toml".into(),
                files: [("a.toml".into(), text.as_bytes().into())].into(),
            };
            let content = (!text.is_empty()).then(|| {
                self.library
                    .add(encode_content(&content), self.now)
                    .expect("there is room")
            });

            DocumentRevision {
                content,
                ..merged.next_revision(
                    document,
                    &self.name,
                    list,
                    UNIX_EPOCH + Duration::from_secs(clock),
                )
            }
        };

        let change = Change::new(
            texts.iter().map(revision).collect(),
            &merged,
            &self.library,
            self.now,
        )
        .expect("there is room");

        let mut next = merged.list;
        for head in change.heads().iter() {
            next.serve(head);
        }

        self.check(&next.contents()).ok()?;
        assert_eq!(
            self.library
                .admit(
                    &change
                        .heads()
                        .iter()
                        .map(|head| head.id)
                        .collect::<Vec<_>>()
                )
                .len(),
            texts.len()
        );

        Some(change)
    }

    /// Copies change records and their blobs from the node `other`. The bit mask `some` selects the
    /// records.
    fn hear(&self, other: &Self, some: u32) {
        let ids: Vec<BlobId> = other
            .library
            .with_heads(|heads| heads.iter().map(|head| head.id).collect());
        let ids: Vec<BlobId> = (0..)
            .zip(ids)
            .filter(|(at, _)| some >> (at % 32) & 1 == 1)
            .map(|(_, id)| id)
            .collect();

        for id in ids.iter().cycle().take(4 * ids.len()) {
            self.copy(other, self.library.missing(*id, true));
        }
        self.library.admit(&ids);
    }

    fn copy(&self, other: &Self, ids: Vec<BlobId>) {
        for blob in ids.into_iter().filter_map(|id| other.library.blob(id)) {
            let _ = self.library.add(blob, self.now);
        }
    }

    fn tidy_and_restart(&mut self) {
        self.library.tidy(self.now + Duration::from_secs(3_600));
        self.library.write().expect("there is room");
        *self = Self::new(&self.name, self.disk.clone());
    }
}

fn nodes<const N: usize>() -> [TestNode; N] {
    std::array::from_fn(|number| TestNode::new(&format!("n{number}"), MemoryStore::default()))
}

fn heal(nodes: &[TestNode]) {
    for _ in 0..2 {
        for node in nodes.iter() {
            for other in nodes.iter() {
                node.hear(other, u32::MAX);
            }
        }
    }
}

#[test]
fn a_change_that_does_not_fit_is_set_aside_and_never_revives_by_itself() {
    for (removed_at, added_at, served, aside) in [
        (20, 30, "routes=s, services=+s", "services"),
        (30, 20, "", "routes"),
    ] {
        let both = nodes::<2>();
        both[0].apply("services", "+s", 10);
        heal(&both);
        both[0]
            .apply("services", "", removed_at)
            .and(both[1].apply("routes", "s", added_at))
            .expect("each side can apply");
        heal(&both);
        assert_eq!([both[0].served(), both[1].served()], [served; 2]);

        both[0].apply(
            if aside == "routes" {
                "services"
            } else {
                "routes"
            },
            if aside == "routes" { "+s" } else { "" },
            40,
        );

        heal(&both);
        let conflicts = both[1].merged().conflicts();
        let [
            Conflict {
                change,
                reason: ConflictReason::SetAside(why),
            },
        ] = &conflicts[..]
        else {
            panic!("{conflicts:?}")
        };

        assert_eq!(
            (&*change.revision.document, &**why, &*both[1].served()),
            (aside, "there is no s", "services=+s")
        );
    }
}

#[test]
fn a_change_that_was_set_aside_stays_listed_when_an_older_change_of_its_document_arrives() {
    // The older change is served in the first case, and set aside too in the second.
    for (older, served) in [
        ("older", "other=last, routes=older"),
        ("older s", "other=last"),
    ] {
        let all = nodes::<3>();
        all[0].apply("services", "+s", 10);
        heal(&all);
        all[2]
            .apply("routes", older, 20)
            .expect("the service exists there");

        let aside = all[1]
            .apply("routes", "s", 30)
            .expect("the service exists there");
        all[0].apply("services", "", 40);
        heal(&all[..2]);
        all[0].apply("other", "last", 50);
        heal(&all);

        for node in &all {
            assert_eq!(node.served(), served);
            assert!(
                node.merged()
                    .conflicts()
                    .iter()
                    .any(|conflict| conflict.change.id == aside),
                "{older}"
            );
        }

        all[0].apply("routes", "settled", 60);
        assert_eq!(all[0].merged().conflicts().len(), 0);
    }
}

#[test]
fn the_loser_of_two_changes_of_a_document_is_listed_everywhere_until_the_document_changes() {
    let all = nodes::<3>();
    let lost = all[0].apply("a", "+x", 10);
    let won = all[1].apply("a", "+y", 20);
    heal(&all);

    let conflicts = all[2].merged().conflicts();
    assert!(matches!(
        &conflicts[..],
        [Conflict { change, reason: ConflictReason::Lost(by) }]
            if (Some(change.id), Some(by.id)) == (lost, won)
    ));

    let next = all[2].apply("a", "+z", 1);
    assert_eq!(
        (all[2].served(), all[2].merged().conflicts().len()),
        ("a=+z".into(), 0),
        "a clock that is behind does no harm"
    );
    assert_eq!(
        all[2]
            .library
            .history("a")
            .iter()
            .map(|head| Some(head.id))
            .collect::<Vec<_>>(),
        [next, won, lost]
    );
}

#[test]
fn a_record_before_its_blobs_changes_nothing() {
    let [author, node] = nodes();
    author.apply("a", "+x", 1);
    let id = author.apply("b", "x", 2).expect("it fits");
    while !node.library.missing(id, true).is_empty() {
        assert!(node.library.admit(&[id]).is_empty());
        node.copy(&author, node.library.missing(id, true));
    }

    node.library.admit(&[id]);
    assert_eq!(
        node.served(),
        "a=+x, b=x",
        "the list brings the document whose record is missing"
    );
}

#[test]
fn the_history_and_the_disk_are_bounded_and_a_new_node_gets_the_history() {
    let [mut author, new] = nodes();
    for number in 0..100 {
        author.apply("a", &format!("+x{number}"), number);
    }

    author.tidy_and_restart();
    assert_eq!(
        (
            author.library.history("a").len(),
            author.disk.read().map(|stored| stored.len())
        ),
        (HISTORY_KEPT, Ok(2 * HISTORY_KEPT + 3))
    );

    new.hear(&author, u32::MAX);
    for _ in 0..=HISTORY_KEPT {
        new.copy(&author, new.library.tidy(new.now));
    }

    assert_eq!(
        (new.library.history("a"), new.library.tidy(new.now)),
        (author.library.history("a"), Vec::new())
    );
}

#[test]
fn only_documents_in_use_stay_decoded() {
    let [node] = nodes();
    let [earlier, served] = [("+x", 1), ("+y", 2)].map(|(text, clock)| {
        node.apply("a", text, clock);
        *node
            .merged()
            .list
            .contents()
            .get("a")
            .expect("it is served")
    });

    let content = |id| node.library.content(id).expect("it is kept");
    let unused = Arc::downgrade(&content(earlier));
    let in_use = content(served);
    node.library.tidy(node.now);
    assert_eq!(unused.strong_count(), 0);
    assert!(Arc::ptr_eq(&in_use, &content(served)));
    assert_eq!(&*content(earlier).files["a.toml"], b"+x");
}

#[test]
fn a_set_is_served_whole_or_not_at_all_whichever_of_its_records_have_come() {
    for some in 0..8 {
        let [author, node] = nodes();
        author
            .apply_all(&[("a", "+x y"), ("b", "+y x"), ("c", "x")], 10)
            .expect("its documents need each other");
        node.hear(&author, some);
        assert!(
            ["", "a=+x y, b=+y x, c=x"].contains(&&*node.served()),
            "{some}: {}",
            node.served()
        );

        // Beside a later change, the list of the lead does not count.
        let [_, other] = nodes();
        other.apply("d", "+z", 20);
        other.hear(&author, some);
        assert_eq!(
            other.served(),
            if some == 7 {
                "a=+x y, b=+y x, c=x, d=+z"
            } else {
                "d=+z"
            }
        );
    }
}

#[test]
fn a_set_wins_or_loses_as_a_whole_against_the_other_side_of_a_cut() {
    // When the other side changes `a`, whether this side makes a further change afterwards, and
    // what is served then.
    for (clock, goes_on, served, conflicts) in [
        (5, false, "a=set, b=set", 1),
        (20, false, "a=other", 2),
        (20, true, "a=set, b=set, c=last", 1),
    ] {
        let both = nodes::<2>();
        both[0].apply_all(&[("a", "set"), ("b", "set")], 10);
        both[1].apply("a", "other", clock);
        if goes_on {
            both[0].apply("c", "last", 30);
        }

        heal(&both);
        assert!(
            both.iter()
                .all(|node| (&*node.served(), node.merged().conflicts().len())
                    == (served, conflicts)),
            "{}",
            both[0].served()
        );
    }
}

#[test]
fn the_same_set_from_two_nodes_is_no_conflict() {
    let both = nodes::<2>();
    for node in both.iter() {
        drop(node.apply_all(&[("a", "same"), ("b", "same")], 10));
    }

    heal(&both);
    assert_eq!(
        (&*both[0].served(), both[0].merged().conflicts().len()),
        ("a=same, b=same", 0)
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(input_size(16, 256)))]

    /// Each change set in this test gives documents `a` and `b` the same content. All other changes
    /// are to document `c`.
    #[test]
    fn no_node_ever_serves_a_part_of_a_set(
        steps in prop::collection::vec(
            (0..10, 0..3_usize, 0..3_usize, 0..100_u64, any::<u32>()),
            0..30,
        ),
    ) {
        let mut all = nodes::<3>();
        for (step, (kind, node, other, clock, some)) in steps.into_iter().enumerate() {
            let text = format!("v{step}");
            match kind {
                0..3 => drop(all[node].apply_all(&[("a", &text), ("b", &text)], clock)),
                3..5 => drop(all[node].apply("c", &text, clock)),
                5..9 => all[node].hear(&all[other], some),
                _ => all[node].tidy_and_restart(),
            }

            let texts = all[node].texts(&all[node].merged().list.contents());
            prop_assert_eq!(texts.get("a"), texts.get("b"));
        }

        heal(&all);
        prop_assert!(
            all.iter()
                .all(|node| node.merged().list == all[0].merged().list)
        );
    }

    #[test]
    fn nodes_with_the_same_records_serve_the_same_whole_configuration_and_no_change_vanishes(
        steps in prop::collection::vec(
            (
                0..10,
                0..3_usize,
                0..3_usize,
                0..7_usize,
                0..100_u64,
                any::<u32>(),
            ),
            0..30,
        ),
    ) {
        let mut all = nodes::<4>();
        let mut acknowledged = Vec::new();
        for (kind, node, other, text, clock, some) in steps {
            let document = ["a", "b", "c"][other];
            let text = ["", "+x", "+y", "x", "y", "+x y", "x y"][text];
            let before = all[node].merged().list;

            match kind {
                0..6 => acknowledged.extend(
                    all[node]
                        .apply(document, text, clock)
                        .and_then(|id| all[node].library.head(id)),
                ),
                6..9 => all[node].hear(&all[other], some),
                _ => all[node].tidy_and_restart(),
            }

            let list = all[node].merged().list;
            prop_assert_eq!(all[node].check(&list.contents()), Ok(()));
            prop_assert_eq!(
                list.contents_after(&before, &before.contents()),
                list.contents()
            );
        }

        heal(&all);
        let merged = all[3].merged();
        prop_assert!(all.iter().all(|node| node.merged().list == merged.list));

        for change in acknowledged {
            let document = &change.revision.document;
            let is_served = merged
                .list
                .version(document)
                .is_some_and(|version| version.content == change.revision.content);

            let is_replaced = merged.heads.get(document).any(|later| later.knew(&change));
            let is_listed = merged
                .conflicts()
                .iter()
                .any(|conflict| conflict.change.id == change.id);
            prop_assert!(
                is_served || is_replaced || is_listed,
                "{change:?} in {merged:?}"
            );
        }
    }
}
