//! Callers with opaque tokens, on the cluster as all other steps have left it: exchanges, their own
//! keys, and the ways to shut them out.

use super::{
    super::{
        issuer::opaque_token,
        ledger::NEVER,
        promises::Promise,
        texts::{FOLDER, late_routes},
    },
    Operator, PAUSE,
    logins::send,
};
use crate::shim;
use http_body_util::BodyExt as _;
use hyper::{Method, Request, Response, body::Incoming};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const STREAM_ENDS_WITHIN: Duration = Duration::from_secs(5);

impl Operator {
    /// Each caller asks every node for a cached `/me`, which the callers before it have filled, and
    /// for a template with its name.
    pub(super) async fn serve_own_paths(&self) {
        let node = *self.machines.running.first().expect("a node runs");
        let template = r#"{"user": {{ claim.sub }}}"#;
        let reply = if self.machines.plan.has_documents {
            let document = json!({
                "main": "a.toml",
                "files": { "a.toml": late_routes(), "name.j2": template },
            });
            self.machines
                .ask(
                    node,
                    "admin",
                    Method::PUT,
                    "/v1/documents/late?now",
                    document,
                )
                .await
        } else {
            for node in &self.machines.running {
                self.machines
                    .write(*node, &format!("{FOLDER}/name.j2"), template);
                self.machines.add_to_own_file(*node, &late_routes());
            }
            self.reload_all().await
        };

        self.expect_success(Promise::Truth, "new routes", &reply);
        sleep(PAUSE).await;
        for (user, expected) in [
            ("ann", (200, "\"/users/ann\"")),
            ("bob", (200, "\"/users/bob\"")),
            ("ida", (200, "\"/tenant/users/ida\"")),
            ("..", (403, "E4303")),
            ("ann", (200, "\"/users/ann\"")),
        ] {
            let token = format!("Bearer {}", opaque_token(user, NEVER));
            self.expect_everywhere("me", ("authorization", &token), expected)
                .await;
            self.expect_everywhere(
                "name",
                ("authorization", &token),
                (200, &format!(r#""user": "{user}""#)),
            )
            .await;
        }

        let again = Request::get("/partner/me").header(
            "authorization",
            format!("Bearer {}", opaque_token("bob", NEVER)),
        );
        let status = send(node, again)
            .await
            .and_then(|response| response.headers().get("cache-status").cloned());

        if !status
            .as_ref()
            .is_some_and(|status| status.to_str().is_ok_and(|text| text.contains("hit")))
        {
            self.ledger.lock().note(
                Promise::Truth,
                "own path not cached",
                format!("a repeated request has the cache status {status:?}"),
            );
        }
    }

    pub(super) async fn serve_partners(&mut self) {
        let node = self.some_node();
        let revoked = shim::elapsed() + 10 * PAUSE;
        let [eve, max] = [("eve", revoked), ("max", NEVER)]
            .map(|(user, until)| format!("Bearer {}", opaque_token(user, until)));
        let [eve, max] = [&eve, &max].map(|token| ("authorization", token.as_str()));
        self.expect_everywhere("orders", eve, (200, "Bearer for-eve"))
            .await;
        self.expect_everywhere("orders", max, (200, "Bearer for-max"))
            .await;

        let (_, made) = call(node, Method::POST, "account/keys", eve)
            .await
            .unwrap_or_default();
        let made: Value = serde_json::from_str(&made).unwrap_or_default();
        let [id, key] = ["id", "key"].map(|member| made[member].as_str().unwrap_or_default());
        let events = Request::get("/partner/events").header("x-api-key", key);
        let mut events = send(node, events).await.map(Response::into_body);
        for (caller, expected) in [(max, (200, "yours")), (eve, (401, "E4012"))] {
            call(node, Method::DELETE, &format!("account/keys/{id}"), caller).await;
            sleep(PAUSE).await;
            self.expect_everywhere("keyed", ("x-api-key", key), expected)
                .await;
            self.expect_stream(events.as_mut(), expected.0 == 200).await;
        }

        sleep(revoked.saturating_sub(shim::elapsed())).await;
        self.expect_everywhere("orders", eve, (200, "Bearer for-eve"))
            .await;
        let metrics = self
            .machines
            .ask(node, "viewer", Method::GET, "/metrics", Value::Null)
            .await;

        if !metrics
            .text
            .contains("shoal_auth_cached_decisions_total{provider=\"decider\"} 1")
        {
            self.ledger.lock().note(
                Promise::Truth,
                "decision not cached",
                "a repeated request is not counted as cached".into(),
            );
        }

        for (method, path, body, caller, expected) in [
            (
                Method::POST,
                "/v1/auth/forget",
                json!({ "client": "eve" }),
                eve,
                (401, "E4011"),
            ),
            (
                Method::POST,
                "/v1/clients",
                json!({ "name": "initech" }),
                max,
                (200, "Bearer for-max"),
            ),
            (
                Method::DELETE,
                "/v1/clients/initech",
                Value::Null,
                max,
                (401, "E4012"),
            ),
        ] {
            let reply = self.machines.ask(node, "admin", method, path, body).await;
            self.expect_success(Promise::Truth, path, &reply);
            sleep(PAUSE).await;
            self.expect_everywhere("orders", caller, expected).await;
        }
    }

    /// Checks that a silent stream is open for as long as its key is valid, and no longer.
    async fn expect_stream(&self, stream: Option<&mut Incoming>, is_key_valid: bool) {
        let is_open = match stream {
            Some(stream) => timeout(STREAM_ENDS_WITHIN, stream.frame()).await.is_err(),
            None => false,
        };

        if is_open != is_key_valid {
            let evidence = format!("stream open: {is_open}, its key valid: {is_key_valid}");
            let mut ledger = self.ledger.lock();
            ledger.note(
                Promise::Access,
                "a stream does not follow its key",
                evidence,
            );
        }
    }

    async fn expect_everywhere(
        &self,
        path: &str,
        credential: (&str, &str),
        (status, text): (u16, &str),
    ) {
        for node in &self.machines.running {
            let answer = call(*node, Method::GET, path, credential).await;
            if !answer
                .as_ref()
                .is_some_and(|answer| answer.0 == status && answer.1.contains(text))
            {
                let evidence = format!(
                    "/partner/{path} at node {node} answers {answer:?}, and not {status} with \
                     `{text}`"
                );
                self.ledger
                    .lock()
                    .note(Promise::Access, "wrong answer for a partner", evidence);
            }
        }
    }
}

async fn call(
    node: usize,
    method: Method,
    path: &str,
    (name, value): (&str, &str),
) -> Option<(u16, String)> {
    let (head, body) = send(
        node,
        Request::builder()
            .method(method)
            .uri(format!("/partner/{path}"))
            .header(name, value),
    )
    .await?
    .into_parts();

    Some((
        head.status.as_u16(),
        String::from_utf8_lossy(&body.collect().await.ok()?.to_bytes()).into(),
    ))
}
