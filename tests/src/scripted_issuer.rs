//! A mock OIDC issuer whose responses the test sets, to imitate identity providers that cannot run
//! locally. It signs in every user without asking for credentials.

use crate::{
    Answer, Origin,
    origin::Recorded,
    tokens::{SigningKey, now},
    visitor::Visitor,
};
use serde_json::{Value, json};
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

pub struct ScriptedIssuer {
    origin: Origin,
    script: Arc<Mutex<Script>>,
}

pub struct Script {
    /// The value of `issuer` in the discovery document.
    pub name: String,
    /// The claims of the ID token, in addition to the standard ones.
    pub claims: Value,
    /// The response of the UserInfo endpoint. With `None`, the endpoint answers 503.
    pub user_info: Option<Value>,
    /// Fields that override those of each token response. `null` stands for an absent field.
    pub tokens: Value,
    /// The status and the body with which a refresh is refused.
    pub refusal: Option<(&'static str, Value)>,
    pub refresh_takes: Duration,
}

/// A field of a query or a form, decoded.
pub fn field(text: &str, name: &str) -> Option<String> {
    let value = text
        .split(['?', '&'])
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    String::from_utf8(config::percent::decode_form(value).collect()).ok()
}

impl ScriptedIssuer {
    /// Starts the mock issuer. Its tokens are due for a refresh after four seconds.
    pub async fn start(claims: Value) -> Self {
        let user_info = Some(json!({ "sub": "ann" }));
        let script = Script {
            name: String::new(),
            claims,
            user_info,
            tokens: json!({}),
            refusal: None,
            refresh_takes: Duration::ZERO,
        };
        let script = Arc::new(Mutex::new(script));
        let shared = Arc::new((script.clone(), SigningKey::new("one")));
        let origin = Origin::start(move |exchange| {
            let shared = shared.clone();
            Box::pin(async move {
                let form = String::from_utf8(exchange.body().await?).expect("a form is text");
                let (script, key) = &*shared;
                let (status, body) =
                    script
                        .lock()
                        .expect("no panic")
                        .answer(&exchange.request, &form, key);

                if field(&form, "refresh_token").is_some() {
                    let takes = script.lock().expect("no panic").refresh_takes;
                    tokio::time::sleep(takes).await;
                }

                exchange
                    .answer(
                        status,
                        "content-type: application/json\r\n",
                        body.to_string(),
                    )
                    .await
            })
        })
        .await;
        script.lock().expect("no panic").name = origin.url();

        Self { origin, script }
    }

    pub fn url(&self) -> String {
        self.origin.url()
    }

    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().expect("no panic")
    }

    /// The provider `staff`, with these further keys.
    pub fn provider(&self, keys: &str) -> String {
        format!(
            "[auth.staff]\ntype = 'oidc'\nissuer = '{}'\nclient_id = 'shop'\n{keys}\n",
            self.script().name
        )
    }

    /// Returns the form bodies that the token endpoint has received.
    pub fn forms(&self) -> Vec<String> {
        self.origin
            .requests()
            .iter()
            .filter(|request| request.target.ends_with("/token"))
            .map(Recorded::text)
            .collect()
    }

    /// Opens an address of a site, signs in, and returns the page at which that ends.
    pub async fn sign_in(&self, visitor: &mut Visitor<'_>, address: &str) -> Answer {
        let redirect = visitor.open_until(address, "/authorize?").await;
        let at_issuer = redirect
            .fields
            .get("location")
            .unwrap_or_else(|| panic!("no login but {redirect:?} {}", redirect.text()));
        let [callback, nonce, state] = ["redirect_uri", "nonce", "state"]
            .map(|name| field(at_issuer, name).expect("a parameter"));

        visitor
            .open_until(
                &format!("{callback}?code={nonce}&state={state}"),
                "/authorize?",
            )
            .await
    }
}

impl Script {
    fn answer(&self, request: &Recorded, form: &str, key: &SigningKey) -> (&'static str, Value) {
        let url = format!("http://{}", request.fields.get("host").expect("a host"));
        let page = request
            .target
            .split('?')
            .next()
            .and_then(|path| path.rsplit('/').next())
            .unwrap_or_default();

        let body = match (page, field(form, "code"), &self.refusal) {
            ("token", None, Some(refusal)) => return refusal.clone(),
            ("token", code, _) => {
                let usual = json!({
                    "iss": self.name,
                    "aud": "shop",
                    "sub": "ann",
                    "exp": now() + 600,
                    "nonce": code,
                });

                let id_token = key.sign(&merged(usual, &self.claims));
                merged(
                    json!({
                        "id_token": id_token,
                        "access_token": "access",
                        "refresh_token": now().to_string(),
                        "expires_in": 5,
                    }),
                    &self.tokens,
                )
            }
            ("userinfo", ..) if self.user_info.is_none() => {
                return ("503 Service Unavailable", Value::Null);
            }
            ("userinfo", ..) => json!(self.user_info),
            ("keys", ..) => json!({ "keys": [key.published(json!({}))] }),
            _ => json!({
                "issuer": self.name,
                "authorization_endpoint": format!("{url}/authorize"),
                "token_endpoint": format!(
                    "{url}{}/token",
                    request
                        .target
                        .split("/.well-known/")
                        .next()
                        .unwrap_or_default()
                ),
                "userinfo_endpoint": format!("{url}/userinfo"),
                "end_session_endpoint": format!("{url}/logout"),
                "jwks_uri": format!("{url}/keys"),
            }),
        };

        ("200 OK", body)
    }
}

fn merged(mut usual: Value, others: &Value) -> Value {
    let members = usual.as_object_mut().expect("an object");
    members.extend(others.as_object().cloned().expect("an object"));
    members.retain(|_, value| !value.is_null());
    usual
}
