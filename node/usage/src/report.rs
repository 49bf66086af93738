//! Makes a usage report for the whole cluster: asks all members which usage files they have, has
//! each file read once, and adds up the sums.

use crate::{
    Usage, UsageState,
    file_name::Resolution,
    group_sums::{GROUPS_MAX, GroupSums},
    messages::{List, ListReply, ListedFile, Question, Scan, ScanReply},
    query::UsageQuery,
    report_plan::{self, MissingUsage, ReportPlan},
    rows::{self, CLIENT_NUMBERS, OTHERS, VERSIONS},
    scan::PAGE_SIZE_MAX,
};
use api::NoAnswer;
use futures_util::{StreamExt as _, stream};
use std::{cmp::Reverse, collections::BinaryHeap, sync::Arc, time::Duration};
use tokio::time::timeout;

/// How long a member has to list its usage files for a report. `SCAN_TIMEOUT` is how long it has to
/// read them.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);

/// The most members that are asked at once for a usage report.
const ASKED_MAX: usize = 32;

/// The most usage files that one request asks a member to add up, so that the request fits into a
/// message between members.
const FILES_IN_SCAN: usize = 1_000;

/// The most callers that a report on the use of API versions lists.
const CALLERS_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub struct UsageReport {
    pub rows: Vec<UsageRow>,
    /// The cursor for the next page of the usage report, to be passed as `after`. `None` on the
    /// last page.
    pub next: Option<Vec<u8>>,
    /// If the usage report lists only the top rows: the number of all rows, and their sums.
    pub total: Option<(u64, [u64; CLIENT_NUMBERS])>,
    pub missing: Vec<MissingUsage>,
    /// The members that did not answer, and why.
    pub silent: Vec<(Arc<str>, NoAnswer)>,
}

/// One row of a usage report. Its strings are empty where the report is not grouped by them, and
/// for requests without a client, a route or a version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UsageRow {
    pub client: String,
    /// Whether the row sums up all clients for which the usage files had no room.
    pub(crate) is_others: bool,
    pub route: String,
    pub version: String,
    pub time: Option<u64>,
    /// The row's value for each `Column`.
    pub numbers: [u64; CLIENT_NUMBERS],
    /// The sum of the requests' latencies in microseconds, followed by the buckets of their latency
    /// histogram. Empty unless the usage report is grouped by route alone.
    pub latency: Vec<u64>,
}

#[derive(Debug, Default)]
pub struct VersionReport {
    pub callers: Vec<CallerCalls>,
    pub silent: Vec<(Arc<str>, NoAnswer)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CallerCalls {
    pub api: String,
    pub version: String,
    /// The name of an API version's caller. Empty for the overflow row, which sums up the callers
    /// that were too many to count separately.
    pub caller: String,
    pub calls: u64,
    pub first: u64,
    pub last: u64,
}

/// The state of a usage report that is being built, while its pages are read from the members.
struct Reading {
    plan: ReportPlan,
    silent: Vec<(Arc<str>, NoAnswer)>,
}

impl Usage {
    pub async fn report(self: &Arc<Self>, query: &UsageQuery) -> UsageReport {
        let list = List {
            resolution: query.resolution.into(),
            from: query.time.start,
            until: query.time.end,
            may_lag: query.may_lag,
        };
        let mut reading = self.begin_reading(list, true).await;
        let mut report = UsageReport::default();
        if let Some(column) = query.ranked_by {
            let mut best = BinaryHeap::new();
            let mut count = 0;
            let mut total = [0_u64; CLIENT_NUMBERS];
            self.read_all(&mut reading, query.scan(), |key, numbers| {
                count += 1;
                for (sum, more) in total.iter_mut().zip(numbers) {
                    *sum = sum.saturating_add(*more);
                }

                let rank = Reverse(numbers[column as usize]);
                if best.len() < query.rows || best.peek().is_some_and(|(worst, _, _)| rank < *worst)
                {
                    best.push((rank, key.to_vec(), numbers.to_vec()));
                    _ = (best.len() > query.rows).then(|| best.pop());
                }
            })
            .await;

            report.rows = best
                .into_sorted_vec()
                .iter()
                .map(|(_, key, numbers)| row(key, numbers))
                .collect();
            report.total = Some((count, total));
        } else {
            let mut sums = self.read_page(&mut reading, &query.scan()).await;
            report.rows = sums
                .sorted()
                .map(|(key, numbers)| row(key, numbers))
                .collect();
            report.next = sums.ends_at;
        }

        report.missing = reading.plan.missing;
        report.missing.extend(
            query
                .expired_before
                .map(|before| MissingUsage::Expired { before }),
        );

        report
            .missing
            .extend(query.is_widened.then_some(MissingUsage::Widened {
                since: query.time.start,
            }));

        report.missing.sort();
        report.missing.dedup();

        UsageReport {
            silent: reading.silent,
            ..report
        }
    }

    /// Reports which callers have called which API version in all the days that are kept: at any
    /// node, or at this one.
    pub async fn versions(self: &Arc<Self>, is_for_cluster: bool) -> VersionReport {
        let list = List {
            resolution: Resolution::Day.into(),
            from: Resolution::Day.kept_since(self.now()),
            until: u64::MAX,
            may_lag: false,
        };
        let mut reading = self.begin_reading(list, is_for_cluster).await;
        if !is_for_cluster {
            for files in reading.plan.files.values_mut() {
                files.retain(|file| *file.node == *self.environment.node);
            }
        }

        let mut callers = Vec::<CallerCalls>::new();
        self.read_all(
            &mut reading,
            Scan {
                table: VERSIONS.into(),
                ..Scan::default()
            },
            |key, numbers| {
                let (api, rest) = rows::split(key);
                let [api, version, caller] =
                    [api, rows::split(rest).0, rows::split(rest).1].map(text);
                let calls = CallerCalls {
                    api,
                    version,
                    caller,
                    calls: numbers[0],
                    last: numbers[1],
                    first: rows::inverted(numbers[2]),
                };

                let is_full = callers.len() >= CALLERS_MAX;
                match callers.last_mut().filter(|last| {
                    is_full
                        && last.caller.is_empty()
                        && (&last.api, &last.version) == (&calls.api, &calls.version)
                }) {
                    Some(others) => {
                        (others.calls, others.first, others.last) = (
                            others.calls + calls.calls,
                            others.first.min(calls.first),
                            others.last.max(calls.last),
                        );
                    }
                    None => callers.push(CallerCalls {
                        caller: if is_full { String::new() } else { calls.caller },
                        ..calls
                    }),
                }
            },
        )
        .await;

        VersionReport {
            callers,
            silent: reading.silent,
        }
    }

    /// Lists this node's usage files for the time span of a report.
    pub(super) fn list(&self, state: &mut UsageState, list: &List) -> ListReply {
        if !list.may_lag {
            self.record(state, false);
        }

        let resolution = list.resolution();
        let files = state.store.files.values();
        let files = files.filter(|file| {
            file.name.resolution == resolution
                && file.name.ends() > list.from
                && file.name.begins < list.until
        });

        let files = files.map(|file| ListedFile {
            id: file.name.id,
            node: file.name.node.to_string(),
            begins: file.name.begins,
            version: file.version,
            is_open: file.is_open,
            is_damaged: file.is_damaged,
        });

        let doubts = state
            .catalog
            .history
            .doubts
            .iter()
            .filter(|doubt| doubt.overlaps(list.from, list.until));

        ListReply {
            files: files.collect(),
            dropped_before: state.store.dropped_before[resolution as usize],
            unopened: state.store.unopened.clone(),
            now: self.now(),
            doubts: doubts
                .map(|doubt| serde_json::json!(doubt).to_string())
                .collect(),
        }
    }

    async fn begin_reading(self: &Arc<Self>, list: List, is_for_cluster: bool) -> Reading {
        let mut members = vec![self.environment.node.clone()];
        let mut silent = Vec::new();
        if let Some(peers) = self.environment.peers.as_ref()
            && is_for_cluster
        {
            members.extend(
                peers
                    .members()
                    .into_iter()
                    .map(|member| member.name)
                    .filter(|name| *name != self.environment.node),
            );

            silent.extend(
                peers
                    .gone()
                    .into_iter()
                    .map(|(name, why)| (name, why.into())),
            );
        }

        // First, so that no file is known that the lists cannot have yet.
        let known: Vec<_> = self
            .with_state(move |_, state| {
                state
                    .catalog
                    .files_since(list.resolution(), list.from)
                    .collect()
            })
            .await;

        let mut lists = Vec::new();
        let questions = members
            .into_iter()
            .map(|member| (member, Question::List(list)))
            .collect();
        self.ask_each(questions, LIST_TIMEOUT, |member, answer| match answer {
            Ok(files) => lists.push((member, files)),
            Err(why) => silent.push((member, why)),
        })
        .await;

        let doubts = report_plan::doubts(&list, &lists, &known, self.now());
        let mut plan = report_plan::plan(&list, lists);
        plan.missing.extend(doubts);

        Reading { plan, silent }
    }

    async fn read_all(
        self: &Arc<Self>,
        reading: &mut Reading,
        scan: Scan,
        mut visit: impl FnMut(&[u8], &[u64]),
    ) {
        let mut scan = Scan {
            groups_max: GROUPS_MAX as u32,
            ..scan
        };

        loop {
            let mut sums = self.read_page(reading, &scan).await;
            for (key, numbers) in sums.sorted() {
                visit(key, numbers);
            }

            match sums.ends_at.filter(|key| *key > scan.after) {
                Some(key) => scan.after = key,
                None => return,
            }
        }
    }

    async fn read_page(self: &Arc<Self>, reading: &mut Reading, scan: &Scan) -> GroupSums {
        let Reading { plan, silent } = reading;
        let parts = plan.files.iter().flat_map(|(member, files)| {
            files
                .chunks(FILES_IN_SCAN)
                .map(move |files| (member, files))
        });

        let question = |files: &[ListedFile]| {
            Question::Scan(Scan {
                files: files.iter().map(|file| file.id).collect(),
                ..scan.clone()
            })
        };

        let questions = parts
            .map(|(member, files)| (member.clone(), question(files)))
            .collect();
        let mut sums = GroupSums::new(scan.table as u8, scan.groups_max as usize);
        self.ask_each(
            questions,
            SCAN_TIMEOUT,
            |member, answer: Result<ScanReply, _>| {
                let unpack = |reply: ScanReply| {
                    Some((
                        zstd::bulk::decompress(&reply.rows, PAGE_SIZE_MAX).ok()?,
                        reply,
                    ))
                };

                let unreadable = match answer.and_then(|reply| {
                    unpack(reply).ok_or("cannot decode the usage totals in the response".into())
                }) {
                    Ok((unpacked, reply)) => {
                        if let Some(key) = &reply.ends_at {
                            sums.end_at(key);
                        }

                        for (key, numbers) in rows::each(&unpacked) {
                            sums.add(key, numbers);
                        }
                        Some(reply.unreadable)
                    }
                    Err(why) => {
                        silent.push((member.clone(), why));
                        None
                    }
                };

                let files = plan.files.get(&member).into_iter().flatten();
                let lost = files
                    .filter(|file| unreadable.as_ref().is_none_or(|ids| ids.contains(&file.id)));
                plan.missing
                    .extend(lost.map(|file| MissingUsage::Unreadable {
                        node: file.node.as_str().into(),
                        begins: file.begins,
                    }));

                if unreadable.is_none() {
                    plan.files.remove(&member);
                }
            },
        )
        .await;

        sums
    }

    /// Sends each question about usage to its cluster member, and calls `take` with the answers in
    /// the order of the questions.
    pub(super) async fn ask_each<T: prost::Message + Default>(
        self: &Arc<Self>,
        questions: Vec<(Arc<str>, Question)>,
        within: Duration,
        mut take: impl FnMut(Arc<str>, Result<T, NoAnswer>),
    ) {
        let asked: Vec<_> = questions
            .into_iter()
            .map(|(member, question)| self.ask_within(member, question, within))
            .collect();
        let mut answers = stream::iter(asked).buffered(ASKED_MAX);
        while let Some((member, answer)) = answers.next().await {
            take(member, answer);
        }
    }

    async fn ask_within<T: prost::Message + Default>(
        self: &Arc<Self>,
        member: Arc<str>,
        question: Question,
        within: Duration,
    ) -> (Arc<str>, Result<T, NoAnswer>) {
        let answer = timeout(within, self.ask(&member, question)).await;
        (
            member,
            answer.unwrap_or_else(|_| Err("request timed out".into())),
        )
    }
}

fn row(key: &[u8], numbers: &[u64]) -> UsageRow {
    let (client, rest) = rows::split(key);
    let (route, rest) = rows::split(rest);
    let (version, time) = rows::split(rest);
    let is_others = client == OTHERS.as_bytes();
    UsageRow {
        client: if is_others {
            String::new()
        } else {
            text(client)
        },
        is_others,
        route: text(route),
        version: text(version),
        time: time.try_into().ok().map(u64::from_be_bytes),
        numbers: std::array::from_fn(|at| numbers[at]),
        latency: numbers[CLIENT_NUMBERS..].to_vec(),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
