//! The keys under which a queue keeps the messages of one sender apart from those of others.
//!
//! They are stored, and services see the ids that are made of them. So they keep their bytes from
//! release to release, and when a credential is renewed.

use super::{
    Caller, Proof,
    passed_values::{self, PassedValues},
};
use crate::request::values::caller_values;
use actors::credentials::identity::Credential;
use cache::key::KeyWriter;
use config::Route;
use http::{HeaderMap, HeaderName, HeaderValue};

/// The caller of a route with a queue.
pub(crate) struct MessageSender<'a> {
    /// `None` for an anonymous caller.
    pub(crate) caller: Option<Caller<'a>>,
    pub(crate) route: &'a Route,
    pub(crate) host: &'a str,
    /// The host that a trusted proxy has named in place of `host`.
    pub(crate) forwarded_host: Option<&'a HeaderValue>,
    /// The headers before the route's edits.
    pub(crate) sent_headers: &'a HeaderMap,
    /// The headers for the endpoint, and the names of those that authorisers and processors have
    /// set.
    pub(crate) headers: &'a HeaderMap,
    pub(crate) set_by_services: &'a [HeaderName],
}

impl<'a> MessageSender<'a> {
    /// Whether the sender can be told from all others, so that it cannot suppress their messages.
    pub(crate) fn is_known(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| {
            caller.is_one_caller(|proof| proof.names_caller() || proof.names_application())
        })
    }

    fn is_webhook(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| {
            let mut credentials = caller.proofs.iter().map(|it| &it.identity.credential);
            credentials.all(|credential| matches!(credential, Credential::Webhook(_)))
        })
    }

    /// Hashes the caller and all that the route passes on of it.
    pub(crate) fn key(&self) -> u128 {
        // The sender of a webhook has no credential that is rotated.
        let sender = self.route_and_caller(if self.is_webhook() {
            Caller::write_credentials
        } else {
            Caller::write_sender
        });

        let values = PassedValues::from_sender(self).values(self);
        let mut proofs = self.caller.iter().flat_map(|caller| &caller.proofs);
        if values.is_empty() && !proofs.any(Proof::is_token_without_subject) {
            return sender;
        }

        let mut writer = KeyWriter::without_secret();
        writer.add(sender.to_le_bytes());
        for (name, value) in &values {
            writer.add(name).add_optional(value.as_ref());
        }
        writer.finish()
    }

    /// Hashes the route, the caller, and the caller's values that choose where the message goes.
    fn route_and_caller(&self, write_caller: fn(&Caller<'a>, &mut KeyWriter)) -> u128 {
        let mut writer = KeyWriter::without_secret();
        writer.add(self.route.id.as_str());
        if let Some(caller) = &self.caller {
            write_caller(caller, &mut writer);
        }

        for value in self.route.choosing_values() {
            let text = match &self.caller {
                Some(caller) => caller_values::text(value, caller.identity, self.route),
                None => None,
            };
            writer.add_optional(text.as_deref());
        }

        writer.finish()
    }
}

impl Caller<'_> {
    /// Writes who may ask for the status of a message. That stays the same when the caller gets a
    /// new token, even with other scopes.
    pub(crate) fn write_status_key(&self, writer: &mut KeyWriter) {
        self.write_client(writer);
        for Proof { identity, .. } in &self.proofs {
            writer.add_optional(identity.claims.text("sub").as_deref());
        }
    }

    /// Writes the caller in a form that outlasts its API key, certificate or token.
    fn write_sender(&self, writer: &mut KeyWriter) {
        self.write_client(writer);
        for proof in &self.proofs {
            if proof.is_token_without_subject() {
                // Any other claim may name the user or the tenant.
                for (name, value) in passed_values::lasting_claims(&proof.identity.claims) {
                    writer.add(name).add(passed_values::claim_text(value));
                }
            } else {
                proof.write_lasting_id(writer);
            }
        }
    }
}

impl Proof<'_> {
    fn write_lasting_id(&self, writer: &mut KeyWriter) {
        let identity = self.identity;
        let id = match identity.credential {
            Credential::ApiKey(_) | Credential::Certificate(_) => "",
            _ => identity.credential.id(),
        };
        writer.add(&*identity.client.name).add(id);
        writer.add_optional(identity.claims.text("sub").as_deref());
    }

    /// Whether the credential is a token that says to which OAuth client it was issued.
    fn names_application(&self) -> bool {
        let policy = self.provider.token_policy();
        let claims = &self.identity.claims;
        match policy.and_then(|policy| policy.claims.client.as_deref()) {
            Some(name) => claims.text(name).is_some(),
            None => ["client_id", "azp", "appid"]
                .iter()
                .any(|name| claims.text(name).is_some()),
        }
    }
}
