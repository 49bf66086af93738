use super::{counts::COUNTED_MAX, *};
use crate::inputs::input_size;
use std::{net::Ipv4Addr, time::UNIX_EPOCH};

const SECOND: Duration = Duration::from_secs(1);

struct Node {
    name: Arc<str>,
    keeper: BanKeeper,
    table: BanTable,
}

/// Nodes of one region with the rule "5 in 10 seconds, for a minute".
struct Nodes {
    all: Vec<Node>,
    rules: Vec<Arc<BanRule>>,
    time: BanTime,
}

fn address(number: u32) -> BanSubject {
    address_subject(Ipv4Addr::from(number).into())
}

impl Nodes {
    #[expect(clippy::disallowed_methods, reason = "an instant has no other origin")]
    fn new(count: u64) -> Self {
        let rules = vec![Arc::new(BanRule {
            name: "guessing".into(),
            count: vec![config::BanCause::Status(401)],
            after: config::Rate {
                count: 5,
                per: 10 * SECOND,
            },
            duration: 60 * SECOND,
            key: config::BanKeyKind::ClientIp,
            except: Vec::new(),
            routes: Vec::new(),
            mode: config::LimitMode::Enforce,
            place: config::SourceLocation {
                file: Arc::new("test.toml".into()),
                line: 1,
                column: 1,
            },
        })];

        let time = BanTime {
            now: Instant::now(),
            wall: UNIX_EPOCH + 1_000_000 * SECOND,
        };
        let node = |id| Node {
            name: format!("n{id}").into(),
            keeper: BanKeeper::new(id, time.now),
            table: BanTable::default(),
        };

        Self {
            all: (1..=count).map(node).collect(),
            rules,
            time,
        }
    }

    fn wait(&mut self, duration: Duration) {
        self.time = BanTime {
            now: self.time.now + duration,
            wall: self.time.wall + duration,
        };
    }

    fn strike(&mut self, at: usize, subject: &BanSubject) {
        let node = &mut self.all[at];
        let rule = &self.rules[0];
        let key = BanKey {
            subject: subject.clone(),
            rule: Some(rule.name.clone()),
        };
        if node
            .table
            .counts_strikes(&key, Duration::ZERO, self.time.now)
            && node.keeper.strike(rule, &key, self.time.now)
        {
            node.table.ban_by_rule(key, rule.duration, self.time);
        }
    }

    fn lift(&mut self, at: usize, subject: &BanSubject) -> Option<usize> {
        let Node { keeper, table, .. } = &mut self.all[at];
        keeper.lift(table, subject, &self.rules, self.time.now)
    }

    fn deliver(&mut self, from: usize, to: usize, message: BanMessage) {
        let name = self.all[from].name.clone();
        let Node { keeper, table, .. } = &mut self.all[to];
        if let Some(reply) = keeper
            .receive(table, &self.rules, (&name, false), message, self.time)
            .reply
        {
            self.deliver(to, from, reply);
        }
    }

    /// Every node sends what it has. Only messages among `reachable` arrive.
    fn exchange(&mut self, reachable: &[usize]) {
        let names: Vec<_> = self.all.iter().map(|node| node.name.clone()).collect();
        for from in 0..names.len() {
            let Node { keeper, table, .. } = &mut self.all[from];
            let strikes = keeper.take_strikes(true, self.time.now);
            let changes = keeper.take_changes(table, &names, self.time.now);
            for &to in reachable
                .iter()
                .filter(|to| **to != from && reachable.contains(&from))
            {
                let changes = changes
                    .iter()
                    .filter(|(name, _)| *name == names[to])
                    .map(|(_, message)| message);
                for message in strikes.iter().chain(changes) {
                    self.deliver(from, to, message.clone());
                }
            }
        }
    }

    fn heal(&mut self) {
        for _ in 0..3 {
            self.wait(SECOND);
            self.exchange(&Vec::from_iter(0..self.all.len()));
        }
    }

    fn banned(&self, subject: &BanSubject) -> Vec<bool> {
        self.all
            .iter()
            .map(|node| {
                node.table
                    .covering(subject.clone(), self.time.now)
                    .next()
                    .is_some()
            })
            .collect()
    }
}

#[test]
fn strikes_at_all_nodes_add_up_and_the_ban_ends_after_its_time() {
    let mut nodes = Nodes::new(3);
    for turn in 0..5 {
        assert_eq!(nodes.banned(&address(1)), [false; 3]);
        nodes.strike(turn % 3, &address(1));
        nodes.exchange(&[0, 1, 2]);
    }

    assert_eq!(
        (nodes.banned(&address(1)), nodes.banned(&address(2))),
        (vec![true; 3], vec![false; 3])
    );

    for _ in 0..59 {
        nodes.wait(SECOND);
        nodes.strike(0, &address(1));
        nodes.exchange(&[0, 1, 2]);
    }

    assert_eq!(nodes.banned(&address(1)), [true; 3]);
    nodes.wait(SECOND);
    assert_eq!(
        nodes.banned(&address(1)),
        [false; 3],
        "requests during a ban do not prolong it"
    );
}

#[test]
fn a_caller_just_below_the_threshold_is_not_banned_by_strikes_that_a_hanging_link_delivers_at_once()
{
    let mut nodes = Nodes::new(2);
    nodes.exchange(&[0, 1]);
    let mut late = Vec::new();
    for _ in 0..20 {
        nodes.wait(Duration::from_millis(2501));
        nodes.strike(0, &address(1));
        late.extend(nodes.all[0].keeper.take_strikes(true, nodes.time.now));
    }

    for message in late {
        nodes.deliver(0, 1, message.clone());
        nodes.deliver(0, 1, message);
    }

    assert_eq!(nodes.banned(&address(1)), [false; 2]);
}

#[test]
fn a_node_that_was_cut_off_learns_of_a_ban_and_a_lift_wins_against_what_it_has_decided() {
    let mut nodes = Nodes::new(3);
    for _ in 0..5 {
        nodes.strike(0, &address(1));
    }

    nodes.exchange(&[0, 1]);
    assert_eq!(nodes.banned(&address(1)), [true, true, false]);
    nodes.heal();
    assert_eq!(nodes.banned(&address(1)), [true; 3]);

    assert_eq!(nodes.lift(0, &address(1)), Some(1));
    assert!(
        nodes.all[2]
            .table
            .add(address(1), 3600 * SECOND, None, nodes.time)
    );

    nodes.exchange(&[0, 1]);
    nodes.heal();
    assert_eq!(nodes.banned(&address(1)), [false; 3]);

    for _ in 0..5 {
        nodes.strike(1, &address(1));
    }

    nodes.heal();
    assert_eq!(
        nodes.banned(&address(1)),
        [true; 3],
        "a caller that goes on is banned again"
    );
}

#[test]
fn a_lift_begins_the_count_anew_on_all_nodes() {
    let mut nodes = Nodes::new(2);
    for _ in 0..4 {
        nodes.strike(0, &address(1));
    }

    nodes.exchange(&[0, 1]);
    assert_eq!(nodes.lift(1, &address(1)), Some(0));

    nodes.exchange(&[0, 1]);
    for _ in 0..4 {
        nodes.strike(0, &address(1));
    }

    nodes.exchange(&[0, 1]);
    assert_eq!(nodes.banned(&address(1)), [false; 2]);
}

#[test]
fn a_ban_of_a_network_covers_its_addresses_however_they_are_written() {
    let mut nodes = Nodes::new(1);
    for network in ["203.0.113.0/24", "2001:db8:7::/48", "2001:db8::1"] {
        assert!(
            nodes.all[0]
                .table
                .add(parse_network(network).unwrap(), SECOND, None, nodes.time)
        );
    }

    let is_banned = |text: &str| nodes.banned(&address_subject(text.parse().unwrap()))[0];
    assert!(
        [
            "203.0.113.9",
            "::ffff:203.0.113.9",
            "64:ff9b::203.0.113.9",
            "2001:db8:7:9::1",
            "2001:db8::2"
        ]
        .into_iter()
        .all(is_banned)
    );
    assert!(
        ![
            "203.0.112.9",
            "64:ff9b::203.0.112.9",
            "2001:db8:8::1",
            "2001:db8:0:1::1"
        ]
        .into_iter()
        .any(is_banned)
    );
    assert!(
        ["0.0.0.0/0", "::/0", "10.0.0.1/8", "acme"]
            .into_iter()
            .all(|text| parse_network(text).is_err())
    );
}

#[test]
fn many_addresses_fill_no_more_than_the_bounds_and_do_not_hide_a_caller() {
    let mut nodes = Nodes::new(1);
    for _ in 0..3 {
        nodes.strike(0, &address(0));
    }

    for number in 1..input_size(70_000, 200_000) {
        nodes.strike(0, &address(number));
    }
    assert!(nodes.all[0].keeper.counted() <= COUNTED_MAX);

    for _ in 0..2 {
        nodes.strike(0, &address(0));
    }
    assert_eq!(nodes.banned(&address(0)), [true]);

    let table = &mut nodes.all[0].table;
    let time = nodes.time;
    let banned = input_size(60_000, 1_000_000);

    for number in 1..banned {
        table.ban_by_rule(
            BanKey {
                subject: address(number),
                rule: Some("guessing".into()),
            },
            SECOND,
            time,
        );
    }

    assert_eq!(
        (table.current(time.now).count(), table.overflowed),
        (BANS_MAX, u64::from(banned) - BANS_MAX as u64)
    );
    assert!(
        table.add(address(u32::MAX), SECOND, None, time),
        "an operator still has room"
    );

    table.sweep(time.now + 25 * 3600 * SECOND);
    assert!(table.is_empty());
}

#[test]
fn a_lifted_ban_is_neither_enforced_nor_saved_as_active_by_a_thread_that_read_the_clock_before_the_lift()
 {
    let mut nodes = Nodes::new(1);
    let earlier = nodes.time;
    nodes.wait(SECOND);
    assert_eq!(nodes.lift(0, &address(1)), Some(0));

    let table = &nodes.all[0].table;
    assert_eq!(table.covering(address(1), earlier.now).count(), 0);
    assert_eq!(table.current(earlier.now).count(), 0);

    let left_ms: Vec<_> = table
        .saved(earlier)
        .bans
        .iter()
        .map(|ban| ban.left_ms)
        .collect();
    assert_eq!(
        left_ms,
        [0, 0],
        "one entry for the rule, and one for an operator's ban"
    );
}
