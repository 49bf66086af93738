//! Verifies the signature of a webhook's body.
//!
//! This is part of authentication, so no limit, cache, queue or action attributes an unverified
//! request to the sender. The body is put back unchanged, and later steps read it like any other.

use super::refusal::{IdentityRefusal, signature_refusal};
use crate::request::{
    features::bodies,
    state::{context::RequestContext, head::CheckedRequest},
};
use actors::credentials::{
    identity::Identity,
    webhook::{SignatureRefusal, SignedHead, WebhookVerifier},
};
use bytes::Bytes;
use config::{AuthProvider, SVIX_SIGNATURE};
use http::{HeaderName, request::Parts};
use live::auth::HeaderEdit;
use std::{sync::Arc, time::SystemTime};

/// The longest body, in bytes, that is hashed on the thread that serves the request. A longer one
/// would hold up other requests, and is hashed on another thread.
const QUICK_MAX: usize = 128 << 10;

/// Reads the signature headers of a webhook, and refuses what can be refused before the body is
/// read.
pub(super) fn read_head(
    verifier: &WebhookVerifier,
    parts: &Parts,
    checked: &CheckedRequest<'_>,
    now: SystemTime,
) -> Result<SignedHead, IdentityRefusal> {
    let head = verifier
        .read_head(&parts.headers, now)
        .map_err(signature_refusal)?;
    if checked.head.upgrade.is_some() {
        return Err(signature_refusal(SignatureRefusal::Malformed(
            "WebSocket upgrades are not supported because the signature cannot cover WebSocket \
             messages",
        )));
    }

    Ok(head)
}

/// Copies the `svix-id` header of a verified webhook to its standard name, `webhook-id`. The
/// webhook then has the same id whether it is sent with Svix's header names or with the standard
/// ones.
pub(super) fn standard_id(provider: &AuthProvider, parts: &Parts) -> Option<HeaderEdit> {
    if !provider.headers().any(|name| *name == SVIX_SIGNATURE) {
        return None;
    }

    let id = parts.headers.get("svix-id")?.clone();
    Some(HeaderEdit::AddIfAbsent(
        HeaderName::from_static("webhook-id"),
        id,
    ))
}

pub(super) async fn verify(
    verifier: &Arc<WebhookVerifier>,
    head: SignedHead,
    body: Bytes,
    context: &RequestContext,
) -> Result<Arc<Identity>, IdentityRefusal> {
    if body.len() <= QUICK_MAX {
        return verifier.verify(&head, &body).map_err(signature_refusal);
    }

    let verifier = verifier.clone();
    bodies::run_on_thread(move || verifier.verify(&head, &body), context)
        .await
        .map_err(signature_refusal)
}
