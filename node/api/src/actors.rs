//! Admin API requests and replies about actors (supervised background tasks) and drills (injected
//! faults).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The status of one actor (a supervised task of the node): its state, restarts and mailbox.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ActorReport {
    pub id: String,
    /// What the actor is for: `supervisor`, `service`, `pool` and so on.
    pub kind: String,
    /// The actor's depth below the root of the supervision tree.
    pub depth: usize,
    pub state: String,
    /// The time until its supervisor restarts the actor.
    pub again_in_ms: Option<u64>,
    /// How many times the actor has started.
    pub incarnation: u64,
    pub restarts: u64,
    pub busy: Option<ActorWork>,
    /// The kind of the actor's last message.
    pub last: Option<String>,
    pub mailbox: ActorMailbox,
    /// The actor's last recorded failure.
    pub failure: Option<ActorFailure>,
}

/// What an actor is handling at the moment, and for how long.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ActorWork {
    /// What the actor is handling: the kind of message, or `start`, `deadline`, `stall` and so on.
    pub with: String,
    pub for_ms: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ActorMailbox {
    /// The number of messages that wait in the mailbox.
    pub depth: u64,
    /// The capacity of the mailbox; 0 for an actor that takes no messages.
    pub bound: u64,
    pub handled: u64,
    /// Messages that were refused because their queue was full.
    pub refused: u64,
    /// Messages that were dropped from the actor's mailbox to make room for newer ones.
    pub dropped: u64,
    /// State updates in the actor's mailbox that were replaced by newer ones before they were
    /// handled.
    pub replaced: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ActorFailure {
    pub ms_ago: u64,
    pub exit: ActorExit,
}

/// How one run of an actor ended.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ActorExit {
    /// Why the actor's run ended, as one word, such as `panicked`.
    pub how: String,
    pub failed: bool,
    /// The kind of message during which the actor has panicked.
    pub during: Option<String>,
    pub text: String,
}

/// An entry in the list of actors: an actor's status, with totals over its descendants.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ListedActor {
    #[serde(flatten)]
    pub actor: ActorReport,
    pub below: ActorSums,
}

/// Totals over all descendants of an actor in the supervision tree.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ActorSums {
    pub actors: u64,
    pub not_running: u64,
    pub restarts: u64,
    /// The number of messages in the mailboxes of these actors.
    pub waiting: u64,
}

/// An actor with its inner state.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct InspectedActor {
    #[serde(flatten)]
    pub actor: ActorReport,
    /// The actor's inner state. Its form depends on the kind of actor, and may change with a
    /// release. Null if the actor has not answered in time.
    #[schemars(extend("nullable" = true))]
    pub inside: Value,
    /// The last known state of an actor that has not answered in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub told_last: Option<EarlierActorState>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EarlierActorState {
    pub ms_ago: u64,
    #[schemars(extend("nullable" = true))]
    pub inside: Value,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ActorHistory {
    pub id: String,
    pub kind: String,
    pub state: String,
    /// The time until its supervisor restarts the actor.
    pub again_in_ms: Option<u64>,
    /// The actor's runs from start to end, the latest last.
    pub lives: Vec<ActorLife>,
}

/// One run of an actor, from its start to its end.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ActorLife {
    /// The number of this run of the actor, from 1.
    pub incarnation: u64,
    pub started_ms_ago: u64,
    pub lasted_ms: u64,
    /// The time since this run of the actor ended. Null while it runs.
    pub ended_ms_ago: Option<u64>,
    pub exit: Option<ActorExit>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Drill")]
pub struct DrillRequest {
    #[schemars(example = &"root/limits")]
    pub actor: String,
    #[serde(rename = "do")]
    #[schemars(extend("enum" = ["kill", "stall", "release"]))]
    pub action: String,
    /// How long an injected stall of the actor lasts. At most 10m. Default: 30s.
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"1s")]
    pub lasts: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DrillReport {
    pub actor: String,
    #[serde(rename = "do")]
    pub action: String,
    /// The number of the actor's run that the drill (an injected fault) hits.
    pub incarnation: u64,
    /// How long the injected stall of the actor lasts, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
}
