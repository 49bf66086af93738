//! How shoal authenticates as an OAuth client at an issuer, for logins, introspection and all
//! requests for tokens: with a client secret, a certificate or a workload identity.

use crate::{
    http_client::HttpResponse,
    upstream_credentials::{basic_authorization, encoded, post_form},
};
use actors::credentials::token_verifier::ASSERTION_TYPE;
use aws_lc_rs::digest;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL};
use bytes::Bytes;
use cluster::{World, offload};
use config::{ClientAssertion, ClientRegistration, Secret, SecretPlace, unix_seconds};
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::Full;
use rustls::{SignatureScheme, sign::Signer};
use serde_json::{Value, json};
use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::SystemTime,
};
use tls::{ReadFile, TlsError, certified_key};

/// How long a JWT client assertion is valid, in seconds.
const ASSERTION_LIFE: u64 = 300;
/// How far the issuer's clock may be behind, in seconds. A client assertion's `nbf` is backdated by
/// this much.
const CLOCK_BEHIND_MAX: u64 = 60;

#[derive(PartialEq)]
pub enum ClientProof {
    /// A public OAuth client, which sends no credentials.
    None,
    Secret(Secret),
    Certificate(AssertionSigner),
    /// The client authenticates with the workload identity token in this file, which is replaced
    /// about every hour.
    WorkloadIdentity(PathBuf),
}

pub struct AssertionSigner {
    /// The encoded JWT header of each OAuth client assertion, which identifies the signing
    /// certificate.
    header: String,
    signer: Box<dyn Signer>,
    file: PathBuf,
    not_after: SystemTime,
    /// Whether the last accepted assertion had the issuer's name as its `aud`, and not the URL.
    names_issuer: AtomicBool,
}

/// An endpoint of an issuer, and how shoal is registered there.
#[derive(Clone, Copy)]
pub struct IssuerEndpoint<'a> {
    pub url: &'a str,
    /// The issuer's name, if it is known.
    pub issuer: Option<&'a str>,
    pub client: &'a ClientRegistration,
    /// Where the issuer prefers a secret, unless `client` says otherwise.
    pub secret_in: SecretPlace,
}

pub enum PostError<E> {
    /// The text tells operators why shoal cannot prove who it is.
    NoCredentials(String),
    Address(http::Error),
    Send(E),
}

/// The client credentials that one token request carries.
#[derive(Default)]
pub struct PresentedProof {
    authorization: Option<HeaderValue>,
    fields: Vec<(&'static str, String)>,
    /// The secret part of the OAuth client credentials, which must not appear in any error message.
    pub secret: Option<String>,
}

impl PartialEq for AssertionSigner {
    fn eq(&self, other: &Self) -> bool {
        self.header == other.header
    }
}

impl ClientProof {
    /// Blocks on files.
    pub fn prepare(
        client: &ClientRegistration,
        is_entra: bool,
        read: ReadFile<'_>,
    ) -> Result<Self, TlsError> {
        Ok(match &client.client_assertion {
            None => client
                .client_secret
                .clone()
                .map_or(Self::None, Self::Secret),
            Some(ClientAssertion::WorkloadIdentity { token_file }) => {
                Self::WorkloadIdentity(token_file.clone())
            }
            Some(ClientAssertion::Certificate { cert, key, key_id }) => Self::Certificate(
                AssertionSigner::read(cert, key, key_id.as_deref(), is_entra, read)?,
            ),
        })
    }

    /// Posts a form to an issuer with the client's credentials, by `send`. Also returns those
    /// credentials, for the message about a failure.
    ///
    /// Issuers disagree on the `aud` of a signed assertion: Okta takes only the URL, and those
    /// under FAPI 2.0 take only their own name. So a refused assertion is sent again in the other
    /// form, and the form that passes comes first from then on.
    pub async fn post<E, Sent: Future<Output = Result<HttpResponse, E>>>(
        &self,
        to: IssuerEndpoint<'_>,
        fields: &[(&str, &str)],
        world: &dyn World,
        send: impl Fn(Request<Full<Bytes>>) -> Sent,
    ) -> Result<(HttpResponse, PresentedProof), PostError<E>> {
        let (mut audience, mut other_audience) = self.audiences(to);
        loop {
            let presented = self.show(to, audience, world).await;
            let presented = presented.map_err(PostError::NoCredentials)?;
            let request = presented.post(to.url, fields).map_err(PostError::Address)?;
            let response = send(request).await.map_err(PostError::Send)?;

            let members = serde_json::from_slice(&response.body).unwrap_or_default();
            if refuses_client(response.status, &members) {
                if let Some(other) = other_audience.take() {
                    audience = other;
                    continue;
                }
            } else if let Self::Certificate(signer) = self
                && !response.status.is_server_error()
            {
                signer.names_issuer.store(audience != to.url, Relaxed);
            }

            return Ok((response, presented));
        }
    }

    /// Returns the `aud` to try first, and the one to try if the issuer refuses that.
    fn audiences<'a>(&self, to: IssuerEndpoint<'a>) -> (&'a str, Option<&'a str>) {
        match (self, to.issuer) {
            (Self::Certificate(signer), Some(issuer)) if signer.names_issuer.load(Relaxed) => {
                (issuer, Some(to.url))
            }
            (Self::Certificate(_), Some(issuer)) => (to.url, Some(issuer)),
            _ => (to.url, None),
        }
    }

    /// Returns the client credentials for one request. `Err` tells operators why there are none.
    async fn show(
        &self,
        to: IssuerEndpoint<'_>,
        audience: &str,
        world: &dyn World,
    ) -> Result<PresentedProof, String> {
        let client = to.client;
        let id = &*client.client_id;
        Ok(match self {
            Self::None => PresentedProof {
                fields: vec![("client_id", id.into())],
                ..PresentedProof::default()
            },
            Self::Secret(secret) => {
                PresentedProof::from_secret(id, secret, client.secret_in.unwrap_or(to.secret_in))
            }
            Self::Certificate(signer) => {
                PresentedProof::from_assertion(id, &signer.sign(id, audience, world)?)
            }
            Self::WorkloadIdentity(file) => {
                PresentedProof::from_assertion(id, &read_assertion(file, world).await?)
            }
        })
    }

    /// Returns the file of the certificate, and when it expires.
    pub fn certificate(&self) -> Option<(&Path, SystemTime)> {
        if let Self::Certificate(signer) = self {
            Some((&signer.file, signer.not_after))
        } else {
            None
        }
    }
}

impl PresentedProof {
    pub(crate) fn from_secret(client_id: &str, secret: &Secret, place: SecretPlace) -> Self {
        let (authorization, fields) = match place {
            // RFC 6749, section 2.3.1 has both parts escaped before they are joined.
            SecretPlace::Header => (
                Some(basic_authorization(
                    &encoded(client_id),
                    &encoded(secret.reveal()),
                )),
                Vec::new(),
            ),
            SecretPlace::Body => (
                None,
                vec![
                    ("client_id", client_id.into()),
                    ("client_secret", secret.reveal().into()),
                ],
            ),
        };

        Self {
            authorization,
            fields,
            secret: Some(secret.reveal().into()),
        }
    }

    pub(crate) fn from_assertion(client_id: &str, assertion: &str) -> Self {
        let fields = [
            ("client_id", client_id),
            ("client_assertion_type", ASSERTION_TYPE),
            ("client_assertion", assertion),
        ];
        Self {
            authorization: None,
            fields: fields.map(|(name, value)| (name, value.into())).into(),
            secret: Some(assertion.into()),
        }
    }

    /// Builds a POST of a form with these credentials.
    pub fn post(&self, url: &str, fields: &[(&str, &str)]) -> http::Result<Request<Full<Bytes>>> {
        let own = self
            .fields
            .iter()
            .map(|(name, value)| (*name, value.as_str()));
        let mut request = post_form(url, &fields.iter().copied().chain(own).collect::<Vec<_>>())?;
        request.headers_mut().extend(
            self.authorization
                .clone()
                .map(|value| (header::AUTHORIZATION, value)),
        );

        Ok(request)
    }

    /// Returns what to add to the message when the issuer does not accept these credentials.
    pub fn advice(&self) -> &'static str {
        if self.authorization.is_some() {
            "; if the client is registered with `client_secret_post`, set `secret_in = \"body\"`"
        } else {
            ""
        }
    }

    /// Describes a failed request that had a caller's token. Only error codes are quoted: a
    /// description may repeat the token in any form.
    pub fn describe_failure(&self, status: StatusCode, members: &Value) -> String {
        let is_code = |text: &&str| {
            text.len() <= 40
                && text
                    .bytes()
                    .all(|byte| byte.is_ascii_lowercase() || byte == b'_')
        };

        let code = members["error"]
            .as_str()
            .filter(is_code)
            .map_or(String::new(), |code| format!(": {code}"));

        let of_entra = members["error_codes"][0]
            .as_u64()
            .map_or(String::new(), |number| format!(" (AADSTS{number})"));
        let advice = if refuses_client(status, members) {
            format!(
                "; `client_id` or its credentials were rejected{}",
                self.advice()
            )
        } else {
            String::new()
        };

        format!(
            "the issuer returned status {}{code}{of_entra}{advice}",
            status.as_u16()
        )
    }
}

impl AssertionSigner {
    /// Reads the certificate and RSA key that sign client assertions. Entra ID documents PS256, and
    /// other issuers all take RS256.
    fn read(
        cert: &Path,
        key: &Path,
        key_id: Option<&str>,
        is_entra: bool,
        read: ReadFile<'_>,
    ) -> Result<Self, TlsError> {
        let (certified, not_after) = certified_key(cert, key, read)?;
        let (algorithm, scheme) = if is_entra {
            ("PS256", SignatureScheme::RSA_PSS_SHA256)
        } else {
            ("RS256", SignatureScheme::RSA_PKCS1_SHA256)
        };

        let signer = certified
            .key
            .choose_scheme(&[scheme])
            .ok_or(TlsError::NotRsa { file: key.into() })?;

        let thumbprint = BASE64URL.encode(digest::digest(&digest::SHA256, &certified.cert[0]));
        let mut header = json!({ "alg": algorithm, "typ": "JWT", "x5t#S256": thumbprint });
        if let Some(id) = key_id {
            header["kid"] = id.into();
        }

        Ok(Self {
            header: BASE64URL.encode(header.to_string()),
            names_issuer: AtomicBool::new(false),
            signer,
            file: cert.into(),
            not_after,
        })
    }

    /// Signs a JWT client assertion (RFC 7523, section 3).
    fn sign(&self, client_id: &str, audience: &str, world: &dyn World) -> Result<String, String> {
        let now = unix_seconds(world.wall_time());
        let claims = json!({
            "iss": client_id,
            "sub": client_id,
            "aud": audience,
            "jti": format!("{:016x}{:016x}", world.random_u64(), world.random_u64()),
            "iat": now,
            "nbf": now.saturating_sub(CLOCK_BEHIND_MAX),
            "exp": now + ASSERTION_LIFE,
        });

        let signed = format!("{}.{}", self.header, BASE64URL.encode(claims.to_string()));
        let signature = self.signer.sign(signed.as_bytes()).map_err(|error| {
            format!("cannot sign the client assertion with the certificate's key: {error}")
        })?;

        Ok(format!("{signed}.{}", BASE64URL.encode(signature)))
    }
}

/// Whether an issuer's answer says that it does not accept shoal's credentials.
fn refuses_client(status: StatusCode, members: &Value) -> bool {
    status == StatusCode::UNAUTHORIZED || members["error"] == "invalid_client"
}

pub(crate) async fn read_assertion(file: &Path, world: &dyn World) -> Result<String, String> {
    let disk = world.disk();
    let path = file.to_owned();
    let unusable = |why: &str| {
        format!(
            "cannot read the workload identity token from {}: {why}",
            file.display()
        )
    };

    let content = offload(world, move || disk.read(&path))
        .await
        .map_err(|error| unusable(&error.to_string()))?;

    match str::from_utf8(&content).map(str::trim) {
        Ok("") | Err(_) => Err(unusable("the file is empty or not valid UTF-8")),
        Ok(token) => Ok(token.into()),
    }
}
