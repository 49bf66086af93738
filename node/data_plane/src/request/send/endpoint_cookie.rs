//! The session affinity cookie, which keeps a caller on the same endpoint. Its value is 32 hex
//! digits: a random *number* and a *mark*, of 64 bits each.
//!
//! The mark is a hash of the endpoint, keyed with the cluster's secret or, without a cluster, the
//! secret in `state_dir`. So it reveals no address, and stays valid while other endpoints come and
//! go. A node with another secret does not recognise the mark and hashes the number instead, which
//! selects the same endpoint on all nodes.
//!
//! The last bits of the number are a *tag*, a hash of the service's name. It keeps the caller on
//! the same service where a route splits its traffic among several.

use crate::request::{
    state::{
        admitted::{AdmittedRequest, ForwardTarget, ResolvedAction},
        context::RequestContext,
        prepared::PreparedForward,
    },
    values::cookies::cookies,
};
use actors::service::choice::Affinity;
use cache::key::KeyWriter;
use config::BalancePolicy;
use http::{HeaderMap, HeaderValue, header};
use live::snapshot::{LiveForward, LiveRoute, LiveService};
use protocol::caller_address::Scheme;
use std::sync::Arc;

/// The most cookies of one name that are read. A browser also sends those that other services have
/// set for shorter paths.
const COOKIES_MAX: usize = 4;

/// The bits at the end of the number that hold the tag of the service.
const TAG_MASK: u64 = 0xffff;

struct AffinityCookie {
    number: u64,
    mark: u64,
}

impl AffinityCookie {
    fn has_tag_of(&self, service: &LiveService) -> bool {
        self.number == tagged(self.number, service)
    }
}

/// Parses the cookies of this name. Those that are not a hex number are skipped.
fn read(headers: &HeaderMap, name: &str) -> impl Iterator<Item = AffinityCookie> {
    cookies(headers, name)
        .filter_map(|value| u128::from_str_radix(str::from_utf8(value).ok()?, 16).ok())
        .take(COOKIES_MAX)
        .map(|value| AffinityCookie {
            number: (value >> 64) as u64,
            mark: value as u64,
        })
}

/// Returns the mark by which a cookie names this endpoint.
pub(crate) fn mark(secret: &KeyWriter, service: &LiveService, endpoint_id: u64) -> u64 {
    secret
        .clone()
        .add("endpoint cookie")
        .add(service.service.name.as_str())
        .add(endpoint_id.to_le_bytes())
        .finish() as u64
}

/// Returns `number` with the service's tag in its last bits.
fn tagged(number: u64, service: &LiveService) -> u64 {
    let tag = cluster::stable_hash(&[service.service.name.as_str().as_bytes()]);
    (number & !TAG_MASK) | (tag & TAG_MASK)
}

/// Returns the number in the caller's session affinity cookie, or a new random one. In a traffic
/// split, it is tagged with the service.
#[cold]
pub(crate) fn number(
    headers: &HeaderMap,
    name: &str,
    service: &LiveService,
    is_split: bool,
    random: impl FnOnce() -> u64,
) -> u64 {
    match read(headers, name).next() {
        Some(cookie) if is_split => tagged(cookie.number, service),
        Some(cookie) => cookie.number,
        None => tagged(random(), service),
    }
}

/// Returns the index of the service in a traffic split that has set the caller's affinity cookie.
/// `None` if that service's weight is 0 by now, or if the split has a `sticky` key, which decides
/// instead.
pub fn side(to: &LiveForward, headers: &HeaderMap) -> Option<usize> {
    if to.sticky.is_some() {
        return None;
    }

    let mut weight_before = 0;
    for (index, side) in to.split.iter().enumerate() {
        // `upto` is the running total of the weights.
        let has_weight = side.upto > weight_before;
        weight_before = side.upto;

        if has_weight
            && let BalancePolicy::Cookie { name, .. } = &side.service.service.balance
            && read(headers, name).any(|cookie| cookie.has_tag_of(&side.service))
        {
            return Some(index);
        }
    }

    None
}

/// Whether a line of `Cookie` has only the session affinity cookie, which says nothing about who
/// the caller is.
pub(crate) fn is_alone(line: &HeaderValue, service: &LiveService) -> bool {
    let BalancePolicy::Cookie { name, .. } = &service.service.balance else {
        return false;
    };

    line.as_bytes().split(|byte| *byte == b';').all(|pair| {
        let value = pair
            .trim_ascii()
            .strip_prefix(name.as_bytes())
            .and_then(|rest| rest.strip_prefix(b"="));
        value.is_some_and(|value| value.iter().all(u8::is_ascii_hexdigit))
    })
}

/// Returns the id of the endpoint that the caller's session affinity cookie points to.
#[cold]
pub(crate) fn marked_endpoint(
    service: &LiveService,
    headers: &HeaderMap,
    secret: impl FnOnce() -> Option<KeyWriter>,
) -> Option<u64> {
    let BalancePolicy::Cookie { name, .. } = &service.service.balance else {
        return None;
    };
    let secret = secret()?;
    read(headers, name).find_map(|cookie| with_mark(service, cookie.mark, &secret))
}

/// Returns the id of the service's endpoint that has this mark.
pub(crate) fn with_mark(service: &LiveService, wanted: u64, secret: &KeyWriter) -> Option<u64> {
    service
        .endpoints
        .load()
        .ids
        .iter()
        .copied()
        .find(|id| mark(secret, service, *id) == wanted)
}

/// The id of the endpoint that has answered.
pub(crate) fn answering_endpoint(service: &LiveService, context: &RequestContext) -> Option<u64> {
    let attempt = context.attempts.last.as_ref()?;
    let endpoints = service.endpoints.load();
    endpoints
        .upstreams
        .iter()
        .zip(&endpoints.ids)
        .find(|(upstream, _)| Arc::ptr_eq(upstream, &attempt.upstream))
        .map(|(_, id)| *id)
}

/// Sets the session affinity cookie, unless the caller's cookie already points to the endpoint that
/// has answered.
pub(crate) fn set(
    headers: &mut HeaderMap,
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) {
    let service = &**forward.to.service();
    let BalancePolicy::Cookie { name, max_age_s } = &service.service.balance else {
        return;
    };
    let ResolvedAction::Forward(target) = &admitted.action else {
        return;
    };

    let Some(id) = answering_endpoint(service, context) else {
        return;
    };
    if forward.to.affinity.key() == Some(id) {
        return;
    }

    let environment = &context.connection.environment;
    let secret = environment.cache.secret.load().cookie_writer();
    let mark = mark(&secret, service, id);

    let max_age = max_age_s
        .map(|seconds| format!("; Max-Age={seconds}"))
        .unwrap_or_default();
    let ingress_attributes = admitted
        .live_route
        .route
        .object_rules()
        .and_then(|rules| rules.cookie_attributes.as_deref());

    let attributes = ingress_attributes.unwrap_or("Path=/; HttpOnly; SameSite=Lax");
    let is_https = admitted.checked.origin.scheme == Scheme::Https;
    let secure = if is_https && !attributes.ends_with("; Secure") {
        "; Secure"
    } else {
        ""
    };

    // The number from `number()`, which admission has stored as the hash for the balancer.
    let number = target.affinity.key().unwrap_or_default();
    let cookie = format!("{name}={number:016x}{mark:016x}; {attributes}{max_age}{secure}");
    headers.append(
        header::SET_COOKIE,
        config::header_text(cookie).expect("the name and the attributes were checked"),
    );
}

impl ForwardTarget<'_> {
    /// Returns how the request is bound to an endpoint. If the caller's cookie has the mark of an
    /// endpoint, that endpoint takes the place of the balancer's hash in `self.affinity`.
    #[inline]
    pub fn endpoint(
        &self,
        live: &LiveRoute,
        headers: &HeaderMap,
        secret: impl FnOnce() -> Option<KeyWriter>,
    ) -> Affinity {
        let Affinity::Prefer(_) = self.affinity else {
            return self.affinity;
        };

        // Routes from an Ingress behave like ingress-nginx, which never ejects a failing pod. So a
        // session stays at its endpoint even if that answers with errors.
        let bind = if live.route.matcher.is_of_ingress {
            Affinity::Hold
        } else {
            Affinity::Prefer
        };

        match marked_endpoint(&self.to.service, headers, secret) {
            Some(id) => bind(id),
            None => self.affinity,
        }
    }
}
