//! Takes one ACME certificate order through its steps: account, order, challenge, key, certificate
//! (RFC 8555 7).

use crate::{
    Acme,
    authority::Authority,
    schedule::{self, ATTEMPT_MAX, OrderFailure},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use cluster::backoff::Backoff;
use config::AcmeConfig;
use http::StatusCode;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error,
    ExternalAccountKey, Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use records::acme::{
    AcmeGroup as _, OpenOrder, PendingChallenge, SealedKey, StoredAccount, StoredCertificate,
    account_id, name_id,
};
use std::{sync::Arc, time::Duration};
use tls::{IssuedCertificate, TlsError, generate_key};

/// The backoff between two polls of an ACME order.
const POLLS: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));

/// The longest `Retry-After` that is waited for within an ACME order.
const POLL_WAIT_MAX: Duration = Duration::from_secs(20);

/// The limit on retries of the steps of one ACME order after transient errors.
const REPEATS_MAX: u32 = 8;

/// An ACME order that the CA does not find, or sends in an unreadable form, is given up after this
/// many attempts. One of the CA's servers may lag behind the others.
const MISSES_MAX: u32 = 3;

/// The fewest seconds between two replacements of a closed ACME account. The CA may close or refuse
/// each new one.
const ACCOUNT_INTERVAL: u64 = 24 * 3_600;

/// The longest accepted token of an ACME challenge. Usual tokens have about 43 characters.
const TOKEN_MAX: usize = 256;

pub(super) struct Ordering<'a> {
    pub(super) acme: &'a Acme,
    pub(super) config: &'a AcmeConfig,
    pub(super) authority: Authority,
    pub(super) name: &'a Arc<str>,
    /// The id of the certificate that this ACME order replaces, if the CA has advised renewing it.
    /// Such orders may be exempt from the CA's rate limits.
    pub(super) replaces: Option<(String, String)>,
    /// How many attempts in a row to get the ACME certificate have failed before this one.
    pub(super) failures: u32,
    /// The ACME order that the CA has accepted, if any. `is_hopeless` says whether it can no longer
    /// yield a certificate.
    pub(super) open: Option<OpenOrder>,
    pub(super) is_hopeless: bool,
}

/// Why an ACME order cannot go on although the CA has reported no problem.
#[derive(Debug, thiserror::Error)]
enum OrderError {
    #[error("cannot parse the order's private key")]
    UnreadableKey,
    #[error("the CA did not issue the certificate")]
    NotIssued,
    #[error("the CA issued an unusable certificate: {0}")]
    Unusable(#[source] TlsError),
    /// The decoder's error is left out, because it quotes a byte of the key.
    #[error("the `external_account` key is not valid base64")]
    AccountKey,
    #[error("the CA does not offer the HTTP-01 challenge")]
    NoChallenge,
    #[error("the CA's challenge token is too long")]
    LongToken,
    #[error("the CA marked the order invalid without giving a reason")]
    Invalid,
    #[error("this node has not joined its cluster yet")]
    NoKeyring,
}

impl Ordering<'_> {
    /// Resumes the ACME order of an earlier attempt, or places a new order and stores its URL.
    async fn begin(&mut self, repeats: &mut u32) -> Result<Order, Error> {
        let id = name_id(&self.config.directory, self.name);
        let now = self.acme.wall_seconds();
        let (account, order) = match self.stored_account().await? {
            Some((account, replaced_at)) => {
                let earlier = self.acme.records.acme_group::<OpenOrder>(id);
                self.open =
                    earlier.filter(|open| !open.url.is_empty() && open.account == account.id());
                while let Some(open) = &self.open {
                    match account.order(open.url.clone()).await {
                        Ok(order) => return Ok(order),
                        Err(error) => self.wait_to_repeat(error, repeats).await?,
                    }
                }

                match self.place(&account).await {
                    Err(error) if self.is_gone(&account, &error, replaced_at).await => {
                        self.place_with_new_account(now).await?
                    }
                    placed => (account, placed?),
                }
            }
            None => self.place_with_new_account(0).await?,
        };

        self.keep(OpenOrder {
            url: order.url().into(),
            account: account.id().into(),
            placed: now,
            key: None,
        })
        .await
        .map(|()| order)
    }

    async fn place_with_new_account(&self, replaced_at: u64) -> Result<(Account, Order), Error> {
        let account = self.new_account(replaced_at).await?;
        self.place(&account).await.map(|order| (account, order))
    }

    /// Whether `error` means that the CA has lost or closed the ACME account. The error
    /// `unauthorized` needs another request to decide, because the CA also returns it for a name
    /// that it will not issue for.
    async fn is_gone(&self, account: &Account, error: &Error, replaced_at: u64) -> bool {
        if !is_problem(error, "unauthorized")
            || self.acme.wall_seconds() < replaced_at + ACCOUNT_INTERVAL
        {
            return is_problem(error, "accountDoesNotExist");
        }

        let asked = account.update_contacts(&texts(&self.contact())).await;
        asked.is_err_and(|error| {
            is_problem(&error, "unauthorized") || is_problem(&error, "accountDoesNotExist")
        })
    }

    async fn keep(&mut self, open: OpenOrder) -> Result<(), Error> {
        let stored = self
            .acme
            .store(
                name_id(&self.config.directory, self.name),
                vec![self.open.insert(open).encoded()],
            )
            .await;
        self.is_hopeless = stored.is_err();
        stored.map_err(other)
    }

    /// Returns the private key for the ordered certificate: that of an earlier attempt, or a new
    /// one, which is stored first.
    async fn key(&mut self) -> Result<(KeyPair, SealedKey), Error> {
        let open = self.open.clone().unwrap_or_default();
        if let Some(sealed) = open.key {
            let key = self
                .acme
                .records
                .unseal(&sealed)
                .and_then(|der| KeyPair::try_from(der).ok());
            self.is_hopeless = key.is_none();
            return Ok((key.ok_or_else(|| other(OrderError::UnreadableKey))?, sealed));
        }

        let key = generate_key().map_err(other)?;
        let sealed = self.seal(key.serialized_der())?;
        self.keep(OpenOrder {
            key: Some(sealed.clone()),
            ..open
        })
        .await
        .map(|()| (key, sealed))
    }

    pub(super) async fn run(&mut self) -> Result<(StoredCertificate, IssuedCertificate), Error> {
        let mut repeats = 0;
        let mut order = self.begin(&mut repeats).await?;
        while order.state().status == OrderStatus::Pending
            && let Err(error) = self.prove(&mut order).await
        {
            self.wait_to_repeat(error, &mut repeats).await?;
        }

        self.wait_while(&mut order, OrderStatus::Pending, &mut repeats)
            .await?;

        let (key, sealed) = self.key().await?;
        let mut wanted = CertificateParams::new([self.name.to_string()]).map_err(other)?;
        wanted.distinguished_name = DistinguishedName::new();

        let request = wanted.serialize_request(&key).map_err(other)?;
        while order.state().status == OrderStatus::Ready
            && let Err(error) = order.finalize_csr(request.der()).await
        {
            self.wait_to_repeat(error, &mut repeats).await?;

            // The authority may have issued the certificate, and only its answer be lost.
            let _ = order.refresh().await;
        }

        self.wait_while(&mut order, OrderStatus::Processing, &mut repeats)
            .await?;

        let chain = loop {
            match order.certificate().await {
                Ok(chain) => break chain.ok_or_else(|| other(OrderError::NotIssued))?,
                Err(error) => self.wait_to_repeat(error, &mut repeats).await?,
            }
        };

        let issued = IssuedCertificate::new(self.name, &chain, key.serialize_der());
        self.is_hopeless = issued.is_err();

        let issued = issued.map_err(|error| other(OrderError::Unusable(error)))?;
        let host = self.name.clone();
        let directory = self.config.directory.clone();
        let ordered_by = self.acme.records.origin.clone();
        Ok((
            StoredCertificate {
                host,
                directory,
                ordered_by,
                chain,
                key: sealed,
            },
            issued,
        ))
    }

    pub(super) fn failure(&self, error: &Error) -> OrderFailure {
        let refusal = self
            .authority
            .latest()
            .filter(|(status, _)| !status.is_success());
        let is_rate_limited = is_problem(error, "rateLimited")
            || refusal.is_some_and(|(status, _)| status == StatusCode::TOO_MANY_REQUESTS);
        let is_refused = refusal.is_some_and(|(status, _)| status.is_client_error())
            && matches!(error, Error::Api(_));

        let text = match error {
            Error::Api(problem) => problem_text(problem),
            Error::Json(error) => format!(
                "invalid ACME response ({error}); check that `directory` is the CA's ACME \
                 directory URL"
            ),
            other => other.to_string(),
        };

        let is_final = is_refused && !is_problem(error, "badNonce");
        let is_missing = matches!(error, Error::Json(_))
            || refusal.is_some_and(|(status, _)| status == StatusCode::NOT_FOUND);
        let is_counted = match &self.open {
            Some(_) if is_missing => self.failures >= MISSES_MAX || self.is_given_up(),
            Some(_) => is_final && !is_rate_limited || self.is_given_up(),
            None => is_final,
        };

        OrderFailure {
            text,
            is_counted,
            is_waiting: false,
            is_rate_limited,
            retry_after: refusal.and_then(|(_, seconds)| seconds),
        }
    }

    fn is_given_up(&self) -> bool {
        self.is_hopeless
            || self.open.iter().any(|open| {
                schedule::is_too_old(open.placed, open.key.is_some(), self.acme.wall_seconds())
            })
    }

    /// Builds the failure for an attempt to get a certificate that has exceeded its time limit.
    pub(super) fn unfinished(&self) -> OrderFailure {
        let is_answering = self
            .authority
            .latest()
            .is_some_and(|(status, _)| status.is_success());

        let is_counted = self.is_given_up();
        let is_waiting = self.open.is_some() && is_answering && !self.is_given_up();
        let text = match is_waiting {
            true => "the CA is still processing the order".into(),
            false if is_counted => "order abandoned: the CA did not complete it".into(),
            false => format!(
                "timed out after {}s waiting for the CA",
                ATTEMPT_MAX.as_secs()
            ),
        };

        OrderFailure {
            text,
            is_counted,
            is_waiting,
            ..OrderFailure::default()
        }
    }

    /// Waits before a step of an ACME order is retried, or returns the error if it will not pass
    /// soon. A new order would count against the CA's rate limits again.
    async fn wait_to_repeat(&self, error: Error, repeats: &mut u32) -> Result<(), Error> {
        let wait = if is_problem(&error, "badNonce") {
            Some(Duration::ZERO)
        } else {
            repeat_wait(self.authority.latest())
        };

        *repeats += 1;
        if *repeats > REPEATS_MAX {
            return Err(error);
        }

        let wait = wait.ok_or(error)?;
        tokio::time::sleep(wait).await;

        Ok(())
    }

    /// Loads the stored ACME account, with the time when it replaced an earlier one. `None` if none
    /// is stored, if it is bound to another `external_account` than the configured one, or if this
    /// node cannot decrypt its key.
    async fn stored_account(&self) -> Result<Option<(Account, u64)>, Error> {
        let records = &self.acme.records;
        let id = account_id(&self.config.directory);

        // The account stays if `external_account` is taken away, because its key may be good for
        // one use only.
        let is_wanted = |stored: &StoredAccount| {
            self.external_id().is_empty()
                || stored.external.iter().all(|id| *id == self.external_id())
        };

        let Some(stored) = records.acme_group::<StoredAccount>(id).filter(is_wanted) else {
            return Ok(None);
        };
        let Some(key) = records.unseal(&stored.key) else {
            return Ok(None);
        };

        let builder = Account::builder_with_http(Box::new(self.authority.clone()));
        let contact = self.contact();
        let account = builder
            .from_parts(
                stored.url.clone(),
                key.clone().into(),
                self.config.directory.to_string(),
            )
            .await?;

        // A refused address is no reason to let a certificate end.
        let is_told =
            stored.contact == contact || account.update_contacts(&texts(&contact)).await.is_ok();

        // Sealed anew, so that the account outlasts a change of the pepper.
        let contact = if is_told { contact } else { stored.contact };
        let external = stored.external.or_else(|| Some(self.external_id()));
        let stored = StoredAccount {
            contact,
            external,
            key: self.seal(&key)?,
            ..stored
        };
        self.acme
            .store(id, vec![stored.encoded()])
            .await
            .map_err(other)?;

        Ok(Some((account, stored.replaced_at)))
    }

    fn external_id(&self) -> String {
        self.config
            .external_account
            .as_ref()
            .map_or(String::new(), |external| external.id.to_string())
    }

    async fn new_account(&self, replaced_at: u64) -> Result<Account, Error> {
        let contact = self.contact();
        let wanted = NewAccount {
            contact: &texts(&contact),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };

        let external = self.config.external_account.as_ref().map(|external| {
            let digits = external
                .key
                .reveal()
                .trim_end_matches('=')
                .replace('+', "-")
                .replace('/', "_");
            let key = URL_SAFE_NO_PAD
                .decode(digits)
                .map_err(|_| other(OrderError::AccountKey))?;
            Ok::<_, Error>(ExternalAccountKey::new(external.id.to_string(), &key))
        });

        let builder = Account::builder_with_http(Box::new(self.authority.clone()));
        let (account, credentials) = builder
            .create(
                &wanted,
                self.config.directory.to_string(),
                external.transpose()?.as_ref(),
            )
            .await?;

        let key = self.seal(credentials.private_key().secret_pkcs8_der())?;
        let stored = StoredAccount {
            url: account.id().to_string(),
            contact: contact.clone(),
            external: Some(self.external_id()),
            replaced_at,
            key,
        };
        self.acme
            .store(account_id(&self.config.directory), vec![stored.encoded()])
            .await
            .map_err(other)?;

        Ok(account)
    }

    async fn place(&self, account: &Account) -> Result<Order, Error> {
        let names = [Identifier::Dns(self.name.to_string())];
        if let Some((key, serial)) = self.replaces.clone() {
            let replaced = CertificateIdentifier {
                authority_key_identifier: key.into(),
                serial: serial.into(),
            };
            match account
                .new_order(&NewOrder::new(&names).replaces(replaced))
                .await
            {
                // Another order may have replaced it, or another account have ordered it.
                Err(error) if !self.failure(&error).is_rate_limited => {}
                placed => return placed,
            }
        }

        account.new_order(&NewOrder::new(&names)).await
    }

    /// Answers the order's HTTP-01 challenges. The CA is asked to validate a challenge only once
    /// the other nodes can answer it too. No challenge is needed if the CA still has a valid
    /// authorization for the name.
    async fn prove(&mut self, order: &mut Order) -> Result<(), Error> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }

            let challenge = authorization.challenge(ChallengeType::Http01);
            self.is_hopeless = challenge
                .as_ref()
                .is_none_or(|challenge| challenge.token.len() > TOKEN_MAX);
            let mut challenge = challenge.ok_or_else(|| other(OrderError::NoChallenge))?;
            if self.is_hopeless {
                return Err(other(OrderError::LongToken));
            }

            // An earlier attempt has asked for it.
            if challenge.status != ChallengeStatus::Pending {
                continue;
            }

            let pending = PendingChallenge {
                token: challenge.token.clone(),
                answer: challenge.key_authorization().as_str().to_string(),
            };
            self.acme
                .store(
                    name_id(&self.config.directory, self.name),
                    vec![pending.encoded()],
                )
                .await
                .map_err(other)?;
            challenge.set_ready().await?;
        }

        Ok(())
    }

    /// Polls an order while it has `status`, and fails if it becomes invalid. The calling function
    /// has to limit the time.
    async fn wait_while(
        &mut self,
        order: &mut Order,
        status: OrderStatus,
        repeats: &mut u32,
    ) -> Result<(), Error> {
        let mut polls = POLLS;
        while order.state().status == status {
            let asked = self
                .authority
                .latest()
                .and_then(|(_, seconds)| seconds)
                .map(Duration::from_secs);
            tokio::time::sleep(
                polls
                    .next_delay()
                    .max(asked.unwrap_or_default().min(POLL_WAIT_MAX)),
            )
            .await;

            // Lost answers are only more polls.
            if let Some(error) = order.refresh().await.err()
                && self.authority.latest().is_some()
            {
                self.wait_to_repeat(error, repeats).await?;
            }
        }

        if order.state().status != OrderStatus::Invalid {
            return Ok(());
        }
        self.is_hopeless = true;

        // The challenge says more than the order.
        let mut problem = order.state().error.clone();
        let mut authorizations = order.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            let challenges = authorization
                .refresh()
                .await
                .map_or(&[][..], |state| &state.challenges);
            problem = challenges
                .iter()
                .find_map(|challenge| challenge.error.clone())
                .or(problem);
        }

        Err(problem.map_or_else(|| other(OrderError::Invalid), Error::Api))
    }

    fn contact(&self) -> Vec<String> {
        self.config
            .contact
            .iter()
            .map(|address| format!("mailto:{address}"))
            .collect()
    }

    fn seal(&self, key: &[u8]) -> Result<SealedKey, Error> {
        self.acme
            .records
            .seal(key)
            .ok_or_else(|| other(OrderError::NoKeyring))
    }
}

/// Returns how long to wait before repeating a step, by the status and `Retry-After` of the CA's
/// last response. `None` if repeating does not help soon.
fn repeat_wait(answer: Option<(StatusCode, Option<u64>)>) -> Option<Duration> {
    let seconds = match answer {
        None => Some(1),
        Some((status, seconds)) if status.is_server_error() || status == StatusCode::NOT_FOUND => {
            seconds.or(Some(1))
        }
        Some((status, seconds)) => {
            if status == StatusCode::TOO_MANY_REQUESTS {
                seconds
            } else {
                None
            }
        }
    };

    seconds
        .map(Duration::from_secs)
        .filter(|wait| *wait <= POLL_WAIT_MAX)
}

pub(super) fn other(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Other(Box::new(error))
}

fn texts(all: &[String]) -> Vec<&str> {
    all.iter().map(String::as_str).collect()
}

fn kind(problem: &Problem) -> &str {
    problem
        .r#type
        .as_deref()
        .and_then(|urn| urn.rsplit(':').next())
        .unwrap_or("error")
}

fn is_problem(error: &Error, wanted: &str) -> bool {
    matches!(error, Error::Api(problem) if kind(problem) == wanted)
}

fn problem_text(problem: &Problem) -> String {
    let details = problem.detail.iter().chain(
        problem
            .subproblems
            .iter()
            .filter_map(|part| part.detail.as_ref()),
    );
    format!(
        "the CA returned error `{}`: {}",
        kind(problem),
        details.map(String::as_str).collect::<Vec<_>>().join("; ")
    )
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
            (404, None, Some(1)),
            (429, None, None),
            (403, Some(2), None),
            (200, None, None),
        ] {
            let answer = Some((StatusCode::from_u16(status).expect("a status"), retry_after));
            assert_eq!(
                repeat_wait(answer),
                expected.map(Duration::from_secs),
                "{status} {retry_after:?}"
            );
        }
    }
}
