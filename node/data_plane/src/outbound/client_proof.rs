//! How shoal authenticates as an OAuth client at an issuer, for logins, introspection and all
//! requests for tokens: with a client secret, a certificate or a workload identity.

use crate::{
    outbound::upstream_credentials::{basic_authorization, encoded, post_form},
    protocol::tls::{ReadFile, TlsError, certified_key},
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
    time::SystemTime,
};

/// How long a JWT client assertion is valid, in seconds.
const ASSERTION_LIFE: u64 = 300;
/// How far the issuer's clock may be behind, in seconds. A client assertion's `nbf` is backdated by
/// this much.
const CLOCK_BEHIND_MAX: u64 = 60;

#[derive(PartialEq)]
pub(crate) enum ClientProof {
    /// A public OAuth client, which sends no credentials.
    None,
    Secret(Secret),
    Certificate(AssertionSigner),
    /// The client authenticates with the workload identity token in this file, which is replaced
    /// about every hour.
    WorkloadIdentity(PathBuf),
}

pub(crate) struct AssertionSigner {
    /// The encoded JWT header of each OAuth client assertion, which identifies the signing
    /// certificate.
    header: String,
    signer: Box<dyn Signer>,
    file: PathBuf,
    not_after: SystemTime,
}

/// The client credentials that one token request carries.
#[derive(Default)]
pub(crate) struct ShownProof {
    authorization: Option<HeaderValue>,
    fields: Vec<(&'static str, String)>,
    /// The secret part of the OAuth client credentials, which must not appear in any error message.
    pub(crate) secret: Option<String>,
}

impl PartialEq for AssertionSigner {
    fn eq(&self, other: &Self) -> bool {
        self.header == other.header
    }
}

impl ClientProof {
    /// Blocks on files.
    pub(crate) fn prepare(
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
            Some(ClientAssertion::Certificate { cert, key }) => {
                Self::Certificate(AssertionSigner::read(cert, key, is_entra, read)?)
            }
        })
    }

    /// Returns the client credentials for one request to `url`, which prefers secrets in the
    /// `usual` place. `Err` tells operators why there are none.
    pub(crate) async fn show(
        &self,
        client: &ClientRegistration,
        url: &str,
        usual: SecretPlace,
        world: &dyn World,
    ) -> Result<ShownProof, String> {
        let id = &*client.client_id;
        Ok(match self {
            Self::None => ShownProof {
                fields: vec![("client_id", id.into())],
                ..ShownProof::default()
            },
            Self::Secret(secret) => {
                ShownProof::of_secret(id, secret, client.secret_in.unwrap_or(usual))
            }
            Self::Certificate(signer) => {
                ShownProof::of_assertion(id, &signer.sign(id, url, world)?)
            }
            Self::WorkloadIdentity(file) => {
                ShownProof::of_assertion(id, &read_assertion(file, world).await?)
            }
        })
    }

    /// Returns the file of the certificate, and when it expires.
    pub(crate) fn certificate(&self) -> Option<(&Path, SystemTime)> {
        if let Self::Certificate(signer) = self {
            Some((&signer.file, signer.not_after))
        } else {
            None
        }
    }
}

impl ShownProof {
    pub(crate) fn of_secret(client_id: &str, secret: &Secret, place: SecretPlace) -> Self {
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

    pub(crate) fn of_assertion(client_id: &str, assertion: &str) -> Self {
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
    pub(crate) fn post(
        &self,
        url: &str,
        fields: &[(&str, &str)],
    ) -> http::Result<Request<Full<Bytes>>> {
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
    pub(crate) fn advice(&self) -> &'static str {
        if self.authorization.is_some() {
            "; a client that is registered with `client_secret_post` needs secret_in = \"body\""
        } else {
            ""
        }
    }

    /// Describes a failed request that had a caller's token. Only error codes are quoted: a
    /// description may repeat the token in any form.
    pub(crate) fn describe_failure(&self, status: StatusCode, members: &Value) -> String {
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
        let is_client_refused =
            status == StatusCode::UNAUTHORIZED || members["error"] == "invalid_client";
        let advice = if is_client_refused {
            format!(
                "; it does not accept `client_id` with its credentials{}",
                self.advice()
            )
        } else {
            String::new()
        };

        format!("it answers {}{code}{of_entra}{advice}", status.as_u16())
    }
}

impl AssertionSigner {
    /// Reads the certificate and RSA key that sign client assertions. Entra ID documents PS256, and
    /// other issuers all take RS256.
    fn read(cert: &Path, key: &Path, is_entra: bool, read: ReadFile<'_>) -> Result<Self, TlsError> {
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
        Ok(Self {
            header: BASE64URL.encode(
                json!({ "alg": algorithm, "typ": "JWT", "x5t#S256": thumbprint }).to_string(),
            ),
            signer,
            file: cert.into(),
            not_after,
        })
    }

    /// Signs a JWT client assertion (RFC 7523, section 3).
    fn sign(
        &self,
        client_id: &str,
        token_endpoint: &str,
        world: &dyn World,
    ) -> Result<String, String> {
        let now = unix_seconds(world.wall_time());
        let claims = json!({
            "iss": client_id,
            "sub": client_id,
            "aud": token_endpoint,
            "jti": format!("{:016x}{:016x}", world.random_u64(), world.random_u64()),
            "iat": now,
            "nbf": now.saturating_sub(CLOCK_BEHIND_MAX),
            "exp": now + ASSERTION_LIFE,
        });

        let signed = format!("{}.{}", self.header, BASE64URL.encode(claims.to_string()));
        let signature = self
            .signer
            .sign(signed.as_bytes())
            .map_err(|error| format!("the certificate's key cannot sign: {error}"))?;

        Ok(format!("{signed}.{}", BASE64URL.encode(signature)))
    }
}

pub(crate) async fn read_assertion(file: &Path, world: &dyn World) -> Result<String, String> {
    let disk = world.disk();
    let path = file.to_owned();
    let unusable = |why: &str| {
        format!(
            "the token of the workload identity, {}, cannot be used: {why}",
            file.display()
        )
    };

    let content = offload(world, move || disk.read(&path))
        .await
        .map_err(|error| unusable(&error.to_string()))?;

    match str::from_utf8(&content).map(str::trim) {
        Ok("") | Err(_) => Err(unusable("it is empty, or not text")),
        Ok(token) => Ok(token.into()),
    }
}
