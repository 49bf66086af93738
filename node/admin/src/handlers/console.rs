//! Admin API handlers for the web console: its files, its sign-in, and its buttons for the demo.

use crate::{
    console::files,
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::{AdminRequest, fields_of},
    },
};
use api::console::{
    CODE_SECONDS_MAX, ConsoleCode, ConsoleCodeRequest, ConsoleSession, ConsoleSessionChange,
    DemoRequest, DemoState, RedeemedCode,
};
use bytes::Bytes;
use config::{AdminRole, unix_millis};
use http::{HeaderValue, Response, StatusCode, header};
use std::time::Duration;
use strum::VariantArray;

/// The console's content security policy: only its own files may run, and no other site may show it
/// in a frame.
pub const CONTENT_POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);

/// How many seconds a one-time sign-in code is valid, unless the request says otherwise.
const CODE_SECONDS: u64 = 600;

impl AdminRequest<'_> {
    pub(crate) fn console_file(self, name: &str) -> AdminResult<String> {
        let (content_type, text) = files::find(name).ok_or(AdminError::UnknownPath)?;
        let mut response = Response::new(Bytes::from_static(text.as_bytes()));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(header::CONTENT_SECURITY_POLICY, CONTENT_POLICY);
        headers.insert(
            header::REFERRER_POLICY,
            HeaderValue::from_static("no-referrer"),
        );

        Ok(Reply::prepared(response))
    }

    /// Creates a one-time code that begins a web console session without an admin token.
    pub(crate) fn create_code(self) -> AdminResult<ConsoleCode> {
        self.query.expect_empty()?;
        let expected = format!("`valid_for_s` must be between 1 and {CODE_SECONDS_MAX} seconds");
        let request: ConsoleCodeRequest = fields_of(self.json()?, &expected)?;
        let valid_for_s = request.valid_for_s.unwrap_or(CODE_SECONDS);
        if !(1..=CODE_SECONDS_MAX).contains(&valid_for_s) {
            return Err(AdminError::InvalidBody { detail: expected });
        }

        let authorization = self
            .head
            .headers
            .get(header::AUTHORIZATION)
            .cloned()
            .ok_or(AdminError::MissingToken)?;

        let console = self.console;
        let code = console.random_secret();
        console.sessions().add_code(
            code.clone(),
            authorization,
            Duration::from_secs(valid_for_s),
            self.now,
        );

        Ok(Reply::json(&ConsoleCode {
            path: format!("/#{code}"),
            code,
            valid_for_s,
        })
        .status(StatusCode::CREATED))
    }

    /// Begins a session with a one-time code.
    pub(crate) fn redeem_code(self) -> AdminResult<ConsoleSessionChange> {
        self.query.expect_empty()?;
        let RedeemedCode { code } = fields_of(self.json()?, "`code` is required")?;
        let console = self.console;
        let authorization = console
            .sessions()
            .take_code(&code, self.now)
            .ok_or(AdminError::WrongCode)?;
        Ok(session_change(console.begin(authorization, self.now)))
    }

    /// Begins a session with the token or password of the request.
    pub(crate) fn begin_session(self) -> AdminResult<ConsoleSessionChange> {
        self.query.expect_empty()?;
        let authorization = self
            .head
            .headers
            .get(header::AUTHORIZATION)
            .cloned()
            .ok_or(AdminError::MissingToken)?;
        Ok(session_change(self.console.begin(authorization, self.now)))
    }

    pub(crate) fn end_session(self) -> AdminResult<ConsoleSessionChange> {
        let console = self.console;
        if let Some(session) = console.session(&self.head.headers) {
            console.sessions().end(session);
        }
        Ok(session_change(console.set_cookie("", "; Max-Age=0")))
    }

    /// Describes the console session: the operator with all implied roles, the node, and the
    /// console's optional features.
    pub(crate) fn session(self) -> AdminResult<ConsoleSession> {
        self.query.expect_empty()?;
        let console = self.console;
        let source = if self.node.documents.is_source() {
            "cluster"
        } else {
            "file"
        };

        Ok(Reply::json(&ConsoleSession {
            operator: self.operator.name.to_string(),
            may: AdminRole::VARIANTS
                .iter()
                .copied()
                .filter(|role| self.operator.has(*role))
                .map(|role| role.as_str().into())
                .collect(),
            documents: self
                .operator
                .documents
                .as_deref()
                .map(|patterns| patterns.iter().map(ToString::to_string).collect()),
            drills: self.gateway().drills.allow,
            source: source.into(),
            in_cluster: self.node.cluster_node.is_some(),
            routes: self.gateway().routes.len(),
            now_ms: unix_millis(console.world.wall_time()),
            node: console.node.to_string(),
            region: console.region.to_string(),
            version: env!("CARGO_PKG_VERSION").into(),
            demo: console.demo.as_ref().map(|demo| demo.state()),
        }))
    }

    /// Injects a fault, such as a network partition, into the cluster of `shoal demo`, or ends it.
    pub(crate) fn demo(self) -> AdminResult<DemoState> {
        self.query.expect_empty()?;
        let body = self.json()?;
        let demo = self.console.demo.as_ref().ok_or(AdminError::UnknownPath)?;

        let expected = "`command` must be `partition`, `flood`, `spike`, `calm` or `heal`";
        let DemoRequest { command } = fields_of(body, expected)?;
        if !demo.run(&command) {
            return Err(AdminError::InvalidBody {
                detail: expected.into(),
            });
        }

        Ok(Reply::json(&demo.state()).status(StatusCode::ACCEPTED))
    }
}

fn session_change(cookie: HeaderValue) -> Reply<ConsoleSessionChange> {
    Reply::json(&ConsoleSessionChange {}).header(header::SET_COOKIE, cookie)
}
