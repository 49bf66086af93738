//! Admin API handlers for actors (supervised background tasks): the list, one actor with its state,
//! its history of restarts, and fault injection drills.
//!
//! Only the state inside an actor is asked of the actor itself. Everything else is read from its
//! slot in the tree, so a stalled actor is shown as fast as any other.

use crate::exchange::{
    error::{AdminError, StoppedAncestor},
    reply::{AdminResult, Reply},
    request::AdminRequest,
};
use actors::runtime::inspect::{
    ActorActivity, ActorIncarnation, ActorInspection, ActorPath, ActorSlot, ActorState,
    ActorStatus, Drill, ExitReason, TreeEntry,
};
use api::{
    Page,
    actors::{
        ActorExit, ActorFailure, ActorHistory, ActorLife, ActorMailbox, ActorReport, ActorSums,
        ActorWork, DrillReport, DrillRequest, EarlierActorState, InspectedActor, ListedActor,
    },
};
use cluster::log;
use http::StatusCode;
use serde::Deserialize as _;
use serde_json::Value;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use strum::IntoStaticStr;

/// How long a fault injection drill stalls an actor if the admin request has no `for`.
const STALL: Duration = Duration::from_secs(30);
const STALL_MAX: Duration = Duration::from_secs(600);

const DRILL_ACTIONS: &str = "`do` must be \"kill\", \"stall\" or \"release\"";

impl AdminRequest<'_> {
    pub(crate) fn actors(self) -> AdminResult<Page<ListedActor>> {
        let (page, filter) = self.query.actors()?;
        let under = filter.under.as_deref().map(ActorPath::from_operator_input);
        if let Some(under) = &under {
            self.slot(under)?;
        }

        let base = under.as_ref().map_or(0, ActorPath::depth);
        let after = page.after.as_deref().map(ActorPath::from_text);
        let wanted = |view: &ActorStatus| {
            under.as_ref().is_none_or(|under| under.covers(&view.id))
                && filter
                    .depth
                    .is_none_or(|depth| view.id.depth() <= base + depth)
                && filter.kind.as_deref().is_none_or(|kind| view.kind == kind)
                && after.as_ref().is_none_or(|after| view.id > *after)
        };

        let all = self.node.supervision.statuses();
        let mut views: Vec<(usize, &ActorStatus)> = all
            .iter()
            .enumerate()
            .filter(|(_, view)| wanted(view))
            .take(page.limit + 1)
            .collect();
        let more = views.len() > page.limit;
        views.truncate(page.limit);

        let last = if more {
            views.last().map(|(_, view)| view.id.to_string())
        } else {
            None
        };

        let shown = |(at, view): (usize, &ActorStatus)| ListedActor {
            actor: actor_report(view, self.now),
            below: sums(
                all[at + 1..]
                    .iter()
                    .take_while(|other| view.id.covers(&other.id)),
            ),
        };

        let items = views.into_iter().map(shown).collect();
        Ok(Reply::page(
            items,
            last.as_deref(),
            &format!("/v1/actors?{}limit={}", filter.written, page.limit),
        ))
    }

    pub(crate) fn actor(self, id: &str) -> AdminResult<InspectedActor> {
        self.query.expect_empty()?;
        let slot = self.slot(&ActorPath::from_operator_input(id))?;
        Ok(Reply::after(async move |context| {
            let state = ::actors::runtime::inspect::inspect_actor(&slot).await;
            Ok(Reply::json(&inspected_actor(
                &slot,
                &state,
                context.node.world.now(),
            )))
        }))
    }

    pub(crate) fn history(self, id: &str) -> AdminResult<ActorHistory> {
        self.query.expect_empty()?;
        let slot = self.slot(&ActorPath::from_operator_input(id))?;
        let lives = slot
            .incarnations()
            .iter()
            .map(|life| actor_life(life, self.now))
            .collect();

        let ActorReport {
            id,
            kind,
            state,
            again_in_ms,
            ..
        } = actor_report(&slot.status(), self.now);

        Ok(Reply::json(&ActorHistory {
            id,
            kind,
            state,
            again_in_ms,
            lives,
        }))
    }

    pub(crate) fn drill(self) -> AdminResult<DrillReport> {
        self.query.expect_empty()?;
        if !self.gateway().drills.allow {
            return Err(AdminError::DrillsDisabled);
        }

        let order = DrillCommand::from_body(&self.json()?)
            .map_err(|detail| AdminError::InvalidBody { detail })?;
        let slot = self.slot(&order.actor)?;
        let drill = match order.action {
            DrillAction::Kill => Drill::Kill,
            DrillAction::Stall(stall) => Drill::Stall {
                until: Some(self.now + stall),
            },
            DrillAction::Release => Drill::Release,
        };

        let incarnation = slot.status().incarnation;
        slot.drill(drill).map_err(|state| {
            let above = self.stopped_ancestor(&order.actor);
            AdminError::ActorNotRunning {
                id: order.actor.to_string(),
                state: state.as_str(),
                above,
            }
        })?;

        log!(
            self.node.world.log(),
            Warn,
            Node,
            "drill: {} {}",
            order.action.name(),
            order.actor
        );

        let for_ms = if let DrillAction::Stall(stall) = order.action {
            Some(millis(stall))
        } else {
            None
        };

        let report = DrillReport {
            actor: order.actor.as_str().into(),
            action: order.action.name().into(),
            incarnation,
            for_ms,
        };
        Ok(Reply::json(&report).status(StatusCode::ACCEPTED))
    }

    /// Returns the stopped ancestor of an actor that is closest to the root of the supervision
    /// tree. `None` if all its ancestors are running.
    fn stopped_ancestor(&self, id: &ActorPath) -> Option<StoppedAncestor> {
        let mut views: Vec<ActorStatus> = self
            .node
            .supervision
            .statuses()
            .into_iter()
            .filter(|view| view.id != *id && view.id.covers(id))
            .collect();
        views.retain(|view| view.state != ActorState::Running);
        views.sort_by_key(|view| view.id.depth());

        let ActorStatus {
            id,
            state,
            restarts_at: until,
            ..
        } = views.into_iter().next()?;

        Some(StoppedAncestor {
            id: id.to_string(),
            state: state.as_str(),
            restarts_in: until.map(|until| until.saturating_duration_since(self.now)),
        })
    }

    fn slot(&self, id: &ActorPath) -> Result<Arc<ActorSlot>, AdminError> {
        match self.node.supervision.find(id) {
            Some(TreeEntry::Present(slot)) => Ok(slot),
            Some(TreeEntry::Removed(slot)) => {
                let ended = slot
                    .incarnations()
                    .last()
                    .and_then(|life| life.ended.clone());
                let ended = ended
                    .map(|(at, exit)| format!("{exit}, {} s ago", ago(at, self.now).as_secs()));
                Err(AdminError::ActorGone {
                    id: id.to_string(),
                    ended,
                })
            }
            None => Err(AdminError::NoActor { id: id.to_string() }),
        }
    }
}

/// One actor with its state, or with the last known state if it did not reply in time.
pub fn inspected_actor(slot: &ActorSlot, state: &ActorInspection, now: Instant) -> InspectedActor {
    let actor = actor_report(&slot.status(), now);
    match state {
        ActorInspection::Fresh(state) => InspectedActor {
            actor,
            inside: (**state).clone(),
            told_last: None,
        },
        ActorInspection::Stale(before) => {
            let told_last = before.as_ref().map(|(at, state)| EarlierActorState {
                ms_ago: millis(ago(*at, now)),
                inside: (**state).clone(),
            });
            InspectedActor {
                actor,
                inside: Value::Null,
                told_last,
            }
        }
    }
}

fn actor_report(view: &ActorStatus, now: Instant) -> ActorReport {
    ActorReport {
        id: view.id.as_str().into(),
        kind: view.kind.into(),
        depth: view.id.depth(),
        state: view.state.as_str().into(),
        again_in_ms: view
            .restarts_at
            .map(|until| millis(until.saturating_duration_since(now))),
        incarnation: view.incarnation,
        restarts: view.restarts,
        busy: view.busy.map(|ActorActivity { since, name }| ActorWork {
            with: name.into(),
            for_ms: millis(ago(since, now)),
        }),
        last: view.last_activity.map(String::from),
        mailbox: ActorMailbox {
            depth: view.depth,
            bound: view.bound,
            handled: view.handled,
            refused: view.refused,
            dropped: view.dropped,
            replaced: view.replaced,
        },
        failure: view.failure.as_ref().map(|(at, exit)| ActorFailure {
            ms_ago: millis(ago(*at, now)),
            exit: actor_exit(exit),
        }),
    }
}

/// Adds up the actors below one actor of the supervision tree: their number, those not running,
/// their restarts and their waiting messages.
fn sums<'a>(actors: impl Iterator<Item = &'a ActorStatus>) -> ActorSums {
    let mut sums = ActorSums::default();
    for view in actors {
        sums.actors += 1;
        sums.not_running += u64::from(view.state != ActorState::Running);
        sums.restarts += view.restarts;
        sums.waiting += view.depth;
    }

    sums
}

fn actor_life(life: &ActorIncarnation, now: Instant) -> ActorLife {
    let lasted = life
        .ended
        .as_ref()
        .map_or(now, |(at, _)| *at)
        .saturating_duration_since(life.started);

    ActorLife {
        incarnation: life.number,
        started_ms_ago: millis(ago(life.started, now)),
        lasted_ms: millis(lasted),
        ended_ms_ago: life.ended.as_ref().map(|(at, _)| millis(ago(*at, now))),
        exit: life.ended.as_ref().map(|(_, exit)| actor_exit(exit)),
    }
}

fn actor_exit(exit: &ExitReason) -> ActorExit {
    let during = if let ExitReason::Panicked { during, .. } = exit {
        Some(during.to_string())
    } else {
        None
    };

    ActorExit {
        how: exit.name().into(),
        failed: exit.is_failure(),
        during,
        text: exit.to_string(),
    }
}

fn ago(at: Instant, now: Instant) -> Duration {
    now.saturating_duration_since(at)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[derive(PartialEq, Eq, Debug)]
struct DrillCommand {
    actor: ActorPath,
    action: DrillAction,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
enum DrillAction {
    Kill,
    Stall(Duration),
    Release,
}

impl DrillAction {
    fn name(self) -> &'static str {
        self.into()
    }
}

/// Parses a request for a drill, which injects a fault into an actor. Checks the fields first,
/// because serde's messages would not say what they are for.
fn drill_request(body: &Value) -> Result<DrillRequest, String> {
    let fields = body
        .as_object()
        .ok_or("request body must be a JSON object such as {\"actor\": ID, \"do\": \"kill\"}")?;
    if let Some(unknown) = fields
        .keys()
        .find(|name| !["actor", "do", "for"].contains(&name.as_str()))
    {
        return Err(format!(
            "unknown field `{unknown}`; expected `actor`, `do` or `for`"
        ));
    }

    let is_text = |name: &str| body[name].is_string();
    let is_absent = |name: &str| body[name].is_null();
    if !is_text("actor") {
        return Err("`actor` must be an actor id; /v1/actors lists all actors".into());
    }
    if !is_text("for") && !is_absent("for") {
        return Err("`for` must be a duration such as \"30s\"".into());
    }

    DrillRequest::deserialize(body).map_err(|_| DRILL_ACTIONS.into())
}

impl DrillCommand {
    fn from_body(body: &Value) -> Result<Self, String> {
        let DrillRequest {
            actor,
            action,
            lasts,
        } = drill_request(body)?;
        let last = lasts
            .map(|written| config::parse_duration(&written))
            .transpose()
            .map_err(|error| format!("invalid `for`: {error}"))?;

        let does = match (action.as_str(), last) {
            ("stall", last) => DrillAction::Stall(last.unwrap_or(STALL)),
            ("kill" | "release", Some(_)) => {
                return Err("`for` is only valid with \"stall\"".into());
            }
            ("kill", None) => DrillAction::Kill,
            ("release", None) => DrillAction::Release,
            _ => return Err(DRILL_ACTIONS.into()),
        };

        match does {
            DrillAction::Stall(stall) if stall.is_zero() || stall > STALL_MAX => Err(format!(
                "`for` must be greater than 0 and at most {} s",
                STALL_MAX.as_secs()
            )),
            does => Ok(Self {
                actor: ActorPath::from_operator_input(&actor),
                action: does,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[track_caller]
    fn check(order: Value, expected: Result<DrillAction, &str>) {
        match (DrillCommand::from_body(&order), expected) {
            (Ok(order), Ok(does)) => assert_eq!(order.action, does),
            (Err(said), Err(expected)) => assert!(said.contains(expected), "{order}: {said}"),
            (read, expected) => panic!("{order}: {read:?}, not {expected:?}"),
        }
    }

    #[test]
    fn a_drill_is_read_strictly() {
        check(
            json!({ "actor": "root", "do": "kill" }),
            Ok(DrillAction::Kill),
        );
        check(
            json!({ "actor": "root", "do": "release" }),
            Ok(DrillAction::Release),
        );
        check(
            json!({ "actor": "root", "do": "stall" }),
            Ok(DrillAction::Stall(STALL)),
        );
        check(
            json!({ "actor": "root", "do": "stall", "for": "250ms" }),
            Ok(DrillAction::Stall(Duration::from_millis(250))),
        );
        check(
            json!({ "actor": "root", "do": "stall", "for": "11m" }),
            Err("at most 600 s"),
        );
        check(
            json!({ "actor": "root", "do": "stall", "for": "0s" }),
            Err("greater than 0"),
        );
        check(
            json!({ "actor": "root", "do": "stall", "for": 30 }),
            Err("a duration"),
        );
        check(
            json!({ "actor": "root", "do": "stall", "for": "soon" }),
            Err("`for`"),
        );
        check(
            json!({ "actor": "root", "do": "kill", "for": "1s" }),
            Err("only valid with"),
        );
        check(
            json!({ "actor": "root", "do": "burn" }),
            Err("`do` must be"),
        );
        check(
            json!({ "actor": "root", "do": "kill", "now": true }),
            Err("unknown field `now`"),
        );
        check(json!({ "do": "kill" }), Err("`actor` must be"));
        check(json!([]), Err("request body must be a JSON object"));
    }
}
