//! A mock JWT issuer on loopback. It signs the claims that a test provides, publishes its keys, and
//! counts how often they are fetched.

use crate::{clock::wall_time, net::TcpListener};
use jsonwebtoken::{Algorithm, EncodingKey};
use rcgen::{KeyPair, PublicKeyData as _};
use serde_json::{Value, json};
use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::UNIX_EPOCH,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    task::JoinHandle,
};

/// A key with its id.
pub struct SigningKey {
    id: String,
    algorithm: Algorithm,
    signing: EncodingKey,
    published: Value,
}

impl SigningKey {
    /// A key on the curve P-256.
    pub fn new(id: &str) -> Self {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let point = pair.der_bytes();
        let published = json!({
            "kty": "EC",
            "crv": "P-256",
            "use": "sig",
            "kid": id,
            "x": base64url(&point[1..33]),
            "y": base64url(&point[33..]),
        });

        let signing = EncodingKey::from_ec_der(&pair.serialize_der());
        Self {
            id: id.to_string(),
            algorithm: Algorithm::ES256,
            signing,
            published,
        }
    }

    /// Returns the public key as a JWK, with the fields of `others` added or replaced.
    pub fn published(&self, others: Value) -> Value {
        let mut published = self.published.clone();
        for (name, value) in others.as_object().expect("an object") {
            published[name] = value.clone();
        }
        published
    }

    pub fn sign(&self, claims: &Value) -> String {
        self.sign_with(json!({ "alg": "ES256", "kid": self.id }), claims)
    }

    pub fn sign_with(&self, header: Value, claims: &Value) -> String {
        let signed = format!(
            "{}.{}",
            base64url(header.to_string().as_bytes()),
            base64url(claims.to_string().as_bytes())
        );
        let signature =
            jsonwebtoken::crypto::sign(signed.as_bytes(), &self.signing, self.algorithm)
                .expect("a signature");
        format!("{signed}.{signature}")
    }
}

/// Encodes bytes as base64url without padding (RFC 7515, section 2).
fn base64url(bytes: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

    let mut text = String::new();
    for chunk in bytes.chunks(3) {
        let bits = chunk
            .iter()
            .fold(0_u32, |bits, byte| bits << 8 | u32::from(*byte))
            << (8 * (3 - chunk.len()));
        (0..=chunk.len())
            .for_each(|at| text.push(char::from(ALPHABET[(bits >> (18 - 6 * at)) as usize & 63])));
    }

    text
}

/// Seconds since 1970.
pub fn now() -> u64 {
    wall_time()
        .duration_since(UNIX_EPOCH)
        .expect("it is after 1970")
        .as_secs()
}

/// Publishes keys over plain HTTP.
pub struct Issuer {
    address: SocketAddr,
    keys: Arc<Mutex<Vec<Value>>>,
    fetches: Arc<AtomicUsize>,
    serving: JoinHandle<()>,
}

impl Issuer {
    pub async fn start(keys: &[&SigningKey]) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0))
            .await
            .expect("a free port");
        let address = listener.local_addr().expect("an address");
        let keys = Arc::new(Mutex::new(
            keys.iter()
                .map(|key| key.published.clone())
                .collect::<Vec<_>>(),
        ));

        let fetches = Arc::new(AtomicUsize::new(0));
        let (published, counted) = (keys.clone(), fetches.clone());
        let serving = tokio::spawn(async move {
            loop {
                let Ok((mut stream, _)) = listener.accept().await else {
                    return;
                };

                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n")
                    && stream.read_buf(&mut head).await.is_ok_and(|read| read > 0)
                {}

                let body = if head.starts_with(b"GET /.well-known/openid-configuration ") {
                    json!({
                        "issuer": format!("http://{address}"),
                        "jwks_uri": format!("http://{address}/keys"),
                    })
                } else {
                    counted.fetch_add(1, SeqCst);
                    json!({ "keys": *published.lock().expect("no test panics in here") })
                };

                let body = body.to_string();
                let answer = format!(
                    "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\n\
                     content-length: {}\r\n\r\n{body}",
                    body.len()
                );

                // A node that has gone does not read it.
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        });

        Self {
            address,
            keys,
            fetches,
            serving,
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Replaces the published keys, without notifying any node.
    pub fn rotate(&self, keys: &[&SigningKey]) {
        *self.keys.lock().expect("no test panics in here") =
            keys.iter().map(|key| key.published.clone()).collect();
    }

    /// How often the key set was fetched.
    pub fn fetches(&self) -> usize {
        self.fetches.load(SeqCst)
    }

    pub fn claims(&self, others: Value) -> Value {
        let mut claims =
            json!({ "iss": self.url(), "aud": "shop", "sub": "ann", "exp": now() + 300 });
        for (name, value) in others.as_object().expect("an object") {
            claims[name] = value.clone();
        }
        claims
    }
}

impl Drop for Issuer {
    fn drop(&mut self) {
        self.serving.abort();
    }
}
