//! Takes one order through its steps: account, order, challenge, key, certificate (RFC 8555 7).

use super::{Acme, authority::Authority, schedule::OrderFailure};
use crate::{
    protocol::tls::IssuedCertificate,
    records::acme::{AcmeGroup as _, PendingChallenge, SealedKey, StoredAccount, StoredCertificate, account_id, name_id},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use cluster::backoff::Backoff;
use config::AcmeConfig;
use http::StatusCode;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeType, Error, ExternalAccountKey, Identifier, NewAccount, NewOrder, Order,
    OrderStatus, Problem,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use std::{sync::Arc, time::Duration};

/// Between two looks at an order.
const POLLS: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));

/// The longest `Retry-After` that is waited for within an order.
const POLL_WAIT_MAX: Duration = Duration::from_secs(20);

/// How often one order repeats a step after an error that may pass.
const REPEATS_MAX: u32 = 8;

/// The longest token of a challenge. They have 43 characters or so.
const TOKEN_MAX: usize = 256;

pub(super) struct Ordering<'a> {
    pub(super) acme: &'a Acme,
    pub(super) config: &'a AcmeConfig,
    pub(super) authority: Authority,
    pub(super) name: &'a Arc<str>,
    /// The certificate that the authority has advised to renew. Such orders may be exempt from its limits.
    pub(super) replaces: Option<(String, String)>,
    /// Whether the authority has taken an order.
    pub(super) is_placed: bool,
}

impl Ordering<'_> {
    pub(super) async fn run(&mut self) -> Result<(StoredCertificate, IssuedCertificate), Error> {
        let mut order = match self.stored_account().await? {
            Some(account) => match self.place(&account).await {
                // The authority has lost or closed the account.
                Err(error) if is_problem(&error, "accountDoesNotExist") || is_problem(&error, "unauthorized") => {
                    self.place(&self.new_account().await?).await?
                }
                placed => placed?,
            },
            None => self.place(&self.new_account().await?).await?,
        };
        self.is_placed = true;
        let mut repeats = 0;
        while let Err(error) = self.prove(&mut order).await {
            self.wait_to_repeat(error, &mut repeats).await?;
        }
        self.wait_while(&mut order, OrderStatus::Pending, &mut repeats).await?;

        let key = KeyPair::generate().map_err(other)?;
        let sealed = self.seal(key.serialized_der())?;
        let mut wanted = CertificateParams::new([self.name.to_string()]).map_err(other)?;
        wanted.distinguished_name = DistinguishedName::new();
        let request = wanted.serialize_request(&key).map_err(other)?;
        while let Err(error) = order.finalize_csr(request.der()).await {
            self.wait_to_repeat(error, &mut repeats).await?;
            // The authority may have issued the certificate, and only its answer be lost.
            if order.refresh().await.is_ok_and(|state| state.status != OrderStatus::Ready) {
                break;
            }
        }
        self.wait_while(&mut order, OrderStatus::Processing, &mut repeats).await?;
        let chain = loop {
            match order.certificate().await {
                Ok(chain) => break chain.ok_or_else(|| other("the authority has not issued the certificate"))?,
                Err(error) => self.wait_to_repeat(error, &mut repeats).await?,
            }
        };
        let issued = IssuedCertificate::new(self.name, &chain, key.serialize_der())
            .map_err(|error| other(format!("what the authority has issued cannot be used: {error}")))?;
        let (host, directory, ordered_by) = (self.name.clone(), self.config.directory.clone(), self.acme.records.origin.clone());
        Ok((StoredCertificate { host, directory, ordered_by, chain, key: sealed }, issued))
    }

    pub(super) fn failure(&self, error: &Error) -> OrderFailure {
        let refusal = self.authority.latest().filter(|(status, _)| !status.is_success());
        let is_rate_limited =
            is_problem(error, "rateLimited") || refusal.is_some_and(|(status, _)| status == StatusCode::TOO_MANY_REQUESTS);
        let is_refused = refusal.is_some_and(|(status, _)| status.is_client_error()) && matches!(error, Error::Api(_));
        let text = match error {
            Error::Api(problem) => problem_text(problem),
            Error::Json(error) => format!("the answer is not one of ACME ({error}); is `directory` the URL of the directory?"),
            other => other.to_string(),
        };
        let is_counted = self.is_placed || is_refused && !is_problem(error, "badNonce");
        OrderFailure { text, is_counted, is_rate_limited, retry_after: refusal.and_then(|(_, seconds)| seconds) }
    }

    /// Returns the error unless it may pass soon. A new order would count against the authority's limits once more.
    async fn wait_to_repeat(&self, error: Error, repeats: &mut u32) -> Result<(), Error> {
        let wait = if is_problem(&error, "badNonce") { Some(Duration::ZERO) } else { repeat_wait(self.authority.latest()) };
        *repeats += 1;
        let wait = wait.filter(|_| *repeats <= REPEATS_MAX).ok_or(error)?;
        tokio::time::sleep(wait).await;
        Ok(())
    }

    /// `None` if there is none whose key this node can read.
    async fn stored_account(&self) -> Result<Option<Account>, Error> {
        let (records, id) = (&self.acme.records, account_id(&self.config.directory));
        let Some(stored) = records.acme_group::<StoredAccount>(id) else { return Ok(None) };
        let Some(key) = records.unseal(&stored.key) else { return Ok(None) };
        let (builder, contact) = (Account::builder_with_http(Box::new(self.authority.clone())), self.contact());
        let account = builder.from_parts(stored.url.clone(), key.clone().into(), self.config.directory.to_string()).await?;
        // A refused address is no reason to let a certificate end.
        let is_told = stored.contact == contact || account.update_contacts(&texts(&contact)).await.is_ok();
        // Sealed anew, so that the account outlasts a change of the pepper.
        let stored = StoredAccount { contact: if is_told { contact } else { stored.contact }, key: self.seal(&key)?, url: stored.url };
        self.acme.store(id, vec![stored.encoded()]).await.map_err(other)?;
        Ok(Some(account))
    }

    async fn new_account(&self) -> Result<Account, Error> {
        let contact = self.contact();
        let wanted = NewAccount { contact: &texts(&contact), terms_of_service_agreed: true, only_return_existing: false };
        let external = self.config.external_account.as_ref().map(|external| {
            let digits = external.key.reveal().trim_end_matches('=').replace('+', "-").replace('/', "_");
            let key = URL_SAFE_NO_PAD.decode(digits).map_err(|_| other("the key of `external_account` is not base64"))?;
            Ok::<_, Error>(ExternalAccountKey::new(external.id.to_string(), &key))
        });
        let builder = Account::builder_with_http(Box::new(self.authority.clone()));
        let (account, credentials) = builder.create(&wanted, self.config.directory.to_string(), external.transpose()?.as_ref()).await?;
        let key = self.seal(credentials.private_key().secret_pkcs8_der())?;
        let stored = StoredAccount { url: account.id().to_string(), contact: contact.clone(), key };
        self.acme.store(account_id(&self.config.directory), vec![stored.encoded()]).await.map_err(other)?;
        Ok(account)
    }

    async fn place(&self, account: &Account) -> Result<Order, Error> {
        let names = [Identifier::Dns(self.name.to_string())];
        if let Some((key, serial)) = self.replaces.clone() {
            let replaced = CertificateIdentifier { authority_key_identifier: key.into(), serial: serial.into() };
            match account.new_order(&NewOrder::new(&names).replaces(replaced)).await {
                // Another order may have replaced it, or another account have ordered it.
                Err(error) if !self.failure(&error).is_rate_limited => {}
                placed => return placed,
            }
        }
        account.new_order(&NewOrder::new(&names)).await
    }

    /// The authority is told of a challenge only when the other nodes can answer it. It asks for none if it remembers an earlier one.
    async fn prove(&self, order: &mut Order) -> Result<(), Error> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let mut challenge = authorization
                .challenge(ChallengeType::Http01)
                .ok_or_else(|| other("the authority does not offer the HTTP-01 challenge"))?;
            if challenge.token.len() > TOKEN_MAX {
                return Err(other("the token of the authority's challenge is too long"));
            }
            let pending = PendingChallenge { token: challenge.token.clone(), answer: challenge.key_authorization().as_str().to_string() };
            self.acme.store(name_id(&self.config.directory, self.name), vec![pending.encoded()]).await.map_err(other)?;
            challenge.set_ready().await?;
        }
        Ok(())
    }

    /// The caller bounds the time.
    async fn wait_while(&self, order: &mut Order, status: OrderStatus, repeats: &mut u32) -> Result<(), Error> {
        let mut polls = POLLS;
        while order.state().status == status {
            let asked = self.authority.latest().and_then(|(_, seconds)| seconds).map(Duration::from_secs);
            tokio::time::sleep(polls.next_delay().max(asked.unwrap_or_default().min(POLL_WAIT_MAX))).await;
            // Lost answers are only more polls.
            if let Some(error) = order.refresh().await.err().filter(|_| self.authority.latest().is_some()) {
                self.wait_to_repeat(error, repeats).await?;
            }
        }
        if order.state().status != OrderStatus::Invalid {
            return Ok(());
        }
        // The challenge says more than the order.
        let mut problem = order.state().error.clone();
        let mut authorizations = order.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            let challenges = authorization.refresh().await.map_or(&[][..], |state| &state.challenges);
            problem = challenges.iter().find_map(|challenge| challenge.error.clone()).or(problem);
        }
        Err(problem.map_or_else(|| other("the authority has declared the order invalid, without a reason"), Error::Api))
    }

    fn contact(&self) -> Vec<String> {
        self.config.contact.iter().map(|address| format!("mailto:{address}")).collect()
    }

    fn seal(&self, key: &[u8]) -> Result<SealedKey, Error> {
        self.acme.records.seal(key).ok_or_else(|| other("this node has not joined its cluster yet"))
    }
}

/// By the status and the `Retry-After` of the last answer, if there was one. `None` if repeating the step does not help soon.
fn repeat_wait(answer: Option<(StatusCode, Option<u64>)>) -> Option<Duration> {
    let seconds = match answer {
        None => Some(1),
        Some((status, seconds)) if status.is_server_error() => seconds.or(Some(1)),
        Some((status, seconds)) => seconds.filter(|_| status == StatusCode::TOO_MANY_REQUESTS),
    };
    seconds.map(Duration::from_secs).filter(|wait| *wait <= POLL_WAIT_MAX)
}

pub(super) fn other(error: impl ToString) -> Error {
    Error::Other(error.to_string().into())
}

fn texts(all: &[String]) -> Vec<&str> {
    all.iter().map(String::as_str).collect()
}

fn kind(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or("error")
}

fn is_problem(error: &Error, wanted: &str) -> bool {
    matches!(error, Error::Api(problem) if kind(problem) == wanted)
}

fn problem_text(problem: &Problem) -> String {
    let details = problem.detail.iter().chain(problem.subproblems.iter().filter_map(|part| part.detail.as_ref()));
    format!("the authority says `{}`: {}", kind(problem), details.map(String::as_str).collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_repeated_only_after_an_error_that_passes_soon() {
        assert_eq!(repeat_wait(None), Some(Duration::from_secs(1)));
        for (status, retry_after, expected) in [
            (503, None, Some(1)),
            (503, Some(600), None),
            (429, Some(2), Some(2)),
            (429, None, None),
            (403, Some(2), None),
            (200, None, None),
        ] {
            let answer = Some((StatusCode::from_u16(status).expect("a status"), retry_after));
            assert_eq!(repeat_wait(answer), expected.map(Duration::from_secs), "{status} {retry_after:?}");
        }
    }
}
