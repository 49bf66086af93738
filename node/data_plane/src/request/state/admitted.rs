//! The result of admission, the stage that finds a request's route and checks the request against
//! it, for a request that has passed.

use super::{
    attempts::held_slots::HeldSlots, early_answer::EarlyAnswer, head::CheckedRequest,
    limit_result::LimitResult,
};
use actors::{credentials::identity::Identity, service::choice::Affinity};
use config::{AccountPolicy, DirectResponse, RedirectAction};
use http::{HeaderValue, uri::PathAndQuery};
use live::snapshot::{LiveDestination, LiveRoute};
use std::sync::Arc;

/// A request that has passed the admission checks of its route, such as authentication and rate
/// limits.
pub struct AdmittedRequest<'a> {
    pub checked: CheckedRequest<'a>,
    pub live_route: &'a LiveRoute,
    /// The route that the request has matched. It differs from `live_route` once the request has
    /// gone on to that route's fallback.
    pub(crate) primary_route: &'a LiveRoute,
    /// The caller's identity. `None` where the route asks for no credential, or only observes
    /// credentials.
    pub identity: Option<Arc<Identity>>,
    /// The slots that the request holds in concurrency limits.
    pub(crate) slots: HeldSlots,
    pub(crate) limit_result: LimitResult<'a>,
    pub action: ResolvedAction<'a>,
}

pub type Admission<'a> = Result<AdmittedRequest<'a>, EarlyAnswer<'a>>;

/// The route's action for one request, with the redirect's `Location` or the service and path to
/// forward to already chosen.
pub enum ResolvedAction<'a> {
    Respond(&'a DirectResponse),
    Redirect(&'a RedirectAction, HeaderValue),
    Files,
    Account(&'a Arc<AccountPolicy>),
    Forward(ForwardTarget<'a>),
}

/// The service and the path to which a request is forwarded.
pub struct ForwardTarget<'a> {
    pub to: &'a LiveDestination,
    /// The endpoint of the request's session, or the hash by which a hashing balancer chooses one.
    pub(crate) affinity: Affinity,
    /// The path and query that the endpoint receives.
    pub path: PathAndQuery,
}

impl ResolvedAction<'_> {
    /// Whether the action reads the request body. If it does not, the body is discarded.
    #[deny(
        clippy::wildcard_enum_match_arm,
        clippy::match_wildcard_for_single_variants
    )]
    pub(crate) fn reads_body(&self) -> bool {
        match self {
            Self::Forward(_) | Self::Account(_) => true,
            Self::Respond(_) | Self::Redirect(..) | Self::Files => false,
        }
    }
}
