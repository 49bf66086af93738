//! The tokens with which a caller has authenticated, kept for services that exchange them. They are
//! never among a request's headers, so each destination gets only what was exchanged for it.

use crate::{
    outbound::upstream_credentials::{ExchangeError, Exchanger, SubjectToken},
    request::{Rejection, environment::RequestEnvironment},
};
use config::ServiceName;
use http::{HeaderMap, header};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

#[derive(Clone)]
pub(crate) struct CallerTokens {
    environment: Arc<RequestEnvironment>,
    tokens: Vec<SubjectToken>,
}

impl CallerTokens {
    pub(in crate::request) fn add(
        kept: &mut Option<Arc<Self>>,
        token: SubjectToken,
        environment: &Arc<RequestEnvironment>,
    ) {
        let kept = kept.get_or_insert_with(|| {
            Arc::new(Self {
                environment: environment.clone(),
                tokens: Vec::new(),
            })
        });
        Arc::make_mut(kept).tokens.push(token);
    }
}

/// Gives a request the service's token for its caller, unless the route has set `Authorization`.
pub(super) async fn attach(
    (exchanger, service): (&Exchanger, &ServiceName),
    caller: Option<&Arc<CallerTokens>>,
    headers: &mut HeaderMap,
    within: Duration,
) -> Result<(), Rejection> {
    if headers.contains_key(header::AUTHORIZATION) {
        return Ok(());
    }

    let CallerTokens {
        environment,
        tokens,
    } = &**caller.ok_or(Rejection::NotExchanged)?;
    let subject = tokens
        .iter()
        .find(|token| exchanger.settings.takes_tokens_of(&token.provider))
        .ok_or(Rejection::NotExchanged)?;

    let node = (
        &*environment.pages.outbound,
        &*environment.telemetry.metrics,
        &environment.keys.issued.forgotten,
    );

    // The request's own call ends a little sooner, and records its failure. That of another request
    // may take longer.
    match timeout(
        within,
        exchanger.authorization(subject, service, within * 9 / 10, node),
    )
    .await
    {
        Ok(Ok(token)) => headers.insert(header::AUTHORIZATION, token),
        Ok(Err(ExchangeError::Refused)) => return Err(Rejection::NotExchanged),
        Ok(Err(ExchangeError::Unavailable)) | Err(_) => return Err(Rejection::NoCredentials),
    };

    Ok(())
}
