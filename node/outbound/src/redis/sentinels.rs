//! Asks all Sentinels for the primary, and follows the one that knows the latest failover.
//!
//! After a planned failover, the old primary accepts writes for about ten seconds and then drops
//! them. So queues write nothing from the start of a failover until the new primary is named.

use super::{
    ENDED, PROBE_TIMEOUT, RedisDialer, RedisPurpose, RedisStore, UNEXPECTED_REPLY,
    dialer::{RedisLink, RedisTarget},
    log_change,
    sign_in::{RedisLogin, SignIn},
};
use cluster::{lock, log::LogLevel};
use config::{RedisSentinel, RedisServer};
use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// How often a Sentinel is asked. It promotes a replica about 200 ms after a failover has begun,
/// and queues have to stop before that.
const QUEUES_INTERVAL: Duration = Duration::from_millis(100);
const INTERVAL: Duration = Duration::from_millis(500);
const RETRY_WAIT: Duration = Duration::from_secs(1);

/// How long the last answer of a silent Sentinel counts. The others learn what it knew within a few
/// seconds.
const ANSWER_KEPT: Duration = Duration::from_secs(5);

/// How long a failover may hold messages back before they are refused, and it is reported.
const SWITCH_MAX: Duration = Duration::from_secs(5);

pub(super) struct Sentinels<'a> {
    store: &'a RedisStore,
    sign_in: SignIn<'a>,
    dialer: RedisDialer<'a>,
    /// In the order of `address`.
    heard: Mutex<Vec<Heard>>,
    /// The answer that is followed.
    followed: watch::Sender<Option<Answer>>,
}

#[derive(Clone, Default)]
struct Heard {
    answer: Option<(Answer, Instant)>,
    has_failed: bool,
}

#[derive(Clone, PartialEq, Debug)]
struct Answer {
    /// Each failover has a higher number than those before it.
    epoch: u64,
    primary: RedisServer,
    /// Whether a replica is about to take the place of this primary.
    is_leaving: bool,
}

impl<'a> Sentinels<'a> {
    pub(super) fn new(store: &'a RedisStore, sign_in: SignIn<'a>, dialer: RedisDialer<'a>) -> Self {
        store.sentinel_failure.store(None);
        let heard = Mutex::new(vec![Heard::default(); sign_in.settings.servers.len()]);
        Self {
            store,
            sign_in,
            dialer,
            heard,
            followed: watch::Sender::new(None),
        }
    }

    /// Waits until there is a primary to write to. `None` without `sentinel`.
    pub(super) async fn primary(&self) -> Option<RedisTarget> {
        let name = &self.sign_in.settings.sentinel.as_ref()?.name;
        let configured = self.sign_in.settings.servers.first()?.host.clone();
        let mut followed = self.followed.subscribe();
        loop {
            let answer = followed.borrow_and_update().clone();
            if let Some(answer) = answer.as_ref().filter(|answer| !answer.is_leaving) {
                return Some(RedisTarget {
                    server: answer.primary.clone(),
                    configured,
                });
            }

            if timeout(SWITCH_MAX, followed.changed()).await.is_err() && answer.is_some() {
                self.store.last_failure.store(Some(Arc::new(format!(
                    "redis: Sentinel failover of `{name}` has not completed"
                ))));
            }
        }
    }

    pub(super) async fn until_switch_from(&self, server: &RedisServer) {
        let has_switched = |answer: &Option<Answer>| {
            answer
                .as_ref()
                .is_some_and(|it| it.is_leaving || it.primary != *server)
        };

        // The sender lives as long as `self`.
        let _ = self.followed.subscribe().wait_for(has_switched).await;
    }

    pub(super) async fn follow(&self) -> ! {
        let Some(sentinel) = &self.sign_in.settings.sentinel else {
            pending::<!>().await
        };
        let all = (0..self.sign_in.settings.servers.len())
            .map(|number| Box::pin(self.keep_asking(number, sentinel)));
        futures_util::future::select_all(all).await.0
    }

    async fn keep_asking(&self, number: usize, sentinel: &RedisSentinel) -> ! {
        loop {
            let Err(why) = self.run_connection(number, sentinel).await;
            self.note(number, Err(why));
            sleep(RETRY_WAIT).await;
        }
    }

    async fn run_connection(&self, number: usize, sentinel: &RedisSentinel) -> Result<!, String> {
        let target = RedisTarget::configured(&self.sign_in.settings.servers[number]);
        let sign_in = SignIn {
            tokens: None,
            ..self.sign_in
        };
        let (link, driver) = self
            .dialer
            .dial(
                sign_in,
                &target,
                &RedisLogin::at_sentinel(sentinel),
                RedisPurpose::Limits,
            )
            .await?;

        let is_for_queues = self.store.purpose == RedisPurpose::Queues;
        let asking = async {
            loop {
                let answer = timeout(PROBE_TIMEOUT, ask(&link, &sentinel.name))
                    .await
                    .or(Err("timed out waiting for a reply"))??;
                self.note(
                    number,
                    Ok(Answer {
                        is_leaving: answer.is_leaving && is_for_queues,
                        ..answer
                    }),
                );

                sleep(if is_for_queues {
                    QUEUES_INTERVAL
                } else {
                    INTERVAL
                })
                .await;
            }
        };

        tokio::select! {
            biased;
            failed = asking => failed,
            () = driver => Err(ENDED.into()),
        }
    }

    fn note(&self, number: usize, result: Result<Answer, String>) {
        let server = &self.sign_in.settings.servers[number];
        let now = self.dialer.world.now();
        let mut heard = lock(&self.heard);
        let had_failed = std::mem::replace(&mut heard[number].has_failed, result.is_err());
        let before = self.followed.borrow().clone();
        match result {
            Ok(answer) => {
                heard[number].answer = Some((answer, now));
                self.store.sentinel_failure.store(None);
            }
            Err(why) => {
                if !had_failed {
                    log_change(
                        self.dialer.world,
                        LogLevel::Warn,
                        server,
                        &format!("failed to get the primary's address from this Sentinel: {why}"),
                    );
                }

                if heard.iter().all(|it| it.has_failed) {
                    let failure = Arc::new(format!(
                        "cannot get the primary's address from any Sentinel, so failovers will go \
                         undetected ({server}: {why})"
                    ));
                    if before.is_none() {
                        self.store.last_failure.store(Some(failure.clone()));
                    }
                    self.store.sentinel_failure.store(Some(failure));
                }
            }
        }

        if let Some(latest) =
            latest(&heard, before.as_ref(), now).filter(|latest| before.as_ref() != Some(latest))
        {
            if before.is_some_and(|before| before.primary != latest.primary) {
                log_change(
                    self.dialer.world,
                    LogLevel::Info,
                    &latest.primary,
                    "promoted to primary by the Sentinels",
                );
            }
            self.followed.send_replace(Some(latest.clone()));
        }
    }
}

/// Chooses the answer to follow. The first choice waits for all Sentinels, because the quickest may
/// have missed a failover.
fn latest<'h>(heard: &'h [Heard], followed: Option<&Answer>, now: Instant) -> Option<&'h Answer> {
    if heard.iter().any(|it| it.answer.is_none() && !it.has_failed) {
        return None;
    }

    let recent = heard
        .iter()
        .flat_map(|it| &it.answer)
        .filter(|(_, at)| now < *at + ANSWER_KEPT);

    recent.map(|(answer, _)| answer).max_by_key(|it| {
        (
            it.epoch,
            it.is_leaving,
            followed.is_some_and(|followed| followed.primary == it.primary),
        )
    })
}

async fn ask(link: &RedisLink, name: &str) -> Result<Answer, String> {
    let mut commands = link.commands.clone();
    let failed = |error: redis::RedisError| match error.code() {
        Some("NOAUTH") => "the Sentinel requires a password; set `sentinel_password`".to_string(),
        _ => error.to_string(),
    };

    link.allowance.expect_long_reply();
    let state: BTreeMap<String, String> = redis::cmd("SENTINEL")
        .arg(("MASTER", name))
        .query_async(&mut commands)
        .await
        .map_err(failed)?;
    let field = |name: &str| state.get(name).map_or("", String::as_str);
    let (Ok(epoch), Ok(port)) = (field("config-epoch").parse(), field("port").parse()) else {
        return Err(UNEXPECTED_REPLY.into());
    };

    let old = RedisServer {
        host: field("ip").into(),
        port,
    };
    if !field("flags").contains("failover_in_progress") {
        return Ok(Answer {
            epoch,
            primary: old,
            is_leaving: false,
        });
    }

    // From the promotion until the end of the failover, the state has the new epoch and the old
    // address.
    let named = redis::cmd("SENTINEL")
        .arg(("GET-MASTER-ADDR-BY-NAME", name))
        .query_async::<(String, u16)>(&mut commands)
        .await;
    let (host, port) = named.map_err(failed)?;
    let primary = RedisServer {
        host: host.into(),
        port,
    };

    // A promotion between the two replies gives the new address with the old epoch, which the other
    // Sentinels must not outrank.
    let is_promoted = ["reconf_", "update_"]
        .iter()
        .any(|step| field("failover-state").starts_with(step));

    Ok(Answer {
        epoch,
        is_leaving: primary == old || !is_promoted,
        primary,
    })
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn the_latest_failover_counts_until_its_sentinel_has_been_silent_for_a_while() {
        let start = Instant::now();
        let now = start + ANSWER_KEPT;
        let said = |epoch, port, is_leaving, at| {
            let answer = Answer {
                epoch,
                primary: RedisServer {
                    host: "a".into(),
                    port,
                },
                is_leaving,
            };
            Heard {
                answer: Some((answer, at)),
                has_failed: false,
            }
        };

        let chosen = |other: Heard| {
            latest(&[other, said(1, 1, false, now)], None, now)
                .map(|it| (it.primary.port, it.is_leaving))
        };

        assert_eq!(chosen(said(2, 2, false, now)), Some((2, false)));
        assert_eq!(chosen(said(1, 1, true, now)), Some((1, true)));
        assert_eq!(chosen(said(0, 2, true, now)), Some((1, false)));
        assert_eq!(chosen(said(2, 2, false, start)), Some((1, false)));
        assert_eq!(
            chosen(Heard {
                answer: None,
                has_failed: true
            }),
            Some((1, false))
        );
        assert_eq!(chosen(Heard::default()), None);
    }
}
