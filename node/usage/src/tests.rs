use super::{
    blocks::FileVersion,
    copy_plan::{CopyPlan, UsageMember, keepers},
    file_name::{DAY, FileName, HOUR, Resolution},
    messages::{Fetch, List, ListReply, ListedFile, OfferReply},
    query::{QueryParameters, UsageQuery},
    recorder::{Counted, Recorder},
    report_plan::{self, MissingUsage},
    rows, scan,
    store::{EXPIRY_ROUNDS, UsageStore},
};
use cluster::World as _;
use proptest::prelude::*;
use real_world::RealWorld;
use std::{
    cell::Cell,
    collections::BTreeMap,
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};
use telemetry::usage_counts::{CountedClient, PairCounts};

/// 2026-11-24, 00:00.
const TODAY: u64 = 1_795_478_400;

const ROOMY: u64 = 1 << 30;

struct CountingNode {
    store: UsageStore,
    recorder: Recorder,
    last_id: Cell<u64>,
}

impl CountingNode {
    fn new(directory: Option<&Path>) -> Self {
        let mut store = UsageStore::new(
            RealWorld::new().disk(),
            directory.map(|directory| directory.join("usage")),
        );
        store.open();

        let last_id = Cell::new(store.files.keys().max().copied().unwrap_or_default());
        Self {
            store,
            recorder: Recorder::new(&"a".into()),
            last_id,
        }
    }

    /// Counts one request for each pair of client and route. Clients that begin with `key` have API
    /// keys.
    fn count(
        &mut self,
        now: u64,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, &'static str)>,
    ) {
        let pairs = pairs.into_iter().map(|(client, route)| PairCounts {
            client: CountedClient::Named {
                name: client.as_ref().into(),
                has_record: client.as_ref().starts_with("key"),
            },
            route: Some(route.into()),
            outcomes: [1, 0, 0],
            bytes_in: 0,
            bytes_out: 7,
            cost: 1,
            latency_nanos: 0,
            latencies: Default::default(),
        });

        let next_id = || self.last_id.replace(self.last_id.get() + 1) + 1;
        self.recorder.record(
            Counted {
                pairs,
                calls: Vec::new(),
                now,
                is_last: false,
            },
            &mut self.store,
            next_id,
        );
    }

    fn file(&self, resolution: Resolution) -> FileName {
        self.store
            .files
            .values()
            .rfind(|file| file.name.resolution == resolution)
            .expect("a file")
            .name
            .clone()
    }

    /// Runs a usage query page by page, and returns each group's key with its number of requests.
    fn report(&mut self, written: &str, now: u64) -> Vec<(String, u64)> {
        let query = query(written, now).expect("a query");
        let is_meant = |name: &FileName| {
            name.resolution == query.resolution
                && name.ends() > query.time.start
                && name.begins < query.time.end
        };

        let mut asked = query.scan();
        let mut found = Vec::new();
        asked.files = self
            .store
            .files
            .values()
            .filter(|file| is_meant(&file.name))
            .map(|file| file.name.id)
            .collect();

        loop {
            let reply = scan::scan(&mut self.store, &asked);
            for (key, numbers) in
                rows::each(&zstd::bulk::decompress(&reply.rows, 4 << 20).expect("rows"))
            {
                let mut requests = [0];
                let parts = key.splitn(4, |byte| *byte == 0).collect::<Vec<_>>();
                rows::add(rows::CLIENTS, &mut requests, numbers);
                let time = parts[3]
                    .try_into()
                    .ok()
                    .map(|time| (u64::from_be_bytes(time) as i64 - TODAY as i64).to_string());

                let texts = parts[..3]
                    .iter()
                    .filter(|text| !text.is_empty())
                    .map(|text| String::from_utf8_lossy(text).into_owned());
                found.push((texts.chain(time).collect::<Vec<_>>().join(" "), requests[0]));
            }

            let Some(key) = reply.ends_at else {
                return found;
            };
            asked.after = key;
        }
    }

    #[track_caller]
    fn check(&mut self, written: &str, now: u64, expected: &[(&str, u64)]) {
        let found = self.report(written, now);
        assert_eq!(
            found
                .iter()
                .map(|(group, requests)| (&**group, *requests))
                .collect::<Vec<_>>(),
            expected,
            "{written}"
        );
    }

    fn fetch_from(&mut self, other: &Self, name: &FileName) -> bool {
        let after = self
            .store
            .files
            .get(&name.id)
            .map_or(0, |file| file.intact_version());

        self.store.add(
            name,
            other
                .store
                .piece(&Fetch {
                    id: name.id,
                    after,
                    received: 0,
                })
                .bytes,
        )
    }
}

fn query(written: &str, now: u64) -> Result<UsageQuery, String> {
    let given: BTreeMap<_, _> = written
        .split(' ')
        .filter_map(|pair| pair.split_once('='))
        .collect();
    let [client, route, by, since, until, month, top, order, limit] = [
        "client", "route", "by", "since", "until", "month", "top", "order", "limit",
    ]
    .map(|name| given.get(name).map(|it| it.to_string()));

    UsageQuery::new(
        &QueryParameters {
            client,
            route,
            by,
            since,
            until,
            month,
            top,
            order,
            limit,
        },
        now,
    )
}

#[test]
fn counts_belong_to_the_minute_hour_day_and_month_in_which_they_were_made() {
    let mut node = CountingNode::new(None);
    node.count(TODAY - 5, [("acme", "orders@v1")]);
    node.count(TODAY, [("acme", "orders@v2"), ("globex", "stock")]);
    node.count(TODAY + 60, [("acme", "stock")]);
    node.count(TODAY + 65, [("acme", "stock"), ("acme", "stock")]);

    let now = TODAY + 70;
    node.check("", now, &[("acme", 5), ("globex", 1)]);
    node.check("client=acme", now, &[("orders", 2), ("stock", 3)]);
    node.check("route=orders by=version", now, &[("v1", 1), ("v2", 1)]);
    node.check("route=orders@v2", now, &[("acme", 1)]);
    node.check("by=day", now, &[("-86400", 3), ("0", 3)]);
    node.check(
        "by=client,hour",
        now,
        &[("acme -3600", 2), ("acme 0", 3), ("globex -3600", 1)],
    );
    node.check(
        "by=minute route=stock",
        now,
        &[("-60", 1), ("0", 1), ("60", 2)],
    );
    node.check("by=none since=5s", now, &[("", 2)]);
    node.check("by=month", now, &[("-1987200", 6)]);
    node.check("month=last", now, &[]);
}

#[test]
fn a_node_that_has_counted_always_has_files_without_an_end() {
    let mut node = CountingNode::new(None);
    for (now, requests, expected) in [
        (TODAY - 10, 0, 0),
        (TODAY - 5, 1, 3),
        (TODAY, 1, 3),
        (TODAY + HOUR, 0, 3),
    ] {
        node.count(now, vec![("acme", "r"); requests]);
        let is_current = |name: &FileName| name.begins == name.resolution.file_at(now);
        assert_eq!(
            node.store
                .files
                .values()
                .filter(|file| !file.version.is_final && is_current(&file.name))
                .count(),
            expected,
            "{now}"
        );
    }
}

#[test]
fn a_query_is_answered_from_the_finest_counts_that_it_needs_and_that_are_kept() {
    let now = TODAY + 6 * HOUR + 30;
    for (written, resolution, from, until) in [
        ("", Resolution::Day, -23 * 24, 24),
        ("month=2026-10", Resolution::Day, -54 * 24, -23 * 24),
        (
            "since=2026-11-20 until=2026-11-22",
            Resolution::Day,
            -4 * 24,
            -2 * 24,
        ),
        ("since=2h", Resolution::Hour, 4, 7),
        ("since=2026-11-24T03:00:00+01:00", Resolution::Hour, 2, 7),
        ("since=30d", Resolution::Day, -30 * 24, 24),
        ("since=30d by=hour", Resolution::Hour, 6 - 7 * 24, 7),
    ] {
        let found = query(written, now).expect("a query");
        let hours = [found.time.start, found.time.end]
            .map(|time| (time as i64 - TODAY as i64) / HOUR as i64);
        assert_eq!(
            (found.resolution, hours),
            (resolution, [from, until]),
            "{written}"
        );
        assert_eq!(
            (found.expired_before.is_some(), found.is_widened),
            (written == "since=30d by=hour", false),
            "{written}"
        );
    }

    assert!(query("since=2026-10-01T00:00:00+02:00", now).is_ok_and(|found| found.is_widened));

    for written in [
        "by=key",
        "by=day,hour",
        "by=client,minute",
        "month=2026-13",
        "since=yesterday",
        "since=2026-11-24T03:00",
        "top=0",
        "order=cost",
        "since=2027-01-01",
    ] {
        assert!(query(written, now).is_err(), "{written}");
    }
}

#[test]
fn invented_clients_fill_their_own_room_and_the_rest_is_counted_together() {
    let mut node = CountingNode::new(None);
    node.count(
        TODAY,
        (0..150_010).map(|number| (format!("{number:06}"), "r")),
    );
    node.count(TODAY + 5, [("000000", "r"), ("late", "r"), ("key-1", "r")]);

    for (client, requests) in [
        ("000000", &[("r", 2)][..]),
        ("late", &[]),
        ("key-1", &[("r", 1)]),
    ] {
        node.check(&format!("client={client}"), TODAY + 9, requests);
    }

    node.check("by=route", TODAY + 9, &[("r", 150_013)]);
    assert_eq!(node.recorder.counted_together, 11);
}

#[test]
fn a_version_that_a_crash_has_cut_short_is_left_out_and_all_before_it_stay() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut node = CountingNode::new(Some(directory.path()));
    for step in 0..3 {
        node.count(TODAY + 5 * step, [("acme", "r")]);
    }

    let disk = RealWorld::new().disk();
    let path = directory
        .path()
        .join("usage")
        .join(node.file(Resolution::Day).to_string());
    let whole = disk.read(&path).expect("the file");
    for (cut, requests) in [(0, 3), (1, 2), (whole.len() / 3 + 9, 1)] {
        disk.replace(&path, &whole[..whole.len() - cut])
            .expect("a shorter file");
        CountingNode::new(Some(directory.path())).check("", TODAY + 20, &[("acme", requests)]);
    }

    disk.replace(&path, &[&whole[..whole.len() - 9], &[0; 9]].concat())
        .expect("a file without its last bytes");
    let mut node = CountingNode::new(Some(directory.path()));
    node.check("", TODAY + 20, &[("acme", 2)]);
    assert!(node.store.files.values().all(|file| !file.is_damaged));
}

#[test]
fn a_damaged_copy_is_found_and_replaced_by_an_intact_one() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut source = CountingNode::new(None);
    let mut keeper = CountingNode::new(Some(directory.path()));
    source.count(TODAY, [("acme", "r")]);
    let name = source.file(Resolution::Day);
    assert!(keeper.fetch_from(&source, &name));

    let disk = RealWorld::new().disk();
    let path = directory.path().join("usage").join(name.to_string());
    let mut bytes = disk.read(&path).expect("the file");
    *bytes.last_mut().expect("a byte") ^= 1;
    disk.replace(&path, &bytes).expect("another file");
    keeper.check("", TODAY + 9, &[]);
    assert!(keeper.store.files[&name.id].is_damaged && keeper.fetch_from(&source, &name));
    keeper.check("", TODAY + 9, &[("acme", 1)]);
}

#[test]
fn counts_that_the_disk_does_not_take_wait_in_memory_until_it_does() {
    let directory = tempfile::tempdir().expect("a folder");
    let disk = RealWorld::new().disk();
    let in_the_way = directory.path().join("usage");
    disk.replace(&in_the_way, b"").expect("a file");
    let mut node = CountingNode::new(Some(directory.path()));
    for step in 0..2 {
        node.count(TODAY + 5 * step, [("acme", "r")]);
    }

    node.check("", TODAY + 9, &[("acme", 2)]);
    assert!(node.store.last_error.is_some());

    disk.remove(&in_the_way).expect("no file");
    node.store.maintain(ROOMY, TODAY + 10);
    assert_eq!(node.store.last_error, None);
    CountingNode::new(Some(directory.path())).check("", TODAY + 20, &[("acme", 2)]);
}

#[test]
fn the_oldest_files_go_for_lack_of_room_and_a_clock_that_jumps_takes_one_day_an_hour() {
    let mut node = CountingNode::new(None);
    for day in 0..10 {
        node.count(TODAY + day * DAY, [("acme", "r")]);
    }

    let now = TODAY + 9 * DAY + 5;
    let days = |node: &CountingNode| {
        node.store
            .files
            .values()
            .filter(|file| file.name.resolution == Resolution::Day)
            .count()
    };

    for _ in 0..4 {
        node.store.maintain(ROOMY, now);
    }

    assert_eq!(
        (
            days(&node),
            node.store.files.len(),
            node.store.dropped_before[0]
        ),
        (10, 10 + 8 + 2, 0)
    );

    for left in [10, 9] {
        for _ in 0..EXPIRY_ROUNDS - 9 {
            node.store.maintain(ROOMY, now + 9_999 * DAY);
        }
        assert_eq!(days(&node), left);
    }

    assert_eq!(node.store.dropped_before[0], TODAY + DAY);

    node.store.maintain(
        node.store
            .files
            .values()
            .map(|file| file.size())
            .sum::<u64>()
            - 1,
        now,
    );

    assert_eq!(
        (days(&node), node.store.dropped_before[0]),
        (8, TODAY + 2 * DAY)
    );
    assert!(!node.store.takes(Resolution::Day, TODAY + DAY, now));
}

/// Stored files have to open in every later release.
#[test]
fn a_file_of_the_first_format_opens() {
    use base64::Engine as _;
    const STORED: &str = "\
        MQAAALSNWX4KCggBEICnk9gGIAESD2NhY21lAG9yZGVyc0B2MRoLcm9yZGVyc0B2MQAgMy1UMPdpKLUv/SAqUQEAD2NhY21lAG9yZGVyc0B2MQ\
        YBAAAABwELcm9yZGVyc0B2MQAGAQAAAAcBKwAAAOvAuMUKCAgCEIWnk9gGEg9jYWNtZQBvcmRlcnNAdjEaB3JzdG9jawAgSi012VWiKLUv/SBO\
        DQIAJAMPY2FjbWUAb3JkZXJzQHYxBgEAAAAHAQ1jZ2xvYmV4AHN0b2NrC3IAB3IABgEAAAAHAQQARAm0mZlSpRWzSQY=";

    let name = FileName::parse("day-1795478400-0000000000000001-eu-1.v1").expect("a name");
    let mut node = CountingNode::new(None);
    assert!(
        node.store.add(
            &name,
            base64::engine::general_purpose::STANDARD
                .decode(STORED)
                .expect("base64")
        )
    );

    node.check(
        "by=client,route,version",
        TODAY + 9,
        &[("acme orders v1", 2), ("globex stock", 1)],
    );
    node.check("by=route", TODAY + 9, &[("orders", 2), ("stock", 1)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The first node counts. Any node may fetch from any other, or compact, at any time.
    #[test]
    fn every_copy_has_exactly_the_counts_of_its_version(
        steps in prop::collection::vec(
            (
                0..3_usize,
                0..3_usize,
                prop::collection::vec(0..40_u8, 1..9),
            ),
            1..40,
        ),
        page in 1..12_usize,
    ) {
        let mut nodes = [(); 3].map(|()| CountingNode::new(None));
        let mut sums = BTreeMap::<String, u64>::new();
        let mut by_version = vec![Vec::new()];
        for (to, from, clients) in [(0, 0, vec![0])].into_iter().chain(steps) {
            if to == 0 {
                nodes[0].count(
                    TODAY + by_version.len() as u64,
                    clients.iter().map(|client| (client.to_string(), "r")),
                );

                for client in &clients {
                    *sums.entry(client.to_string()).or_default() += 1;
                }
                by_version.push(sums.clone().into_iter().collect());
            } else if to == from {
                nodes[to].store.maintain(ROOMY, TODAY + 2 * DAY);
            } else {
                let name = nodes[0].file(Resolution::Day);
                let [keeper, other] = nodes.get_disjoint_mut([to, from]).expect("two nodes");
                let version = |node: &CountingNode| {
                    node.store
                        .files
                        .get(&name.id)
                        .map_or(0, |file| file.version.number)
                };

                keeper.fetch_from(other, &name);
                prop_assert!(version(keeper) >= version(other));
            }
        }

        let id = nodes[0].file(Resolution::Day).id;
        for node in &mut nodes {
            let version = node
                .store
                .files
                .get(&id)
                .map_or(0, |file| file.version.number);
            prop_assert_eq!(
                &node.report(&format!("limit={page}"), TODAY + 99),
                &by_version[version as usize]
            );
        }
    }
}

fn members(names: &[&str]) -> Vec<UsageMember> {
    names
        .iter()
        .map(|name| UsageMember {
            name: (*name).into(),
            region: name[..2].into(),
            generation: 1,
            is_leaving: false,
        })
        .collect()
}

fn day_of(node: &str, day: u64) -> FileName {
    FileName {
        id: day,
        resolution: Resolution::Day,
        begins: day * DAY,
        node: node.into(),
    }
}

#[test]
fn a_file_is_kept_by_its_node_and_two_others_in_as_many_regions_as_there_are() {
    let all = members(&["eu-1", "eu-2", "eu-3", "eu-4", "us-1", "us-2", "ap-1"]);
    for day in 0..50 {
        let kept = keepers(&day_of("eu-2", day), &all);
        let regions: std::collections::BTreeSet<_> =
            kept.iter().map(|member| &member.region).collect();
        assert_eq!((&*kept[0].name, kept.len(), regions.len()), ("eu-2", 3, 3));
        assert_eq!(keepers(&day_of("gone", day), &all[..4]).len(), 3);
    }
}

#[test]
fn a_spare_copy_goes_only_once_three_others_have_it_and_the_members_have_settled() {
    let all = members(&["eu-1", "eu-2", "eu-3", "eu-4"]);
    let name = (0..99)
        .map(|day| day_of("eu-2", day))
        .find(|name| keepers(name, &all).iter().all(|it| &*it.name != "eu-1"))
        .expect("a day");

    let begun = RealWorld::new().now();
    for (minutes, answers, is_removed) in [
        (11, [4, 4, 5], true),
        (11, [4, 4, 3], false),
        (11, [4, 4, OfferReply::DECLINED], false),
        (9, [4; 3], false),
    ] {
        let mut plan = CopyPlan::default();
        plan.begin("eu-1", all.clone(), Vec::new(), begun);

        let mut round = plan.begin(
            "eu-1",
            all.clone(),
            vec![(name.clone(), 4)],
            begun + Duration::from_secs(60 * minutes),
        );

        for version in answers {
            round.hear(name.id, version);
        }

        assert_eq!(
            !plan.end(&round).is_empty(),
            is_removed,
            "{minutes} {answers:?}"
        );
    }
}

#[test]
fn a_report_reads_the_newest_copy_once_and_names_what_has_no_end() {
    let file = |id, number, is_final, is_open| {
        let version = FileVersion {
            number,
            counted_until: 100 + number,
            is_final,
            is_base: false,
        };
        ListedFile {
            id,
            node: "c".into(),
            begins: 0,
            version,
            is_open,
            is_damaged: false,
        }
    };

    let list = |member: &str, files| {
        (
            Arc::from(member),
            ListReply {
                files,
                ..ListReply::default()
            },
        )
    };

    let lists = vec![
        list(
            "a",
            vec![
                file(1, 7, false, false),
                file(2, 3, true, false),
                file(3, 1, false, false),
            ],
        ),
        list(
            "b",
            vec![
                file(1, 9, false, false),
                file(2, 3, true, false),
                file(3, 2, false, true),
            ],
        ),
    ];

    let plan = report_plan::plan(
        &List {
            resolution: 0,
            from: 0,
            until: DAY,
            may_lag: false,
        },
        lists,
    );

    let read: Vec<_> = plan
        .files
        .iter()
        .flat_map(|(member, files)| files.iter().map(move |file| (&**member, file.id)))
        .collect();
    assert_eq!(read, [("a", 2), ("b", 1), ("b", 3)]);
    assert_eq!(
        plan.missing,
        [MissingUsage::Unfinished {
            node: "c".into(),
            after: 109
        }]
    );
}

#[test]
fn a_report_names_files_that_no_member_has_and_clocks_that_are_wrong() {
    let held = |id, number| ListedFile {
        id,
        version: FileVersion {
            number,
            ..FileVersion::default()
        },
        ..ListedFile::default()
    };

    let known = |id, begins, version| super::catalog::KnownFile {
        id,
        begins,
        version,
    };

    let doubts = |known: &[_], now, until| {
        let list = ListReply {
            files: vec![held(1, 7)],
            now,
            ..ListReply::default()
        };
        report_plan::doubts(
            &List {
                resolution: 0,
                from: 0,
                until,
                may_lag: false,
            },
            &[("a".into(), list)],
            known,
            TODAY,
        )
    };

    assert_eq!(
        doubts(
            &[known(1, DAY, 8), known(2, 9 * DAY, 1)],
            TODAY + 60,
            9 * DAY
        ),
        []
    );
    assert_eq!(
        doubts(&[known(1, DAY, 9), known(2, 0, 1)], TODAY, 9 * DAY),
        [DAY, 0].map(|begins| MissingUsage::Lost { begins })
    );
    assert_eq!(
        doubts(&[known(1, TODAY + DAY, 7)], TODAY, TODAY + 1),
        [MissingUsage::Early {
            begins: TODAY + DAY
        }]
    );
    assert_eq!(
        [TODAY - 9 * DAY, TODAY + 1, TODAY + 9 * DAY].map(|until| doubts(
            &[],
            TODAY + 3 * DAY,
            until
        )
        .len()),
        [0, 1, 2]
    );
}

#[test]
fn times_are_written_like_all_others_of_the_admin_api() {
    let mut expected = Vec::new();
    telemetry::access_log::timestamp(&mut expected, UNIX_EPOCH + Duration::from_secs(TODAY + 61));
    assert_eq!(super::time_text(TODAY + 61).as_bytes(), expected);
}
