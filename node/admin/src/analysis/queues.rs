//! Reports and metrics of message queues: the backlog of this node, and the messages left on nodes
//! that are down or have left.

use crate::node::Node;
use api::queues::QueueReport;
use config::QueueStore;
use queues::QueueStatus;
use std::{collections::BTreeMap, time::SystemTime};
use telemetry::metrics::{
    QUEUE_AVAILABLE, QUEUE_DEAD, QUEUE_LOST, QUEUE_OLDEST, QUEUE_PAUSED, QUEUE_SIZE,
    QUEUE_STRANDED, QUEUE_USED, QUEUE_WAITING,
};

const UNAVAILABLE: &str = "unavailable";

const UNCONFIGURED: &str = "unconfigured";

/// The queues of the configuration, and others that still have messages or have lost some.
pub(crate) fn reports(node: &Node) -> Vec<QueueReport> {
    let snapshot = node.snapshot.load();
    let wall = node.world.wall_time();
    let ago = |time: SystemTime| wall.duration_since(time).unwrap_or_default().as_millis() as u64;
    let mut reports = Vec::new();
    for queue in node.requests.queues.all() {
        let config = snapshot.queue(&queue.name).map(|live| &live.config);
        let is_foreign = config.is_some_and(|config| {
            let status = queue.status();
            !config.store.is_broker()
                && status.owner.is_some()
                && status.claimant(config).is_some()
                && status.waiting + status.dead > 0
        });

        let status = queue.status().clone();
        let is_final = status.is_final();
        let QueueStatus {
            is_open,
            waiting,
            dead,
            used,
            is_paused,
            delivery,
            broker,
            last_error,
            counters,
            lost_at,
            left_in_redis,
            ..
        } = status;

        let node = snapshot.gateway.node.name.to_string();
        let progress = queue.jobs.progress();
        let left = |(waiting, dead), is_in_broker| QueueReport {
            queue: queue.name.to_string(),
            node: node.clone(),
            state: UNCONFIGURED.into(),
            is_in_broker,
            waiting: Some(waiting),
            dead: Some(dead),
            is_final,
            ..QueueReport::default()
        };

        // What an earlier `type` has left has a row of its own, after that of the queue.
        // So have the dead letters that the node keeps for a broker.
        let mut on_disk = (broker.is_some() && waiting + dead > 0).then(|| QueueReport {
            used: Some(used),
            ..left((waiting, dead), false)
        });
        if let Some(report) = &mut on_disk
            && waiting == 0
            && config.is_some_and(|config| queue.keeps_dead_letters_of(config))
        {
            report.state = "storing".into();
        }

        let earlier = on_disk
            .into_iter()
            .chain(left_in_redis.map(|counts| left(counts, true)));

        if config.is_none()
            && (!queue.has_files() || is_open && waiting + dead + counters.lost == 0)
        {
            reports.extend(earlier.map(|report| QueueReport { progress, ..report }));
            continue;
        }

        let states = [
            (
                broker.map_or(!is_open || is_foreign, |broker| {
                    broker.cannot_send || broker.cannot_receive
                }),
                UNAVAILABLE,
            ),
            (config.is_none(), UNCONFIGURED),
            (
                config.is_some_and(|config| config.deliver.is_none()),
                "storing",
            ),
            (is_paused, "paused"),
            (delivery.is_held, "held"),
        ];

        let counts = broker.map_or(is_open.then_some((waiting, dead)), |broker| broker.counts);
        reports.push(QueueReport {
            queue: queue.name.to_string(),
            node: node.clone(),
            state: states
                .iter()
                .find(|(holds, _)| *holds)
                .map_or("delivering", |(_, word)| word)
                .to_string(),
            is_in_broker: broker.is_some(),
            waiting: counts.map(|(waiting, _)| waiting),
            in_flight: delivery.in_flight as u64,
            dead: counts.map(|(_, dead)| dead),
            oldest_ms: delivery.oldest.map(ago),
            used: (is_open && broker.is_none()).then_some(used),
            size: config.and_then(|config| {
                if let QueueStore::Disk { size } = config.store {
                    Some(size.0)
                } else {
                    None
                }
            }),
            last_error_ago_ms: last_error.as_ref().map(|(time, _)| ago(*time)),
            last_error: last_error.map(|(_, text)| text),
            counters: (is_open && broker.is_none()).then_some(counters),
            has_lost: lost_at.is_some(),
            progress,
            is_final,
        });

        reports.extend(earlier);
    }

    reports
}

/// Returns the message queues of cluster members that are not alive, with the backlog that each
/// member last reported.
pub(crate) fn stranded(node: &Node) -> Vec<QueueReport> {
    let is_away = |name: &str| {
        node.cluster_node
            .as_ref()
            .is_some_and(|cluster| !cluster.is_alive(name))
            && *node.records.origin != *name
    };

    let backlogs = node
        .records
        .backlogs()
        .into_iter()
        .filter(|backlog| is_away(&backlog.node));
    let all = backlogs.flat_map(|backlog| {
        backlog
            .queues
            .into_iter()
            .map(move |(queue, counts)| (backlog.node.clone(), queue, counts))
    });

    let report = |(node, queue, (waiting, dead))| QueueReport {
        queue,
        node,
        state: "stranded".into(),
        waiting: Some(waiting),
        dead: Some(dead),
        ..QueueReport::default()
    };

    all.map(report).collect()
}

pub(crate) fn update_metrics(node: &Node) {
    let mut reports = reports(node);
    let metrics = &node.telemetry.metrics;
    let mut left = BTreeMap::<String, u64>::new();
    let is_left = |report: &&QueueReport| report.state == UNCONFIGURED;
    for report in stranded(node).iter().chain(reports.iter().filter(is_left)) {
        *left.entry(report.queue.clone()).or_default() +=
            report.waiting.unwrap_or_default() + report.dead.unwrap_or_default();
    }

    metrics.remove_series(&QUEUE_STRANDED, |labels| !left.contains_key(&*labels[0]));
    for (queue, messages) in &left {
        metrics
            .gauge(&QUEUE_STRANDED, &[queue])
            .set(*messages as f64);
    }

    reports.dedup_by(|later, first| later.queue == first.queue);
    type Reading = fn(&QueueReport) -> Option<f64>;

    let families: [(_, Reading); 8] = [
        (&QUEUE_LOST, |it| {
            it.counters.map(|counters| counters.lost as f64)
        }),
        (&QUEUE_PAUSED, |it| {
            Some(u8::from(it.state == "paused").into())
        }),
        (&QUEUE_AVAILABLE, |it| {
            Some(u8::from(it.state != UNAVAILABLE).into())
        }),
        (&QUEUE_WAITING, |it| it.waiting.map(|count| count as f64)),
        (&QUEUE_DEAD, |it| it.dead.map(|count| count as f64)),
        (&QUEUE_OLDEST, |it| {
            Some(it.oldest_ms.unwrap_or_default() as f64 / 1e3)
        }),
        (&QUEUE_USED, |it| it.used.map(|bytes| bytes as f64)),
        (&QUEUE_SIZE, |it| {
            it.used.map(|_| it.size.unwrap_or_default() as f64)
        }),
    ];

    for (family, read) in families {
        let values: Vec<_> = reports
            .iter()
            .filter_map(|report| Some((&*report.queue, read(report)?)))
            .collect();
        metrics.remove_series(family, |labels| {
            values.iter().all(|(queue, _)| **queue != *labels[0])
        });

        for (queue, value) in values {
            metrics.gauge(family, &[queue]).set(value);
        }
    }
}
