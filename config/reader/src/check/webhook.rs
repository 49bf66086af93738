//! Checks providers of type `webhook`, and the routes that name them.

use super::provider::required;
use crate::file::{ConfigReader, RouteTable, auth::ProviderTable, value::SecretEncoding};
use config::{
    AuthProvider, AuthRule, Secret, WebhookPolicy, WebhookSender, problem::codes,
    source_text::Spanned,
};
use std::sync::Arc;

/// The minimum length of a webhook secret. A shorter one can be brute-forced from one signed
/// request.
const SECRET_MIN: usize = 16;

const SECRET_PREFIX: &str = "whsec_";

pub(super) fn policy(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<WebhookPolicy> {
    let sender = required(
        table.sender.as_ref(),
        "sender",
        "\"github\", \"stripe\", \"slack\", \"shopify\" or \"standard\"",
        table,
        r,
    );

    let written = required(
        table.secret.as_ref(),
        "secret",
        "the sender's signing secret, for example `{ env = \"NAME\" }`",
        table,
        r,
    );

    let sender = sender?.value;
    let written = written?;
    if written.0.is_empty() {
        let problem = r.problems.error(
            codes::EMPTY,
            written.at,
            "`secret` is empty, so no signature can be verified",
        );
        problem.help("use `{ env = \"NAME\" }` or `{ file = \"/path\" }`");
    }

    check_keys_for_sender(table, sender, r);

    let is_base64 = if table.meta.is_written("secret_encoding") {
        table.secret_encoding.value == SecretEncoding::Base64
    } else {
        sender == WebhookSender::Standard
    };

    let is_from_stripe = sender == WebhookSender::Stripe && table.header.is_none();
    let mut secrets = Vec::new();
    for secret in &written.0 {
        // A check without the node's variables and files, as in CI, may see only a stand-in for the
        // secret, so its form is not checked.
        let secret = if !r.has_external_values() {
            secret.value.clone()
        } else if is_base64 {
            base64_secret(secret, r)
        } else {
            text_secret(secret, is_from_stripe, r)
        };
        secrets.push(secret);
    }

    Some(WebhookPolicy {
        sender,
        secrets,
        is_base64,
        tolerance: table.tolerance.value,
    })
}

/// Reports keys that have no meaning for this sender's signatures.
fn check_keys_for_sender(table: &ProviderTable, sender: WebhookSender, r: &mut ConfigReader<'_>) {
    if matches!(sender, WebhookSender::GitHub | WebhookSender::Shopify)
        && table.meta.is_written("tolerance")
    {
        let message = format!(
            "`tolerance` cannot be enforced, because {sender:?} signatures do not include a \
             timestamp"
        );
        let problem = r
            .problems
            .error(codes::CONTRADICTION, table.tolerance.at, message);
        problem.help("remove `tolerance`; the service must detect replayed requests itself");
    }

    if let Some(header) = table.header.as_ref()
        && sender == WebhookSender::Standard
    {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            header.at,
            "`header` cannot be set for Standard Webhooks, which use three fixed header names",
        );
        problem.help("remove `header`; both `webhook-*` and `svix-*` headers are accepted");
    }
}

fn text_secret(secret: &Spanned<Secret>, is_from_stripe: bool, r: &mut ConfigReader<'_>) -> Secret {
    let text = secret.reveal();
    if text.trim().is_empty() {
        r.problems.error(
            codes::EMPTY_SECRET,
            secret.at,
            "`secret` contains only whitespace",
        );
    } else if text.trim() != text {
        let problem = r.problems.warning(
            codes::ODD_SECRET,
            secret.at,
            "`secret` has leading or trailing whitespace, which is treated as part of the secret",
        );
        problem.help(
            "remove the whitespace unless the sender's secret includes it; `echo` without `-n` \
             adds a newline",
        );
    } else if is_from_stripe && !text.starts_with(SECRET_PREFIX) {
        let problem = r.problems.warning(
            codes::ODD_SECRET,
            secret.at,
            "`secret` does not look like a Stripe signing secret: expected the prefix `whsec_`",
        );
        problem.help("use the endpoint's full signing secret, not its ID or an API key");
    } else {
        check_length(text.len(), secret, r);
    }

    secret.value.clone()
}

/// Checks a base64 secret and returns its digits without prefix and padding. A decoder that skips
/// unknown characters would turn a mistyped secret into a short key.
fn base64_secret(secret: &Spanned<Secret>, r: &mut ConfigReader<'_>) -> Secret {
    let text = secret.reveal().trim();

    // Supabase shows its secrets with the version of the signature before them.
    let text = text.strip_prefix("v1,").unwrap_or(text);
    let digits = text
        .strip_prefix(SECRET_PREFIX)
        .unwrap_or(text)
        .trim_end_matches('=');

    if text.starts_with("whpk_") || text.starts_with("whsk_") {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            secret.at,
            "`secret` is an asymmetric key, but asymmetric webhook signatures are not supported",
        );
        problem.help("configure the sender to sign with a shared secret (prefix `whsec_`)");
    } else if !is_base64(digits) {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            secret.at,
            "invalid `secret`: expected base64, optionally prefixed with `whsec_`",
        );
        problem.help(
            "copy the secret again; if the sender signs with the raw text, set `secret_encoding = \
             \"text\"`",
        );
    } else {
        // Four base64 digits encode three bytes.
        check_length(digits.len() * 3 / 4, secret, r);
    }

    Secret::new(digits)
}

/// Whether the text is base64 without padding, in the standard or the URL-safe alphabet.
fn is_base64(digits: &str) -> bool {
    !digits.is_empty()
        && digits.len() % 4 != 1
        && digits
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+/-_".contains(&byte))
}

fn check_length(bytes: usize, secret: &Spanned<Secret>, r: &mut ConfigReader<'_>) {
    if bytes < SECRET_MIN {
        let message = format!(
            "`secret` is shorter than {SECRET_MIN} bytes, so it can be brute-forced from any \
             signed request"
        );
        r.problems
            .warning(codes::SHORT_WEBHOOK_SECRET, secret.at, message)
            .help(
                "generate a longer secret with `openssl rand -hex 32`, and configure it in the \
                 sender",
            );
    }
}

/// Reports route settings that cannot work with webhook signatures as authentication, such as
/// optional `auth`, `scopes` or WebSockets.
pub(super) fn check_route(
    table: &RouteTable,
    providers: &[Arc<AuthProvider>],
    rule: AuthRule,
    r: &mut ConfigReader<'_>,
) {
    let Some(webhook) = providers.iter().find(|provider| provider.is_webhook()) else {
        return;
    };
    let name = &webhook.name;

    let has_others = !providers.iter().all(|provider| provider.is_webhook());
    if let Some(auth) = table.auth.as_ref()
        && rule == AuthRule::Optional
    {
        let message = format!(
            "webhook provider `{name}` cannot be optional: a forged request could simply omit the \
             signature"
        );
        r.problems
            .error(codes::CONTRADICTION, auth.at, message)
            .help(format!(
                "to test without enforcing, set `mode = \"shadow\"` in [auth.{name}]"
            ));
    }

    if !has_others && !table.scopes.is_empty() {
        let message = format!(
            "`scopes` requires an API key or token, but provider `{name}` only verifies webhook \
             signatures"
        );
        r.problems
            .error(codes::CONTRADICTION, table.scopes.at, message)
            .help("remove `scopes`, or set `scopes = []`");
    }

    let needs_signature = !has_others || rule == AuthRule::All;
    if needs_signature && table.websocket.value && table.meta.is_written("websocket") {
        let message = format!(
            "webhook provider `{name}` cannot verify WebSocket messages, which are not signed"
        );
        r.problems
            .error(codes::CONTRADICTION, table.websocket.at, message)
            .help("serve WebSockets from a separate route with a different provider");
    }
}
