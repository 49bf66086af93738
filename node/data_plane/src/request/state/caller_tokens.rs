//! The tokens with which a caller has authenticated. Some services need a token of their own, which
//! shoal gets from an issuer in exchange for one of these. They are kept here and not among the
//! request's headers, so that each service gets only the token that was exchanged for it.

use crate::request::environment::RequestEnvironment;
use config::ServiceName;
use outbound::upstream_credentials::{Exchanged, SubjectToken};
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct CallerTokens {
    pub(crate) environment: Arc<RequestEnvironment>,
    pub(crate) tokens: Vec<SubjectToken>,
    /// The result of the exchange for the service that admission has chosen.
    pub(crate) exchanged: Option<(ServiceName, Exchanged)>,
}

impl CallerTokens {
    /// Returns the tokens that a request has `kept`, which are allocated when they are first needed.
    pub(crate) fn get_or_insert<'k>(
        kept: &'k mut Option<Arc<Self>>,
        environment: &Arc<RequestEnvironment>,
    ) -> &'k mut Self {
        let kept = kept.get_or_insert_with(|| {
            Arc::new(Self {
                environment: environment.clone(),
                tokens: Vec::new(),
                exchanged: None,
            })
        });
        Arc::make_mut(kept)
    }
}
