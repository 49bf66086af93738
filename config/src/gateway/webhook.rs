//! The settings for verifying webhook signatures: the sender's signature scheme, and the signing
//! secrets.

use crate::Secret;
use http::HeaderName;
use serde::Serialize;
use std::time::Duration;

/// Svix's name for `webhook-signature`.
pub static SVIX_SIGNATURE: HeaderName = HeaderName::from_static("svix-signature");

/// The settings for verifying the signature of a webhook's body.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct WebhookPolicy {
    pub sender: WebhookSender,
    /// The webhook signing secrets; a signature by any of them is accepted. Secrets in base64 are
    /// stored without their prefix and padding.
    pub secrets: Vec<Secret>,
    /// Whether the HMAC key is the base64-decoded webhook secret instead of the secret's text.
    pub is_base64: bool,
    /// How far a webhook's signed timestamp may be from the node's clock, in both directions.
    /// GitHub and Shopify sign no time.
    #[serde(serialize_with = "super::serialize_duration")]
    pub tolerance: Duration,
}

/// The scheme by which a webhook sender, such as GitHub or Stripe, signs a body with HMAC-SHA256.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum WebhookSender {
    GitHub,
    Stripe,
    /// Standard Webhooks, also under Svix's header names.
    Standard,
    Slack,
    Shopify,
}

impl WebhookSender {
    /// Returns the header that carries this sender's webhook signatures, unless the authentication
    /// provider names another.
    pub fn header(self) -> HeaderName {
        HeaderName::from_static(match self {
            Self::GitHub => "x-hub-signature-256",
            Self::Stripe => "stripe-signature",
            Self::Standard => "webhook-signature",
            Self::Slack => "x-slack-signature",
            Self::Shopify => "x-shopify-hmac-sha256",
        })
    }
}
