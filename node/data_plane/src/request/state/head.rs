//! What is known of a request from its head, once that has been checked.

use super::{login_visit::LoginCookies, lookup_results::LookupResults};
use crate::request::{connection::ConnectionInfo, rejection::Rejection};
use actors::credentials::identity::Identity;
use cache::outcome::CacheResult;
use config::{
    Expression, LimitName, ListenerConfig, Route, RoutingRequest, RoutingTable, SentValue,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use live::snapshot::Snapshot;
use protocol::{
    caller_address::{RequestOrigin, Scheme},
    head_checks::CheckedHead,
    request_target::{NormalPath, TargetError},
};
use std::{borrow::Cow, net::IpAddr, sync::Arc};

/// A request whose head has been checked.
pub struct CheckedRequest<'a> {
    pub head: CheckedHead,
    /// Where the request comes from: the caller's address and scheme, also behind trusted proxies.
    pub origin: RequestOrigin,
    /// The port of the listener.
    pub(crate) port: u16,
    pub path: NormalPath<'a>,
    pub(crate) query: Cow<'a, str>,
    /// Whether a credential was removed from the query. Endpoints then do not get the query's
    /// original bytes, which still contain it.
    pub is_key_removed: bool,
    /// Whether the headers that say where the request comes from, such as `X-Forwarded-For`, are in
    /// its header map. Otherwise they are among the `AddedHeaders`, which are written only when the
    /// request is sent.
    pub is_origin_written: bool,
    /// The caller's headers, cookies and parameters that the route's placeholders or expressions
    /// read. `None` if they read none.
    pub(crate) sent: Option<Box<SentValues>>,
    /// The parts of the request head, if any, that only a `transparent` route (one that passes
    /// requests on as sent) accepts.
    pub(crate) set_aside: MaybeSetAside,
    /// The path as the caller has sent it. `None` unless the route is transparent, and endpoints
    /// may read the path in several ways.
    pub(crate) sent_path: Option<Box<SentPath>>,
    /// The results of the route's CEL expressions, if later steps need any.
    pub(crate) evaluated: Option<Box<Evaluated>>,
    pub(crate) login_cookies: Option<Box<LoginCookies>>,
    /// What the cache did with the request. Known once there is a response, on a route with a
    /// cache.
    pub(crate) cache_result: Option<CacheResult>,
}

impl CheckedRequest<'_> {
    /// Writes the forwarded headers, which say where the request comes from, into `headers` for
    /// steps that read them before the endpoint does.
    pub(crate) fn write_origin(&mut self, headers: &mut HeaderMap) {
        if !std::mem::replace(&mut self.is_origin_written, true) {
            self.origin
                .write_headers(headers, self.head.authority.as_ref());
        }
    }

    pub(crate) fn lookups(&self) -> Option<&LookupResults> {
        self.evaluated.as_ref()?.lookups.as_ref()
    }

    /// Whether the endpoint gets the path as the caller has spelled it, instead of its normalised
    /// form.
    pub fn sends_path_as_sent(&self) -> bool {
        self.sent_path
            .as_ref()
            .is_some_and(|sent| sent.text.is_some())
    }

    /// Returns the parts of the request that `table` needs to find a route.
    #[inline]
    pub(crate) fn routing_request<'k>(
        &'k self,
        table: &RoutingTable,
        listener: &'k ListenerConfig,
        method: &'k Method,
        headers: &'k HeaderMap,
    ) -> RoutingRequest<'k> {
        let https = self.origin.scheme == Scheme::Https;
        RoutingRequest {
            listener: &listener.name,
            method,
            // Checking that the host is text costs as much as finding the route, so it is skipped
            // if no route looks at the host.
            host: if table.names_hosts() {
                self.head.host()
            } else {
                ""
            },
            path: self.path.match_text(),
            query: &self.query,
            headers,
            https,
            explicit_listener_only: (listener.redirect.is_some() && !https)
                || listener.gateway_port.is_some(),
        }
    }

    /// Collects the values from which the keys of limits and hashing balancers are made.
    #[inline]
    pub(crate) fn key_inputs<'k>(
        &'k self,
        headers: &'k HeaderMap,
        route: &'k Route,
        identity: Option<&'k Identity>,
    ) -> KeyInputs<'k> {
        let exempt = self
            .evaluated
            .as_ref()
            .map_or(&[][..], |evaluated| &evaluated.exempt);

        KeyInputs {
            client_ip: self.origin.client_ip,
            headers,
            host: self.head.host_bytes(),
            path: self.path.match_text(),
            route,
            identity,
            exempt,
        }
    }
}

/// What is known of an incoming request in addition to its head: its target, body length and
/// connection, and the configuration that serves it.
pub struct Arrival<'a, 's> {
    /// The request's URI. It is kept apart from the head, because values that borrow from it
    /// outlive the head.
    pub uri: &'a Uri,
    pub declared_length: Option<u64>,
    pub connection: ConnectionInfo<'a>,
    pub snapshot: &'s Snapshot,
}

/// The results of a route's CEL expressions that later steps of the request need.
#[derive(Default)]
pub(crate) struct Evaluated {
    /// The limits that do not count this request, because their `when` condition is false or
    /// another limit replaces them.
    pub(crate) exempt: Vec<LimitName>,
    /// The expressions in templates, each with its result.
    pub(crate) values: Vec<(Arc<Expression>, String)>,
    /// `None` until the route's lookups begin, which is after admission.
    pub(crate) lookups: Option<LookupResults>,
}

impl Evaluated {
    pub(crate) fn value(&self, expression: &Arc<Expression>) -> Option<&str> {
        self.values
            .iter()
            .find(|(evaluated, _)| Arc::ptr_eq(evaluated, expression))
            .map(|(_, value)| &**value)
    }
}

/// The values of one request from which the keys of limits and hashing balancers are made.
pub struct KeyInputs<'a> {
    pub client_ip: IpAddr,
    pub headers: &'a HeaderMap,
    pub host: &'a [u8],
    /// The normalised request path.
    pub path: &'a str,
    pub route: &'a Route,
    /// The caller's identity. `None` where the caller has proven nothing.
    pub identity: Option<&'a Identity>,
    /// The limits that do not apply to the request, because it does not meet their `when`
    /// condition.
    pub exempt: &'a [LimitName],
}

/// The path of a request in the caller's spelling, which a `transparent` route passes on.
#[derive(Default)]
pub(crate) struct SentPath {
    /// The path as the caller sent it, without a stripped prefix, for the endpoint. `None` if the
    /// endpoint's path is made from the normalised one.
    pub(crate) text: Option<String>,
    /// The endpoint's path as raw bytes, if the caller has sent bytes that a URI may not contain.
    /// `text` has those percent-encoded.
    pub(crate) raw: Option<Box<[u8]>>,
    /// The ways in which an endpoint may interpret an ambiguous request path. Empty unless the
    /// route has CEL expressions.
    pub(crate) readings: Vec<String>,
}

/// What the strict checks have found in a request head. A `transparent` route accepts some of it,
/// so the decision is set aside until the route is known.
#[derive(Default)]
pub(crate) struct SetAside {
    /// The rejection that the request gets unless its route is `transparent`, which relaxes the
    /// checks of the request head.
    pub(crate) refusal: Option<Rejection>,
    /// Why the path has no strict normal form.
    pub(crate) path_error: Option<TargetError>,
    /// The headers with an underscore in their name.
    pub(crate) underscored: Vec<(HeaderName, HeaderValue)>,
}

pub(crate) type MaybeSetAside = Option<Box<SetAside>>;

/// The values that a request has for the headers, cookies and query parameters that its route
/// reads.
pub(crate) struct SentValues(pub(crate) Vec<(SentValue, SentText)>);

pub(crate) struct SentText {
    /// All values of a header joined by commas, or the first non-empty value of a cookie or query
    /// parameter. `None` if it is not UTF-8.
    pub(crate) text: Option<String>,
    pub(crate) is_repeated: bool,
}
