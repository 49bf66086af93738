//! Signs two browsers in, and one of them out.

use super::{
    super::{
        NODES,
        caller::{HOST, take_session},
        calls::{SESSIONS, Who},
        issuer,
        ledger::{ApiKey, NEVER},
        promises::Promise,
    },
    Operator,
};
use crate::{
    scenarios::{client::connect, cluster::NODE_PORT},
    shim,
};
use http_body_util::Full;
use hyper::{HeaderMap, Method, Request};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

const SIGNED_OUT_WITHIN: Duration = Duration::from_secs(1);

impl Operator {
    pub(super) fn has_sessions(&self) -> bool {
        self.machines.plan.habits.contains(SESSIONS)
    }

    /// Signs in both simulated browsers. Each login begins at the first node and ends at the last.
    pub(super) async fn sign_in(&mut self) -> Result<(), String> {
        if !self.has_sessions() {
            return Ok(());
        }

        for (who, user) in [(Who::Dana, "dana"), (Who::Ole, "ole")] {
            let value = session_of(user, self.machines.plan.nodes - 1)
                .await
                .ok_or(format!("{user} cannot sign in"))?;
            let mut ledger = self.ledger.lock();
            ledger.login_requests += 2;

            ledger.keys.push(ApiKey {
                who,
                id: user.into(),
                value,
                revoked: None,
            });
        }

        Ok(())
    }

    /// Signs out the user `ole` at `node`. The logout must take effect on the other nodes within a
    /// second, or after a partition has ended.
    pub(super) async fn sign_out(&self, node: usize) {
        let Some(key) = self.ledger.lock().key_of(Who::Ole) else {
            return;
        };

        let (asked, before) = *self.ledger.lock().keys[key]
            .revoked
            .get_or_insert((shim::elapsed(), [NEVER; NODES.len()]));
        let reply = self
            .machines
            .ask(
                node,
                "admin",
                Method::POST,
                "/v1/auth/logout",
                json!({ "user": "ole" }),
            )
            .await;

        if self.expect_success(Promise::Truth, "a logout", &reply) {
            let due = std::array::from_fn(|other| match other == node {
                true => before[other].min(shim::elapsed()),
                false if self.cut_off.is_some() => before[other],
                false => before[other].min(shim::elapsed() + SIGNED_OUT_WITHIN),
            });
            self.ledger.lock().keys[key].revoked = Some((asked, due));
            sleep(SIGNED_OUT_WITHIN).await;
        }
    }
}

async fn session_of(user: &str, last_node: usize) -> Option<String> {
    let begun = get(0, "/login/start", "").await?;
    let at_issuer = begun.get("location")?.to_str().ok()?;
    let cookie = begun.get("set-cookie")?.to_str().ok()?.split(';').next()?;
    let callback = format!(
        "/login/callback?code={}&state={}",
        issuer::code(user, at_issuer)?,
        issuer::parameter(at_issuer, "state")?
    );
    take_session(&mut get(last_node, &callback, cookie).await?)
}

async fn get(node: usize, target: &str, cookie: &str) -> Option<HeaderMap> {
    Some(
        send(node, Request::get(target).header("cookie", cookie))
            .await?
            .into_parts()
            .0
            .headers,
    )
}

pub(super) async fn send(
    node: usize,
    request: hyper::http::request::Builder,
) -> Option<hyper::Response<hyper::body::Incoming>> {
    let request = request.header("host", HOST).body(Full::default()).ok()?;
    let mut sender = connect((turmoil::lookup(NODES[node]), NODE_PORT).into())
        .await
        .ok()?;
    sender.send_request(request).await.ok()
}
