//! Sends an operator's command to a running node's admin API, and turns a failure into a message
//! for the operator.

pub(super) use outbound::http_client::HostAddress;

use super::{CliContext, CliError, Exit, Terminal, block_on, error, local_node};
use api::{ErrorReply, Page};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use cluster::World;
use config::{EndpointProtocol, EndpointTls};
use http::{HeaderName, Method, Request, StatusCode, header};
use http_body_util::Full;
use outbound::{
    http_client::{BodyLimit, HttpClientError, HttpResponse, HttpTarget},
    upstream::ConnectError,
};
use real_world::resolve::NameServers;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::{
    io,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};
use tls::{SystemRoots, UpstreamTls, describe_handshake_error};

/// The longest response that is read, in bytes: no node sends a longer one.
const RESPONSE_MAX: usize = 64 * 1024 * 1024;

/// How long a node may take to respond. It is longer than the node itself waits for other nodes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node may take to respond to a configuration change, which it does only after trying
/// the change on live traffic.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(12 * 60 * 60);

/// The node that receives the command, how it is reached, and the operator's token.
#[derive(clap::Args, Debug)]
pub(super) struct AdminClient {
    #[command(flatten)]
    node: AdminNode,
    /// The node's admin token. Default: the token generated at startup by a local node running as
    /// the same user.
    #[arg(long, env = "SHOAL_TOKEN", hide_env_values = true)]
    token: Option<String>,
}

#[derive(clap::Args, Debug)]
pub(super) struct AdminNode {
    /// The address of the node's admin listener. Default: the address in ./shoal.toml if it is
    /// local, otherwise 127.0.0.1:9901.
    #[arg(long, value_name = "ADDR", env = "SHOAL_ADMIN")]
    admin: Option<HostAddress>,
    /// The address that is used, once a request has been sent.
    #[arg(skip)]
    resolved: OnceLock<HostAddress>,
    /// PEM file with the CA certificate that signed the admin listener's certificate.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
}

/// A reply of the node.
pub(super) struct Received<T> {
    pub(super) content: T,
    /// The reply as it was received, for `-o json`: a node of another release may have more or
    /// fewer fields.
    pub(super) json: Value,
}

impl<T> std::ops::Deref for Received<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.content
    }
}

/// Why a request to a node has failed.
#[derive(Debug)]
pub(super) enum SendFailure {
    /// Nothing listens at the address, so no node runs there.
    ConnectionRefused(CliError),
    Other(CliError),
}

impl From<CliError> for SendFailure {
    fn from(error: CliError) -> Self {
        Self::Other(error)
    }
}

impl From<SendFailure> for CliError {
    fn from(failure: SendFailure) -> Self {
        match failure {
            SendFailure::ConnectionRefused(error) | SendFailure::Other(error) => error,
        }
    }
}

impl AdminClient {
    pub(super) fn fetch<T: DeserializeOwned>(
        &self,
        path: &str,
        surroundings: &CliContext,
    ) -> Result<Received<T>, CliError> {
        Ok(self.try_fetch(path, surroundings)?)
    }

    /// Fetches a path of the admin API, for a command that acts differently if no node runs.
    pub(super) fn try_fetch<T: DeserializeOwned>(
        &self,
        path: &str,
        surroundings: &CliContext,
    ) -> Result<Received<T>, SendFailure> {
        let answer = self.node.exchange(
            self.authorization(surroundings),
            Request::get(path),
            None,
            RESPONSE_TIMEOUT,
            surroundings,
        )?;
        let json = self.with_token_help(self.node.read_answer(&answer), surroundings)?;
        Ok(self.node.received(json)?)
    }

    /// Fetches all items of a list, page by page. `path` must already have a query.
    pub(super) fn fetch_all<T: DeserializeOwned>(
        &self,
        path: &str,
        surroundings: &CliContext,
    ) -> Result<Received<Vec<T>>, CliError> {
        self.node
            .received(Value::Array(self.list(path, surroundings)?))
    }

    pub(super) fn submit<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
        surroundings: &CliContext,
    ) -> Result<Received<T>, CliError> {
        self.node
            .received(self.send(method, path, Some(&serde_json::json!(body)), surroundings)?)
    }

    pub(super) fn remove<T: DeserializeOwned>(
        &self,
        path: &str,
        surroundings: &CliContext,
    ) -> Result<Received<T>, CliError> {
        self.node
            .received(self.send(Method::DELETE, path, None, surroundings)?)
    }

    /// Deserializes the JSON that [`Self::post_slow`] or [`Self::send_change`] has returned.
    pub(super) fn received<T: DeserializeOwned>(
        &self,
        json: Value,
    ) -> Result<Received<T>, CliError> {
        self.node.received(json)
    }

    /// Sends a POST that waits for other members.
    pub(super) fn order<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &Value,
        surroundings: &CliContext,
    ) -> Result<Received<T>, CliError> {
        let answer = self.node.exchange(
            self.authorization(surroundings),
            Request::post(path),
            Some(body),
            CHANGE_TIMEOUT,
            surroundings,
        )?;

        self.received(self.with_token_help(self.node.read_answer(&answer), surroundings)?)
    }

    /// Sends a POST that may take long, and calls `meanwhile` once a second until the reply comes.
    pub(super) fn post_slow(
        &self,
        path: &str,
        body: &Value,
        surroundings: &CliContext,
        mut meanwhile: impl FnMut(),
    ) -> Result<Value, CliError> {
        let authorization = self.authorization(surroundings);
        let (ended, end) = std::sync::mpsc::channel::<()>();
        let answer = std::thread::scope(|scope| {
            let waiting = scope.spawn(move || {
                let _ended = ended;
                self.node.exchange(
                    authorization,
                    Request::post(path),
                    Some(body),
                    CHANGE_TIMEOUT,
                    surroundings,
                )
            });

            while end.recv_timeout(Duration::from_secs(1))
                == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
            {
                meanwhile();
            }

            waiting
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });

        self.with_token_help(self.node.read_answer(&answer?), surroundings)
    }

    /// Fetches all items of a list as JSON, page by page. `path` must already have a query.
    fn list(&self, path: &str, surroundings: &CliContext) -> Result<Vec<Value>, CliError> {
        let mut items = Vec::new();
        let mut cursor = String::new();
        loop {
            let page: Page<Value> = self
                .fetch(&format!("{path}{cursor}"), surroundings)?
                .content;
            items.extend(page.items);
            match page.next {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return Ok(items),
            }
        }
    }

    pub(super) fn version_mismatch(&self, why: &str) -> CliError {
        self.node.version_mismatch(why)
    }

    /// Returns the address of the node's admin listener, for links that a browser opens.
    pub(super) fn origin(&self, surroundings: &CliContext) -> &HostAddress {
        self.node.address(surroundings)
    }

    /// Fetches a path whose response is not JSON, and returns the body whatever the status.
    pub(super) fn get_text(
        &self,
        path: &str,
        surroundings: &CliContext,
    ) -> Result<String, CliError> {
        let answer = self.node.exchange(
            self.authorization(surroundings),
            Request::get(path),
            None,
            RESPONSE_TIMEOUT,
            surroundings,
        )?;
        Ok(String::from_utf8_lossy(&answer.body).into_owned())
    }

    fn authorization(&self, surroundings: &CliContext) -> Option<String> {
        let token = self
            .token
            .clone()
            .or_else(|| local_node::read_token(self.node.address(surroundings), surroundings))?;
        Some(format!("Bearer {token}"))
    }

    fn send(
        &self,
        method: Method,
        path: &str,
        json: Option<&Value>,
        surroundings: &CliContext,
    ) -> Result<Value, CliError> {
        self.with_token_help(
            self.node.send(
                self.authorization(surroundings),
                method,
                path,
                json,
                surroundings,
            ),
            surroundings,
        )
    }

    /// Sends a change of a configuration document, or its dry run, to the admin API. Prints the
    /// errors that the node has found in it.
    pub(super) fn send_change(
        &self,
        (method, path): (Method, &str),
        precondition: Option<(HeaderName, String)>,
        json: Option<&Value>,
        surroundings: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<Value, CliError> {
        let may_change = precondition.is_some();
        let request = precondition.into_iter().fold(
            Request::builder().method(method).uri(path),
            |it, (name, value)| it.header(name, value),
        );
        let answer = self
            .node
            .exchange(
                self.authorization(surroundings),
                request,
                json,
                CHANGE_TIMEOUT,
                surroundings,
            )
            .map_err(|failure| {
                let error = CliError::from(failure);
                let help = "run `shoal history` on another node to see whether the change was \
                            stored; if it was still in its canary trial, the trial stops within \
                            5 seconds";
                CliError {
                    help: if may_change {
                        Some(help.into())
                    } else {
                        error.help.clone()
                    },
                    ..error
                }
            })?;

        if !answer.status.is_success() {
            for problem in serde_json::from_slice::<ErrorReply>(&answer.body)
                .unwrap_or_default()
                .problems
            {
                write!(terminal.err, "{}", problem.text)?;
            }
        }

        self.with_token_help(self.node.read_answer(&answer), surroundings)
    }

    fn with_token_help(
        &self,
        mut result: Result<Value, CliError>,
        surroundings: &CliContext,
    ) -> Result<Value, CliError> {
        let Err(CliError {
            code: error::TOKEN,
            help,
            ..
        }) = &mut result
        else {
            return result;
        };

        let address = self.node.address(surroundings);
        let is_hiding = |given: &String| {
            local_node::read_token(address, surroundings).is_some_and(|left| left != *given)
        };
        match &self.token {
            None => *help = Some(local_node::token_help(address, surroundings)),
            Some(given) if is_hiding(given) => {
                let advice = "unset SHOAL_TOKEN and omit `--token` to use the token generated by \
                              this node";
                *help = Some(match help.take() {
                    Some(other) => format!("{advice}, or {other}"),
                    None => advice.into(),
                });
            }
            Some(_) => {}
        }

        result
    }
}

impl AdminNode {
    pub(super) fn received<T: DeserializeOwned>(
        &self,
        json: Value,
    ) -> Result<Received<T>, CliError> {
        let content = serde_json::from_value(json.clone())
            .map_err(|error| self.version_mismatch(&error.to_string()))?;
        Ok(Received { content, json })
    }

    /// Sends a user's name and password in place of a token.
    pub(super) fn post_as(
        &self,
        name: &str,
        password: &str,
        path: &str,
        surroundings: &CliContext,
    ) -> Result<Value, CliError> {
        let authorization = format!("Basic {}", STANDARD.encode(format!("{name}:{password}")));
        self.send(Some(authorization), Method::POST, path, None, surroundings)
    }

    fn address(&self, surroundings: &CliContext) -> &HostAddress {
        self.resolved.get_or_init(|| {
            let address = self
                .admin
                .clone()
                .unwrap_or_else(|| local_node::admin_address(surroundings));

            // With `--ca`, TLS is used even if the address says otherwise, so that the token is
            // never sent unencrypted.
            HostAddress {
                tls: address.tls || self.ca.is_some(),
                ..address
            }
        })
    }

    /// Returns how error messages name the node: by its address, if that is known.
    fn name(&self) -> String {
        self.resolved
            .get()
            .map_or_else(|| "the node".to_string(), HostAddress::to_string)
    }

    fn send(
        &self,
        authorization: Option<String>,
        method: Method,
        path: &str,
        json: Option<&Value>,
        surroundings: &CliContext,
    ) -> Result<Value, CliError> {
        self.read_answer(&self.exchange(
            authorization,
            Request::builder().method(method).uri(path),
            json,
            RESPONSE_TIMEOUT,
            surroundings,
        )?)
    }

    fn read_answer(&self, answer: &HttpResponse) -> Result<Value, CliError> {
        if answer.status.is_success() {
            return serde_json::from_slice(&answer.body)
                .map_err(|error| self.version_mismatch(&error.to_string()));
        }
        Err(self.api_error(answer.status, &answer.body))
    }

    fn exchange(
        &self,
        authorization: Option<String>,
        mut request: http::request::Builder,
        json: Option<&Value>,
        within: Duration,
        surroundings: &CliContext,
    ) -> Result<HttpResponse, SendFailure> {
        if let Some(authorization) = authorization {
            request = request.header(header::AUTHORIZATION, authorization.as_bytes());
        }

        let mut body = Bytes::new();
        if let Some(json) = json {
            request = request.header(header::CONTENT_TYPE, "application/json");
            body = serde_json::to_vec(json)
                .expect("a JSON value can be written")
                .into();
        }

        let request = request.body(Full::new(body)).map_err(|_| {
            CliError::usage(
                "the token contains characters that are invalid in an HTTP header",
                "copy the token exactly as the node printed it",
            )
        })?;

        let trust = CertificateTrust::Authorities(self.ca.as_deref());
        block_on(send_request(
            &*surroundings.world,
            self.address(surroundings),
            trust,
            request,
            within,
        ))?
    }

    fn version_mismatch(&self, why: &str) -> CliError {
        CliError {
            exit: Exit::Failed,
            code: error::OTHER_VERSION,
            message: format!("unexpected response from {}: {why}", self.name()),
            help: Some("use the same version of `shoal` as the node".to_string()),
        }
    }

    /// Converts an error response of the admin API into the command's error, with the node's own
    /// message.
    fn api_error(&self, status: StatusCode, body: &[u8]) -> CliError {
        let ErrorReply {
            code,
            title,
            detail,
            retry_after_s,
            unexpected_refusals,
            ..
        } = serde_json::from_slice(body).unwrap_or_default();

        let title = if title.is_empty() {
            status.to_string()
        } else {
            title
        };
        let said = detail.clone().unwrap_or_else(|| title.clone());

        match code.as_str() {
            "E9004" | "E9005" | "E9006" => CliError {
                exit: Exit::Refused,
                code: error::TOKEN,
                message: format!("{}: {}", self.name(), title),
                help: match detail {
                    // Only the error for an expired token has a detail.
                    Some(detail) if code == "E9005" => Some(detail),
                    _ => Some("pass the node's token with `--token` or SHOAL_TOKEN".to_string()),
                },
            },
            "E9050" => CliError {
                exit: Exit::Refused,
                code: error::known_code("E9050"),
                message: format!("{}: {}", self.name(), title),
                help: None,
            },
            "E9051" => CliError {
                exit: Exit::Refused,
                code: error::known_code("E9051"),
                message: format!("{}: {}", self.name(), title),
                help: retry_after_s.map(|seconds| format!("try again in {seconds}s")),
            },
            code @ ("E9053" | "E9054") => CliError {
                exit: Exit::Errors,
                code: error::known_code(code),
                message: format!("{}; nothing was changed", title),
                help: None,
            },
            code @ ("E9055" | "E9056" | "E9057" | "E9058" | "E9059") => CliError {
                exit: if code == "E9056" {
                    Exit::Refused
                } else {
                    Exit::Failed
                },
                code: error::known_code(code),
                message: format!("nothing was changed: {said}"),
                help: match code {
                    "E9055" => Some("if this is intended, pass `--allow-open`"),
                    "E9057" => Some(
                        "review the other change with `shoal history` and `shoal diff`, then \
                         apply again",
                    ),
                    "E9058" if unexpected_refusals == Some(false) => Some(
                        "fix the cause and apply again; if this failure is expected, pass `--now` \
                         to skip the canary trial",
                    ),
                    "E9058" => Some(
                        "fix the cause and apply again; pass `--accept-refusals` if the change is \
                         meant to reject these requests, or `--now` to skip the canary trial",
                    ),
                    "E9059" => {
                        Some("fix the cause, or pass `--skip NODE` to continue without that member")
                    }
                    _ => None,
                }
                .map(String::from),
            },
            "E9015" => CliError::usage(said, "run the command with `--help` for usage"),
            "E9016" => CliError {
                exit: Exit::Refused,
                code: error::known_code("E9016"),
                message: format!("{}: {}", self.name(), title),
                help: Some(said),
            },
            code @ ("E9017" | "E9018" | "E9019" | "E9020" | "E9021" | "E9022" | "E9023"
            | "E9024" | "E9030" | "E9031" | "E9032" | "E9033" | "E9040" | "E9041"
            | "E9042" | "E9043" | "E9044" | "E9045" | "E9046" | "E9047" | "E9048"
            | "E9049" | "E9013" | "E9060" | "E9061" | "E9062" | "E9063") => CliError {
                exit: Exit::Failed,
                code: error::known_code(code),
                message: said,
                help: None,
            },
            _ => CliError {
                exit: Exit::Failed,
                code: error::UNREACHABLE,
                message: format!("{} returned {status}: {said}", self.name()),
                help: (!code.starts_with("E9")).then(|| {
                    "this address may not be shoal's admin API; set `--admin` to the `bind` \
                     address in the node's `[admin]` section"
                        .into()
                }),
            },
        }
    }
}

/// Encodes text as one segment of a path or as a value in a query.
pub(super) fn percent_encoded(word: &str) -> String {
    let mut encoded = String::with_capacity(word.len());
    for byte in word.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b':' => {
                encoded.push(byte.into())
            }
            _ => encoded += &format!("%{byte:02X}"),
        }
    }

    encoded
}

/// Which TLS server certificates a command trusts when it sends a request.
#[derive(Clone, Copy)]
pub(super) enum CertificateTrust<'a> {
    /// Certificates signed by a CA in this file, or by a CA that the system trusts if there is no
    /// file.
    Authorities(Option<&'a Path>),
    /// Accepts any TLS server certificate. Only for processes on this machine, and only for
    /// requests without secrets.
    Local,
}

/// Sends a request, whose URI has only a path and a query, and reads the whole response.
pub(super) async fn send_request(
    world: &dyn World,
    address: &HostAddress,
    trust: CertificateTrust<'_>,
    request: Request<Full<Bytes>>,
    within: Duration,
) -> Result<HttpResponse, SendFailure> {
    let tls = if address.tls {
        Some(tls(world, trust)?)
    } else {
        None
    };

    let endpoint = address.endpoint(EndpointProtocol::H1, NameServers::default());
    let authority = address
        .authority()
        .parse()
        .expect("an address is a header value");
    let target = HttpTarget::direct(&endpoint, tls.as_ref(), &authority);
    let response = target
        .send(world, request, within, BodyLimit::Whole(RESPONSE_MAX))
        .await;

    response.map_err(|error| match &error {
        HttpClientError::Connect(ConnectError::Refused(cause))
            if cause.kind() == io::ErrorKind::ConnectionRefused =>
        {
            SendFailure::ConnectionRefused(unreachable(address, "connection refused"))
        }
        _ => SendFailure::Other(unreachable(address, &describe(&error, address))),
    })
}

fn tls(world: &dyn World, trust: CertificateTrust<'_>) -> Result<UpstreamTls, CliError> {
    let made = match trust {
        CertificateTrust::Local => UpstreamTls::for_loopback(),
        CertificateTrust::Authorities(ca) => {
            let files = EndpointTls {
                ca: ca.map(Path::to_path_buf),
                ..EndpointTls::default()
            };

            let disk = world.disk();
            let read = |path: &Path| disk.read(path);
            UpstreamTls::load(
                &files,
                EndpointProtocol::H1,
                &SystemRoots::default(),
                &read,
                world.wall_time(),
            )
        }
    };

    made.map_err(|error| CliError {
        exit: Exit::Failed,
        code: error::TLS,
        message: error.to_string(),
        help: None,
    })
}

fn describe(error: &HttpClientError, address: &HostAddress) -> String {
    match error {
        HttpClientError::Connect(error) => describe_connect_error(error),
        HttpClientError::Head(error) if !error.is_parse() => {
            "server closed the connection without responding".to_string()
        }
        HttpClientError::Head(error) if address.tls => format!("invalid HTTP response: {error}"),
        HttpClientError::Head(error) => {
            format!(
                "invalid HTTP response: {error}; if the server uses TLS, use https://{}",
                address.authority()
            )
        }
        HttpClientError::Url(error) => error.clone(),
        HttpClientError::Request(error) => format!("cannot send the request: {error}"),
        HttpClientError::Body(error) => format!("incomplete response: {error}"),
        HttpClientError::BodyTooLong => "incomplete response: length limit exceeded".to_string(),
        HttpClientError::Closed => "server closed the connection".to_string(),
        HttpClientError::TimedOut => "timed out".to_string(),
    }
}

fn describe_connect_error(error: &ConnectError) -> String {
    match error {
        ConnectError::Name(error) => format!("cannot resolve the host name: {error}"),
        ConnectError::Refused(error) => format!("cannot connect: {error}"),
        ConnectError::Tls(error) => {
            format!("TLS handshake failed: {}", describe_handshake_error(error))
        }
        ConnectError::TimedOut | ConnectError::PoolFull | ConnectError::WaitingFull => {
            "timed out".to_string()
        }
    }
}

fn unreachable(address: &HostAddress, why: &str) -> CliError {
    CliError {
        exit: Exit::Unreachable,
        code: error::UNREACHABLE,
        message: format!("request to {address} failed: {why}"),
        help: Some(
            "start a node with `shoal run`, or set its address with `--admin` or SHOAL_ADMIN \
             (default: from ./shoal.toml). If the node is running, it may be out of file \
             descriptors; check its log, or try another member"
                .to_string(),
        ),
    }
}
