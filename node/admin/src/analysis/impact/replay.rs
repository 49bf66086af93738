//! Replays a sampled request through routing, authentication and limits under one configuration,
//! without forwarding it.
//!
//! Authentication providers give the results that were recorded with the sample, and every limit
//! and service has room. Where the sample lacks something, the request goes on as if it passed, and
//! the [`Replay`] says so.

use actors::{
    credentials::{
        api_keys::{ApiKey, KeyRefusal, RefusedApiKey},
        identity::{Client, Credential, Identity},
    },
    limiter::{Decision, LimitCheck},
    overload::Verdict,
};
use config::{
    ApiParameter, AuthMethod, AuthProvider, Expression, Importance, Input, InputForm, InputRead,
    KeyPart, LimitName, MismatchObserver, MissingKeyPolicy, ParameterPlace, ProviderName, Route,
    RouteMismatch, RoutingRequest, RoutingTable, SentValue, ServiceConfig, VersionSource,
};
use data_plane::request::{
    Admission, AdmitHooks, Arrival, AuthHooks, BanHooks, BodyHooks, CheckedRequest, ChoiceHooks,
    ConditionHooks, EarlyAnswer, ExpressionUse, ForeseenChecks, LimitHooks, LimitResult,
    MatchedRequest, OverloadHooks, PendingIdentity, Rejection, RequestFacts, ResolvedAction,
    RoutingHooks, SlotVerdict, admit,
    admit::sampling::{hidden_condition, hides_parameter},
    connection::ConnectionInfo,
    predict_for_diff,
};
use futures_util::FutureExt;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, header, request::Parts, uri::PathAndQuery,
};
use live::{
    auth::LoginAttempt,
    snapshot::{LiveProvider, LiveRoute, LiveService, Snapshot},
};
use protocol::{
    head_checks::ExtendedConnect, incoming_body::IncomingBody, request_target::query_values,
};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use telemetry::{
    request_id::RequestId,
    request_sample::{BodyShape, HiddenMatch, ProviderAnswer, SampledRequest},
};

/// The `Host` with which a sampled request is replayed if its real host was redacted.
const HIDDEN_HOST: &str = "redacted.invalid";

/// Replays sampled requests against one configuration, to find out how it would handle them.
pub(super) struct Replayer<'a> {
    pub(super) snapshot: &'a Snapshot,
    /// The authentication providers whose results, as recorded with sampled requests, are not valid
    /// for this configuration.
    outdated_providers: &'a [ProviderName],
    wall: SystemTime,
    /// A stand-in `Cookie` header for replays, with each cookie that a limit requires. `None` if no
    /// limit requires one.
    required_cookies: Option<HeaderValue>,
}

/// The result of replaying a sampled request: its outcome, and the steps that led there.
pub(super) struct Replay {
    pub(super) outcome: Outcome,
    pub(super) steps: ReplaySteps,
    /// The validation that the replayed request would have to pass. `None` unless its route
    /// validates parameters or bodies.
    pub(super) checks: Option<ForeseenChecks>,
}

pub(super) enum Outcome {
    Forward {
        service: Arc<ServiceConfig>,
        target: PathAndQuery,
    },
    /// The gateway answers the request itself: with a fixed response, a redirect, or the response
    /// to a CORS preflight.
    Answer {
        status: u16,
        location: Option<HeaderValue>,
    },
    ListenerPath,
    Refused(Rejection),
}

#[derive(Default)]
pub(super) struct ReplaySteps {
    /// The normalised host of the replayed request. It is empty, as is `path`, if the request head
    /// was refused.
    pub(super) host: String,
    pub(super) path: String,
    pub(super) route: Option<Arc<Route>>,
    pub(super) identity: Option<Arc<Identity>>,
    /// Routes that may match the replayed request, or choose its API version, by a value that was
    /// not sampled, each with that value's name.
    pub(super) open_routes: Vec<(Arc<Route>, String)>,
    /// The authentication providers whose result for the replayed request is not known.
    pub(super) open_providers: Vec<Arc<AuthProvider>>,
    /// Whether the replayed request's outcome depends on authentication providers with an unknown
    /// result (`open_providers`). The caller then counts as accepted.
    pub(super) is_caller_assumed: bool,
    /// The CEL conditions that read a request value that was not sampled, each with that value's
    /// name. They are assumed to be true.
    pub(super) open_conditions: Vec<(Arc<Expression>, String)>,
    /// The CEL condition that has refused the replayed request, with the error if the condition
    /// could not be evaluated.
    pub(super) refusing_condition: Option<(Arc<Expression>, Option<String>)>,
    /// The headers with an underscore in their name that the route lets pass.
    pub(super) underscored: Vec<HeaderName>,
    /// The limits that count the request.
    pub(super) limits: Vec<LimitName>,
}

impl<'a> Replayer<'a> {
    pub(super) fn new(
        snapshot: &'a Snapshot,
        outdated_providers: &'a [ProviderName],
        wall: SystemTime,
    ) -> Self {
        let insisting = snapshot
            .limits()
            .filter(|live| live.limit.missing == MissingKeyPolicy::Refuse);
        let cookie = |part: &KeyPart| {
            if let KeyPart::Cookie(name) = part {
                Some(format!("{name}=-"))
            } else {
                None
            }
        };

        let cookies: BTreeSet<String> = insisting
            .flat_map(|live| &live.limit.key)
            .filter_map(cookie)
            .collect();

        Self {
            snapshot,
            outdated_providers,
            wall,
            required_cookies: config::header_text(Vec::from_iter(cookies).join("; "))
                .ok()
                .filter(|cookies| !cookies.is_empty()),
        }
    }

    /// Replays a sampled request under this configuration. `None` if the configuration lacks the
    /// request's listener.
    pub(super) fn replay(&self, request: &SampledRequest) -> Option<Replay> {
        let listener = self
            .snapshot
            .gateway
            .listeners
            .iter()
            .find(|listener| listener.name == request.listener)?;
        let mut parts = self.head(request)?;
        let uri = parts.uri.clone();

        // The certificate has covered the host when the request was sampled.
        let connection = ConnectionInfo {
            listener,
            port: listener.bind.first().map_or(0, |bound| bound.port()),
            facts: request.connection,
            tls: None,
        };
        let mut kept = None;
        let arrival = Arrival {
            uri: &uri,
            declared_length: request.declared_length,
            connection,
            snapshot: self.snapshot,
        };

        let request_id = RequestId::new(UNIX_EPOCH, [0, 0]);
        let mut hooks = ReplayHooks {
            replayer: self,
            request,
            request_id,
            steps: ReplaySteps::default(),
        };
        let admission = admit(
            &mut parts,
            &mut IncomingBody::Empty,
            &arrival,
            &mut kept,
            &mut hooks,
        )
        .now_or_never()
        .expect("no hook of a replay waits");

        let has_body =
            request.declared_length != Some(0) && request.shape.get() != Some(&BodyShape::Empty);
        let is_known = |parameter: &ApiParameter| !hides(request, parameter);
        let checks = admission
            .as_ref()
            .ok()
            .and_then(|it| predict_for_diff(it, (&parts, has_body), &hooks.request_id, &is_known));

        hooks.steps.underscored = parts
            .headers
            .keys()
            .filter(|name| name.as_str().contains('_'))
            .cloned()
            .collect();

        Some(Replay {
            outcome: Outcome::from_admission(admission),
            steps: hooks.steps,
            checks,
        })
    }

    /// Whether the provider `own` of this configuration gives the same result for every credential
    /// as `other` did.
    pub(super) fn verifies_alike(&self, own: &AuthProvider, other: &AuthProvider) -> bool {
        let AuthProvider {
            header,
            query,
            cookie,
            stale_ok,
            method,
            clients,
            name: _,
            plan: _,
            mode: _,
            forwards_key: _,
            place: _,
        } = own;

        (header, query, cookie, stale_ok, method)
            == (
                &other.header,
                &other.query,
                &other.cookie,
                &other.stale_ok,
                &other.method,
            )
            && *clients == other.clients
            && !self.outdated_providers.contains(&other.name)
    }

    fn head(&self, request: &SampledRequest) -> Option<Parts> {
        let head = Request::builder()
            .method(request.method.clone())
            .version(request.version)
            .uri(&*request.target);
        let (mut parts, ()) = head.body(()).ok()?.into_parts();

        // Not UTF-8, so that it meets no condition on a value. It differs between requests, so that
        // a `sticky` split spreads them.
        let hidden = || {
            HeaderValue::from_bytes(&[b"\xff", request.random_bits.to_string().as_bytes()].concat())
        };
        for (name, value) in request.headers.iter() {
            let name = HeaderName::from_bytes(name).ok()?;
            let value = match (value, &self.required_cookies) {
                (Some(value), _) => HeaderValue::from_bytes(value),
                (None, _) if name == header::HOST => Ok(HeaderValue::from_static(HIDDEN_HOST)),
                (None, Some(cookies))
                    if name == header::COOKIE && !parts.headers.contains_key(&name) =>
                {
                    HeaderValue::from_bytes(&[cookies.as_bytes(), b"; \xff"].concat())
                }
                (None, _) => hidden(),
            };

            parts.headers.append(name, value.ok()?);
        }

        if request.method == Method::CONNECT {
            // No other CONNECT gets as far as a route.
            parts
                .extensions
                .insert(ExtendedConnect(h2::ext::Protocol::from_static("websocket")));
        }

        Some(parts)
    }
}

impl Outcome {
    fn from_admission(admission: Admission<'_>) -> Self {
        match admission.map(|admitted| admitted.action) {
            Ok(ResolvedAction::Forward(target)) => Self::Forward {
                service: target.to.service.service.clone(),
                target: target.path,
            },
            // Whether a file exists is not looked at.
            Ok(ResolvedAction::Files | ResolvedAction::Account(_)) => Self::Answer {
                status: 200,
                location: None,
            },
            Ok(ResolvedAction::Respond(respond)) => Self::Answer {
                status: respond.status,
                location: None,
            },
            Ok(ResolvedAction::Redirect(redirect, location)) => Self::Answer {
                status: redirect.status,
                location: Some(location),
            },
            Err(EarlyAnswer::RedirectToHttps { status, location }) => Self::Answer {
                status,
                location: Some(location),
            },
            Err(EarlyAnswer::Preflight { .. }) => Self::Answer {
                status: 204,
                location: None,
            },
            Err(EarlyAnswer::Page(..)) => Self::ListenerPath,
            Err(EarlyAnswer::Login(visit)) => {
                visit.refusal.map_or(Self::ListenerPath, Self::Refused)
            }
            Err(EarlyAnswer::Rejected(rejection)) => Self::Refused(rejection),
        }
    }

    /// Returns the status of the replayed request's response if the gateway refuses the request or
    /// gives a configured answer. `None` if the request is forwarded, or is for a built-in page
    /// such as a login page.
    pub(super) fn status(&self) -> Option<u16> {
        match self {
            Self::Answer { status, .. } => Some(*status),
            Self::Refused(rejection) => Some(rejection.status().as_u16()),
            Self::Forward { .. } | Self::ListenerPath => None,
        }
    }
}

struct ReplayHooks<'a> {
    replayer: &'a Replayer<'a>,
    request: &'a SampledRequest,
    request_id: RequestId,
    steps: ReplaySteps,
}

impl AdmitHooks for ReplayHooks<'_> {}

impl RequestFacts for ReplayHooks<'_> {
    fn wall_time(&self) -> SystemTime {
        self.replayer.wall
    }

    fn random_u64(&mut self) -> u64 {
        self.request.random_bits
    }

    fn request_id(&self) -> &RequestId {
        &self.request_id
    }
}

impl RoutingHooks for ReplayHooks<'_> {
    fn head_checked(&mut self, checked: &CheckedRequest<'_>) {
        (self.steps.host, self.steps.path) = (
            checked.head.host().to_string(),
            checked.path.text.to_string(),
        );
    }

    /// Finds the route of a sampled request. A match condition on a value that was redacted from
    /// the sample is never met here, so the routes that were passed over for that reason are looked
    /// at again.
    fn find_route<'t>(
        &mut self,
        table: &'t RoutingTable,
        ask: &RoutingRequest<'_>,
    ) -> Option<&'t Arc<Route>> {
        let mut passed_over = HiddenConditions {
            request: self.request,
            routes: Vec::new(),
        };
        let found = table.find(ask, &mut passed_over);

        for (route, hidden) in passed_over.routes {
            let conditions = HiddenMatch::fingerprint(&route.matcher);
            let is_met = self
                .request
                .hidden_matches
                .iter()
                .find(|known| known.conditions == conditions)
                .map(|known| known.is_met);

            let fits_path = route
                .matcher
                .path_regex
                .as_ref()
                .is_none_or(|regex| regex.is_match(ask.path));

            match is_met {
                Some(true) if fits_path => return table.as_slice().get(table.position(&route)),
                None if fits_path => self.steps.open_routes.push((route, hidden)),
                _ => {}
            }
        }

        found
    }

    fn route_found(&mut self, live: &Arc<LiveRoute>, _headers: &HeaderMap) {
        let hidden = |source: &VersionSource| match source {
            VersionSource::Header(name) => self
                .request
                .headers
                .hides(name)
                .then(|| format!("header `{name}`")),
            VersionSource::Query(name) => {
                hides_parameter(self.request, name).then(|| format!("parameter `{name}`"))
            }
            VersionSource::MediaType => {
                let mut names = [header::ACCEPT, header::CONTENT_TYPE].into_iter();
                names
                    .find(|name| self.request.headers.hides(name))
                    .map(|name| format!("header `{name}`"))
            }
            VersionSource::Path => None,
        };

        let hidden = live
            .route
            .versions
            .iter()
            .flat_map(|versions| &versions.sources)
            .find_map(hidden);
        self.steps
            .open_routes
            .extend(hidden.map(|hidden| (live.route.clone(), hidden)));
        self.steps.route = Some(live.route.clone());
    }
}

impl BodyHooks for ReplayHooks<'_> {}

impl AuthHooks for ReplayHooks<'_> {
    fn recorded_answer(&mut self, live: &LiveProvider) -> Option<ProviderAnswer> {
        let provider = &live.provider;
        let answer = match self
            .request
            .answers
            .iter()
            .find(|(asked, _)| self.replayer.verifies_alike(provider, asked))
        {
            Some((_, answer)) => answer.clone(),
            None if may_find_credential(provider, self.request) => ProviderAnswer::Unknown,
            None => ProviderAnswer::NoCredential,
        };

        if matches!(answer, ProviderAnswer::Unknown) {
            self.steps.open_providers.push(provider.clone());
        }

        Some(answer)
    }

    async fn ask_providers(
        &mut self,
        _: PendingIdentity,
        _: &MatchedRequest<'_>,
        _: &mut Parts,
        _: &mut IncomingBody,
    ) -> Result<Option<Arc<Identity>>, Rejection> {
        self.steps.is_caller_assumed = true;

        // Limits that count by client need one.
        let unknown = || {
            Arc::new(Identity::new(
                Arc::new(Client::external("-".into())),
                Credential::External("-".into()),
                Vec::new(),
                None,
            ))
        };

        Ok(Some(self.steps.identity.clone().unwrap_or_else(unknown)))
    }

    fn caller_identified(&mut self, identity: &Arc<Identity>, _is_refused: bool) {
        self.steps.identity = Some(identity.clone());
    }

    /// Refuses every API key, because sampled requests keep no keys.
    fn authenticate_key(&self, _: &[u8]) -> Result<Arc<ApiKey>, RefusedApiKey> {
        Err(RefusedApiKey {
            reason: KeyRefusal::Unknown,
            key: None,
        })
    }

    fn check_login(&self, _: &LoginAttempt) -> Result<(), Duration> {
        Ok(())
    }

    fn region_silence(&self) -> Duration {
        Duration::ZERO
    }
}

impl BanHooks for ReplayHooks<'_> {}

impl ConditionHooks for ReplayHooks<'_> {
    fn can_evaluate(&mut self, condition: &Arc<Expression>) -> bool {
        let hides = |name: &str| {
            HeaderName::try_from(name).is_ok_and(|name| self.request.headers.hides(&name))
        };

        let is_unknown = |read: &&InputRead| match &read.input {
            Input::Sent(SentValue::Header(name)) => read.form != InputForm::Presence && hides(name),
            Input::Sent(SentValue::Query(name)) => {
                read.form != InputForm::Presence && hides_parameter(self.request, name)
            }
            Input::Sent(SentValue::Cookie(_)) => hides("cookie"),
            Input::Variable(config::RequestVariable::Host) => hides("host"),
            input => input.needs_identity() && self.steps.is_caller_assumed,
        };

        let unknown = condition.reads().iter().find(is_unknown);
        self.steps
            .open_conditions
            .extend(unknown.map(|read| (condition.clone(), read.input.to_string())));

        unknown.is_none()
    }

    fn expression_evaluated(
        &mut self,
        expression: &Arc<Expression>,
        role: ExpressionUse<'_>,
        result: Result<bool, &str>,
    ) {
        if matches!(role, ExpressionUse::Require) && result != Ok(true) {
            self.steps.refusing_condition =
                Some((expression.clone(), result.err().map(str::to_string)));
        }
    }
}

impl ChoiceHooks for ReplayHooks<'_> {}

impl OverloadHooks for ReplayHooks<'_> {
    fn ask_service_load(&mut self, _: &LiveService, _: Importance, _: u64) -> Verdict {
        Verdict::Pass
    }
}

impl LimitHooks for ReplayHooks<'_> {
    fn take_slot(&mut self, check: &LimitCheck<'_>) -> SlotVerdict {
        self.steps.limits.push(check.policy.name().clone());
        SlotVerdict::Free
    }

    /// Records which limits count the replayed request, but takes no tokens. Returning `None`
    /// leaves the decision to [`Self::take_remotely`], which lets every request pass.
    fn take_from_limits(&mut self, checks: &[LimitCheck<'_>]) -> Option<Decision> {
        self.steps
            .limits
            .extend(checks.iter().map(|check| check.policy.name().clone()));
        None
    }

    async fn take_remotely(&mut self, _: &mut LimitResult<'_>) -> Result<(), Rejection> {
        Ok(())
    }

    fn peek_limits(&self, _: &[LimitCheck<'_>]) -> Option<Decision> {
        None
    }
}

/// Whether the value of an API parameter was withheld when the request was sampled.
fn hides(request: &SampledRequest, parameter: &ApiParameter) -> bool {
    match parameter.place {
        ParameterPlace::Path => false,
        ParameterPlace::Query => hides_parameter(request, &parameter.name),
        ParameterPlace::Header => {
            HeaderName::try_from(&*parameter.name).is_ok_and(|name| request.headers.hides(&name))
        }
        ParameterPlace::Cookie => request.headers.hides(&header::COOKIE),
    }
}

/// Whether the sampled request may have had a credential for this provider, such as in its header,
/// query or cookie.
fn may_find_credential(provider: &AuthProvider, request: &SampledRequest) -> bool {
    matches!(
        provider.method,
        AuthMethod::External(_) | AuthMethod::Certificate(_) | AuthMethod::Login(_)
    ) || provider
        .headers()
        .any(|name| request.headers.contains(name))
        || provider
            .query
            .as_ref()
            .is_some_and(|name| query_values(request.query(), name).next().is_some())
        || (provider.cookie.is_some() && request.headers.contains(&header::COOKIE))
}

/// Collects the routes that a sampled request fails to match because their conditions need a value
/// that was not recorded in the sample, best match first.
struct HiddenConditions<'a> {
    request: &'a SampledRequest,
    routes: Vec<(Arc<Route>, String)>,
}

impl MismatchObserver for HiddenConditions<'_> {
    fn on_mismatch(&mut self, route: &Arc<Route>, mismatch: RouteMismatch) {
        self.routes.extend(
            hidden_condition(self.request, route, mismatch).map(|hidden| (route.clone(), hidden)),
        );
    }
}
