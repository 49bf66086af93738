//! The admin API's response types for `shoal explain`, which tells how a request would be handled.
//!
//! OpenAPI 3.0 has no tuples, so pairs are described there as lists of two.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr};

/// What would happen to a request, and why.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    pub verdict: ExplainVerdict,
    /// The normalized request. Null if the head was refused before it could be parsed.
    pub understood: Option<NormalizedRequest>,
    pub listener: String,
    pub route: Option<MatchedRoute>,
    /// The result of each provider that was asked to authenticate the caller.
    #[serde(default)]
    pub auth: Vec<AuthAttempt>,
    pub others: Vec<OtherRoute>,
    /// Number of other routes that are not listed.
    pub others_left_out: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<ExplainedRule>,
    pub limits: Vec<ExplainedLimit>,
    pub service: Option<ChosenService>,
    /// The headers that the endpoint would get. Absent unless the request would be forwarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<ExplainedHead>,
    /// The setting that would let the request pass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<ExplainedCache>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<super::ExplainedBody>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answer: Vec<ExplainedAnswer>,
    /// Revision of the configuration.
    pub config: String,
    pub node: String,
    pub elapsed_us: u64,
    /// What `shoal explain` prints, if the query has `text`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

/// The headers that the endpoint would get, before a trace, a processor or a change of the body
/// adds to them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedHead {
    /// Names and values. Secrets are masked.
    #[schemars(with = "Vec<[String; 2]>")]
    pub headers: Vec<(String, String)>,
    pub changes: Vec<HeadChange>,
}

/// Something that the endpoint would not get as the caller has sent it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HeadChange {
    /// The part of the request that is altered before forwarding: `path`, `query`, or the name of a
    /// header.
    pub what: String,
    /// How the path, query or header is altered before forwarding: `dropped`, `changed` or
    /// `respelled`.
    pub how: String,
    pub why: String,
}

/// The result of one configured condition, computed value, processor, ban or mirror for the
/// explained request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedRule {
    /// The setting that the rule comes from: `require`, `when`, `process`, `ban`, `mirror`, or
    /// `request` or `response` for a computed value.
    pub key: String,
    /// The rule's CEL expression, or the name of the external processor, the ban rule or the
    /// mirror's service.
    pub text: String,
    pub place: String,
    /// The rule's result: for a condition `true`, `false` or `failed`; for a computed value `set`,
    /// `removed` or `failed`; for a processor `not_asked`; for a ban `banned` or `shadow`; for a
    /// mirror `copied` or `not_copied`.
    pub result: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// What one setting of the route would do to the response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedAnswer {
    /// The name of the route's setting: `files`, `links`, `cookies` or `errors`.
    pub key: String,
    pub effect: String,
}

/// What the cache of this node would do with the request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedCache {
    /// The result of the cache lookup: `hit`, `stale`, `miss` or `bypass`. Null if the route only
    /// purges.
    pub result: Option<String>,
    /// Which callers share a cached response: the `per` setting of the route's cache.
    pub per: Option<String>,
    /// The cache key, equal for requests that get the same response. Null where no node runs.
    pub key: Option<String>,
    /// The seconds for which the stored response stays fresh; negative once it is stale.
    pub ttl_s: Option<i64>,
    /// Whether the request has a credential, so that only a response that says `public` is stored
    /// or used.
    pub needs_public: bool,
    /// Why the request goes past the cache, or why the last response to it was not stored: as a
    /// word, and as a sentence.
    pub not_stored: Option<String>,
    pub reason: Option<String>,
    pub tags: Vec<String>,
    /// The tags that the request purges if it succeeds.
    pub purges: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ExplainVerdict {
    Forward,
    Respond {
        status: u16,
    },
    Redirect {
        status: u16,
        location: String,
    },
    /// The route would serve static files, and has no service. Whether the file exists is not
    /// checked.
    Files,
    /// The route would show or change the caller's own API keys.
    Account,
    /// The listener itself would respond, with one of the built-in endpoints in its `serve`, such
    /// as a health check.
    Health,
    /// The outcome is unknown, because it depends on an external authentication service or a slow
    /// check of the credential.
    AwaitsIdentity,
    Reject {
        status: u16,
        code: String,
        detail: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        retry_after_s: Option<u64>,
    },
}

/// The normalized request, on which all decisions are based.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NormalizedRequest {
    pub client_ip: IpAddr,
    pub scheme: String,
    pub host: String,
    pub path: String,
}

/// The route that handles the request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MatchedRoute {
    pub id: String,
    pub place: String,
    #[serde(rename = "match")]
    pub matcher: String,
    pub captures: BTreeMap<String, String>,
}

/// A route that does not handle the request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OtherRoute {
    pub id: String,
    pub place: String,
    #[serde(rename = "match")]
    pub matcher: String,
    pub how: OtherRouteReason,
    pub reason: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OtherRouteReason {
    /// The route matches too, but another route takes precedence.
    Over,
    /// The route's host and path match, but another condition does not.
    Not,
}

/// The result of one authentication provider.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AuthAttempt {
    pub provider: String,
    /// One of the results of `shoal_auth_decisions_total`.
    pub result: String,
    /// Name of the client, and id of its key.
    pub client: Option<String>,
    pub key: Option<String>,
    /// What is wrong with the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A limit of the route. Explaining takes nothing from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedLimit {
    pub name: String,
    pub answer: ExplainedLimitResult,
    pub rate: String,
    pub burst: u64,
    /// The parts of the limit's key that requests are counted by; null for a part that the request
    /// does not have.
    #[schemars(with = "Vec<[Option<String>; 2]>")]
    pub key: Vec<(String, Option<String>)>,
    /// The whole tokens left in a rate limit's bucket, or the free slots of a concurrency limit;
    /// null if the limit was not checked.
    pub remaining: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
    /// Where the limit's reported usage is counted, such as `node`.
    pub basis: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExplainedLimitResult {
    Grant,
    Refusal,
    /// The limit would refuse the request if it were not in shadow mode.
    ShadowRefusal,
    /// The limit does not apply to this request: it is for clients with another plan, or its `when`
    /// condition is false.
    Others,
    /// The request lacks a part of the key, and the limit ignores such requests.
    Skipped,
    /// The request lacks a part of the key, and the limit refuses such requests.
    Missing,
    /// The request was refused before this limit was checked.
    NotAsked,
}

/// The service that the request would be sent to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ChosenService {
    pub name: String,
    pub by: ServiceChoiceReason,
    /// The services of the route's split, with their weights.
    #[schemars(with = "Vec<[serde_json::Value; 2]>")]
    pub split: Vec<(String, u64)>,
    pub balance: String,
    /// The endpoint that would get the request at this moment.
    pub endpoint: Option<String>,
    pub endpoints: usize,
    /// The service's endpoints that load balancing would skip.
    pub left_out: Vec<ExcludedEndpoint>,
    /// Whether health is ignored because too few endpoints are healthy, in at least one group of
    /// endpoints with the same priority and distance.
    pub panic: bool,
    /// Path and query as the endpoint gets them.
    pub path: String,
    /// The method that the endpoint gets, if the route changes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// The importance of the request, if the service has `overload`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub importance: Option<String>,
    /// The gRPC method that a JSON request calls, or why it calls none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls: Option<String>,
    /// The queue in which the request waits for the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The response status for a request that is stored in the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_status: Option<u16>,
    /// Whether the body is received in full before the endpoint gets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub buffers_upload: bool,
}

/// An endpoint that gets no requests while there are others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExcludedEndpoint {
    pub endpoint: String,
    /// The endpoint's health, as `shoal upstreams` shows it.
    pub verdict: String,
    pub reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tried_in_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceChoiceReason {
    /// The route has only this service.
    Only,
    /// The route is sticky, and the caller belongs to this service.
    Sticky,
    /// The service is chosen at random from the route's weighted split.
    Chance,
}
