//! Typed calls between members, and the ways on which they travel.
//!
//! On the wire, a call is a path with a query, and its reply a status with a body. The type of a
//! call says how both are written. No path is below `/v1`, because operators can request any such
//! path of another member with a read.

use super::{ClusterNode, MemberEnvironment};
use crate::member_api::MemberAnswer;
use api::NoAnswer;
use bytes::Bytes;
use cluster::{
    backoff::Backoff,
    gossip::Membership as _,
    peers::{AskReply, AskRequest, PeerCallError},
    topology::next_hops,
};
use config::percent;
use futures_util::future::join_all;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

/// The limit on hops of a call. The longest way leads through the representatives (members that
/// connect regions) of this region, of one in between and of the member's region, and then to the
/// member.
pub(super) const HOPS: u32 = 4;

/// The timeout of a call that the member answers from memory.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The most members that are called at once on behalf of an operator.
const CALLED_MAX: usize = 128;

/// The pauses between retries. Together they outlast the first attempts of both sides to reconnect.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(150), Duration::from_millis(350));
const RETRIES: usize = 3;

const OK: u32 = 200;
const UNKNOWN: u32 = 404;
const UNREACHABLE: u32 = 504;

/// A request of one member to another. `peer_handler` lists those that a node answers.
pub(super) trait PeerCall: Sized + Send + Sync {
    /// With a slash at its end, this is the start of [`Self::path`].
    const PATH: &'static str;
    const DELIVERY: Delivery = Delivery::Relayed;
    /// With `None`, only the link's own timeout applies.
    const TIMEOUT: Option<Duration> = Some(ANSWER_TIMEOUT);

    type Reply: ReplyBody;

    fn path(&self) -> String {
        Self::PATH.into()
    }

    fn query(&self) -> String;

    fn parse(ask: &AskRequest) -> Option<Self>;

    /// Runs at the member that is called.
    fn answer(self, at: Callee<'_>) -> impl Future<Output = Answer<Self>> + Send;
}

pub(super) type Answer<C> = Result<<C as PeerCall>::Reply, Declined>;

/// How a call reaches its member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    /// To a peer, without an addressee, so that no node can forward it for one that is locked out.
    Unaddressed,
    /// Over the link to a peer.
    Direct,
    /// Also through other members.
    Relayed,
    /// Relayed, and repeated after errors other than a timeout: all connections of a node close at
    /// once when its certificate expires. Only for calls that do no harm if they arrive twice.
    Retried,
}

/// The node that answers a call.
#[derive(Clone, Copy)]
pub(super) struct Callee<'a> {
    pub(super) node: &'a ClusterNode,
    /// The peer that has delivered the call. Unless that is unaddressed, it may only have relayed it.
    pub(super) from: &'a str,
}

impl<'a> Callee<'a> {
    pub(super) fn environment(self) -> Result<&'a MemberEnvironment, Declined> {
        self.node.environment().ok_or(Declined::Starting)
    }
}

/// Why a node does not answer a call.
pub(super) enum Declined {
    /// It does not know the call, or what that is about.
    Unknown,
    Starting,
    Stopping,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error(transparent)]
    Link(#[from] PeerCallError),
    #[error("the member did not respond in time")]
    TimedOut,
    #[error("the member returned status {UNKNOWN}")]
    Unknown,
    /// The member, or one on the way to it, has sent this reason.
    #[error("{0}")]
    Failed(String),
    #[error("the member returned an invalid reply")]
    InvalidReply,
}

impl From<CallError> for NoAnswer {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unknown => Self::OlderRelease,
            other => other.to_string().into(),
        }
    }
}

impl From<Declined> for AskReply {
    fn from(why: Declined) -> Self {
        match why {
            Declined::Unknown => Self {
                status: UNKNOWN,
                ..Self::default()
            },
            Declined::Starting => unreachable_reply("node is starting"),
            Declined::Stopping => unreachable_reply("node is shutting down"),
        }
    }
}

pub(super) fn unreachable_reply(why: &str) -> AskReply {
    AskReply {
        status: UNREACHABLE,
        content_type: "text/plain; charset=utf-8".into(),
        body: format!("{why}\n").into(),
    }
}

pub(super) trait ReplyBody: Sized + Send {
    fn encode(self) -> Bytes;

    fn decode(body: Bytes) -> Option<Self>;
}

impl ReplyBody for () {
    fn encode(self) -> Bytes {
        Bytes::new()
    }

    fn decode(_: Bytes) -> Option<Self> {
        Some(())
    }
}

/// A body that another crate encodes.
impl ReplyBody for Bytes {
    fn encode(self) -> Bytes {
        self
    }

    fn decode(body: Bytes) -> Option<Self> {
        Some(body)
    }
}

pub(super) struct Json<T>(pub(super) T);

impl<T: Serialize + DeserializeOwned + Send> ReplyBody for Json<T> {
    fn encode(self) -> Bytes {
        serde_json::to_vec(&self.0).unwrap_or_default().into()
    }

    fn decode(body: Bytes) -> Option<Self> {
        serde_json::from_slice(&body).ok().map(Self)
    }
}

/// Writes a query as JSON with percent-escapes.
pub(super) fn escaped_json(value: &impl Serialize) -> String {
    percent::encode(&json!(value).to_string())
}

pub(super) fn parse_escaped_json<T: DeserializeOwned>(ask: &AskRequest) -> Option<T> {
    serde_json::from_slice(&percent::decode(ask.query.as_bytes())).ok()
}

/// Whether a request is a call of this type.
pub(super) fn is_call<C: PeerCall>(ask: &AskRequest) -> bool {
    let has_path = ask.path == C::PATH || C::PATH.ends_with('/') && ask.path.starts_with(C::PATH);
    has_path && ask.to.is_empty() == (C::DELIVERY == Delivery::Unaddressed)
}

pub(super) async fn answer<C: PeerCall>(at: Callee<'_>, ask: &AskRequest) -> AskReply {
    let Some(call) = C::parse(ask) else {
        return Declined::Unknown.into();
    };

    match call.answer(at).await {
        Ok(reply) => AskReply {
            status: OK,
            content_type: String::new(),
            body: reply.encode(),
        },
        Err(why) => why.into(),
    }
}

pub(super) fn read_reply<R: ReplyBody>(reply: AskReply) -> Result<R, CallError> {
    match reply.status {
        OK => R::decode(reply.body).ok_or(CallError::InvalidReply),
        UNKNOWN => Err(CallError::Unknown),
        _ => {
            let why = String::from_utf8_lossy(&reply.body);
            Err(CallError::Failed(why.trim_end().into()))
        }
    }
}

pub(super) fn request(member: &str, path: String, query: String, by: Delivery) -> AskRequest {
    let (to, hops_left) = match by {
        Delivery::Unaddressed => ("", 0),
        Delivery::Direct => (member, 0),
        Delivery::Relayed | Delivery::Retried => (member, HOPS),
    };

    AskRequest {
        to: to.into(),
        path,
        query,
        hops_left,
    }
}

impl ClusterNode {
    pub(super) async fn call<C: PeerCall>(
        &self,
        member: &str,
        call: &C,
    ) -> Result<C::Reply, CallError> {
        self.call_by(member, call, C::DELIVERY, C::TIMEOUT).await
    }

    /// Calls a member with another delivery or timeout than the call's own.
    pub(super) async fn call_by<C: PeerCall>(
        &self,
        member: &str,
        call: &C,
        by: Delivery,
        timeout: Option<Duration>,
    ) -> Result<C::Reply, CallError> {
        let ask = request(member, call.path(), call.query(), by);
        read_reply(self.send(member, ask, by, timeout).await?)
    }

    /// Calls the other live members at once.
    pub(super) async fn call_all<C: PeerCall<Reply = Json<Value>>>(
        &self,
        call: &C,
    ) -> Vec<MemberAnswer> {
        let members = self.other_live_members().into_iter();
        join_all(members.map(|member| self.call_for_operator(member, call))).await
    }

    /// Calls a member whose answer goes into a reply of the admin API.
    pub(super) async fn call_for_operator<C: PeerCall<Reply = Json<Value>>>(
        &self,
        member: Arc<str>,
        call: &C,
    ) -> MemberAnswer {
        let asked = self.world.wall_time();
        let reply = self.call(&member, call).await;
        MemberAnswer {
            member,
            reply: reply.map(|Json(page)| page).map_err(NoAnswer::from),
            waited: asked..self.world.wall_time(),
        }
    }

    /// Returns at most `CALLED_MAX` names.
    pub(super) fn other_live_members(&self) -> Vec<Arc<str>> {
        let view = self.gossip.view();
        let names = view.alive().map(|member| member.name.clone());
        names
            .filter(|name| *name != view.me)
            .take(CALLED_MAX)
            .collect()
    }

    /// Sends a request, and returns its reply whatever the status.
    pub(super) async fn send(
        &self,
        member: &str,
        ask: AskRequest,
        by: Delivery,
        timeout: Option<Duration>,
    ) -> Result<AskReply, CallError> {
        let sent = async {
            match by {
                Delivery::Unaddressed | Delivery::Direct => self.peers.ask(member, ask).await,
                Delivery::Relayed => self.relay(None, ask).await,
                Delivery::Retried => with_retries(|| self.relay(None, ask.clone())).await,
            }
        };

        let Some(timeout) = timeout else {
            return Ok(sent.await?);
        };
        match tokio::time::timeout(timeout + self.extra_answer_time, sent).await {
            Ok(reply) => Ok(reply?),
            Err(_elapsed) => Err(CallError::TimedOut),
        }
    }

    /// Sends a request towards its member, over the nearest peer first, until one responds. It does
    /// not go back to the peer that it came `from`.
    pub(super) async fn relay(
        &self,
        from: Option<&str>,
        ask: AskRequest,
    ) -> Result<AskReply, PeerCallError> {
        let view = self.gossip.view();
        let mut last = PeerCallError::Unknown;
        for next in next_hops(&view, &self.linked_peers(), &ask.to)
            .into_iter()
            .filter(|next| from != Some(&**next))
        {
            match self.peers.ask(&next, ask.clone()).await {
                // A node on the route has no route itself. Another one may have.
                Ok(reply) if reply.status == UNREACHABLE && *next != *ask.to => {
                    last = PeerCallError::Failed(format!(
                        "the member is unreachable, including via relay node {next}"
                    ));
                }
                Ok(reply) => return Ok(reply),
                Err(unreachable) => last = unreachable,
            }
        }

        Err(last)
    }
}

async fn with_retries<F: Future<Output = Result<AskReply, PeerCallError>>>(
    mut ask: impl FnMut() -> F,
) -> F::Output {
    let mut pauses = PAUSES;
    for _ in 0..RETRIES {
        match ask().await {
            ended @ (Ok(_) | Err(PeerCallError::TimedOut)) => return ended,
            Err(_) => tokio::time::sleep(pauses.next_delay()).await,
        }
    }

    ask().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    /// Whether the retries reach a member if the first attempts end with `failures`.
    async fn is_reached_after(failures: &[PeerCallError]) -> bool {
        let mut failures = failures.iter().cloned();
        with_retries(|| ready(failures.next().map_or(Ok(AskReply::default()), Err)))
            .await
            .is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_link_is_waited_for_briefly_and_a_silent_member_is_not_asked_again() {
        assert!(
            is_reached_after(&[
                PeerCallError::Failed("its certificate has expired".into()),
                PeerCallError::Unknown
            ])
            .await
        );
        assert!(is_reached_after(&[PeerCallError::Refused(Default::default())]).await);
        assert!(!is_reached_after(&[const { PeerCallError::Unknown }; RETRIES + 1]).await);
        assert!(!is_reached_after(&[PeerCallError::TimedOut]).await);
    }
}
