//! Fetches method definitions by gRPC server reflection, for services with
//! `grpc = { reflection = true }`.
//!
//! A background task queries an endpoint when the service is configured, after each reload, when a
//! caller requests an unknown method, and once a minute. The definitions are saved in the node's
//! `state_dir`, so that a node can start while the endpoints are down.

use crate::{
    current_snapshot::CurrentSnapshot, grpc_methods::log_unmapped_paths, snapshot::LiveService,
};
use actors::runtime::background_task::BackgroundTask;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use cluster::{BoxFuture, World, backoff::Backoff, lock, log, log::NodeLog, offload};
use config::{GrpcTranscoding, ServiceName};
use http::{HeaderValue, Request, header};
use http_body_util::Full;
use outbound::{
    http_client::{BodyLimit, HttpClientError, HttpTarget},
    upstream::Upstream,
};
use serde_json::{Value, json};
use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use telemetry::log::saved_copy;
use tls::ReadFile;
use tokio::sync::Notify;
use transcoding::{
    ANSWER_MAX, DefinitionError, MessageCoding, REFLECTION_PATHS, ReflectionDialogue, Transcoder,
};

/// The timeout of each reflection call.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The first wait after a failed gRPC reflection request. It doubles with each failure, up to
/// `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The longest interval between successful gRPC reflection requests. Only this polling detects a
/// field that was added to a message; until then, transcoded responses lack the field.
const REFRESH: Duration = Duration::from_secs(60);

/// The limit on endpoints that one attempt at gRPC reflection tries before it backs off.
const ENDPOINTS_MAX: usize = 3;

/// The gRPC status code for an unknown method.
const UNIMPLEMENTED: u32 = 12;

/// The method definitions that a service has reported by gRPC reflection. They outlive the task
/// that requests them.
pub struct ReflectedMethods {
    settings: GrpcTranscoding,
    /// The file that keeps the reflected gRPC definitions for the next start. `None` without a
    /// `state_dir`.
    file: Option<PathBuf>,
    /// The transcoder for the reflected methods. `None` until the service has answered for the
    /// first time.
    transcoder: ArcSwapOption<Transcoder>,
    state: Mutex<ReflectionState>,
    wanted: Notify,
}

#[derive(Default)]
struct ReflectionState {
    /// The gRPC definitions in use, as an encoded protobuf descriptor set.
    definitions: Vec<u8>,
    /// Why the last attempt at gRPC reflection has failed.
    error: Option<String>,
    /// Why the gRPC definitions that an earlier run has saved cannot be used, until that is logged.
    file_error: Option<String>,
}

impl ReflectedMethods {
    /// Why the service has no known methods.
    pub fn failure(&self) -> Option<String> {
        if self.transcoder.load().is_some() {
            None
        } else {
            self.state().error.clone()
        }
    }

    /// Starts with the reflected gRPC definitions that an earlier run has saved, if any. Blocks on
    /// that file.
    pub fn prepare(
        settings: &GrpcTranscoding,
        service: &ServiceName,
        state_dir: Option<&Path>,
        read: ReadFile<'_>,
        log: &NodeLog,
    ) -> Self {
        let file = state_dir.map(|directory| directory.join(format!("grpc-{service}.binpb")));
        let definitions = file
            .as_ref()
            .and_then(|file| saved_copy(log, file, read(file)))
            .unwrap_or_default();

        // A damaged file is replaced once the service answers.
        let transcoder = Transcoder::from_descriptor_set(settings, &definitions);
        let file_error = if definitions.is_empty() {
            None
        } else {
            transcoder.as_ref().err().map(|error| error.message.clone())
        };

        let state = ReflectionState {
            definitions,
            error: None,
            file_error,
        };
        let transcoder = ArcSwapOption::new(transcoder.ok().map(Arc::new));
        Self {
            settings: settings.clone(),
            file,
            transcoder,
            state: Mutex::new(state),
            wanted: Notify::new(),
        }
    }

    pub(crate) fn fits(&self, settings: &GrpcTranscoding) -> bool {
        self.settings == *settings
    }

    pub fn transcoder(&self) -> Option<Arc<Transcoder>> {
        self.transcoder.load_full()
    }

    /// Wakes the task that fetches the service's method definitions by gRPC reflection.
    pub fn ask_again(&self) {
        self.wanted.notify_one();
    }

    fn state(&self) -> std::sync::MutexGuard<'_, ReflectionState> {
        lock(&self.state)
    }

    /// Builds a transcoder from an encoded descriptor set and uses it from now on. Returns false if
    /// these definitions are already in use.
    fn adopt(&self, definitions: Vec<u8>) -> Result<bool, ReflectionError> {
        if self.state().definitions == definitions && self.transcoder.load().is_some() {
            return Ok(false);
        }

        let transcoder = Transcoder::from_descriptor_set(&self.settings, &definitions)
            .map_err(|error| ReflectionError::Definitions(Box::new(error)))?;
        self.transcoder.store(Some(Arc::new(transcoder)));
        self.state().definitions = definitions;
        Ok(true)
    }
}

/// The task that fetches a service's method definitions from its endpoints by gRPC reflection, for
/// as long as the service is configured.
pub(crate) struct ReflectionTask {
    pub(crate) service: ServiceName,
    pub(crate) methods: Arc<ReflectedMethods>,
    pub(crate) snapshot: Arc<CurrentSnapshot>,
    pub(crate) world: Arc<dyn World>,
}

impl BackgroundTask for ReflectionTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let file_error = self.methods.state().file_error.take();
            if let Some(why) = file_error {
                log!(
                    self.world.log(),
                    Warn,
                    Grpc,
                    "ignored the saved method definitions of service {}: {why}",
                    self.service
                );
            }

            self.log_unmapped_paths();
            let mut retries = Backoff::new(RETRY_MIN, RETRY_MAX);
            loop {
                let asked = self.ask().await;
                let outcome = asked.and_then(|definitions| self.methods.adopt(definitions));
                if matches!(outcome, Ok(true)) {
                    log!(
                        self.world.log(),
                        Info,
                        Grpc,
                        "loaded the method definitions of service {} via reflection",
                        self.service
                    );
                    self.log_unmapped_paths();
                    self.keep(&*self.world).await;
                }

                match outcome {
                    Ok(_) => {
                        self.methods.state().error = None;
                        retries.reset();

                        // Callers that try unknown paths do not have the service asked all the
                        // time.
                        tokio::time::sleep(RETRY_MIN).await;
                        let _ = tokio::time::timeout(REFRESH, self.methods.wanted.notified()).await;
                    }
                    Err(error) => {
                        let why = error.to_string();
                        let before = self.methods.state().error.replace(why.clone());

                        // A reason is logged once, and not with each attempt.
                        if before.as_ref() != Some(&why) {
                            log!(
                                self.world.log(),
                                Warn,
                                Grpc,
                                "failed to load the method definitions of service {} via \
                                 reflection: {why}",
                                self.service
                            );
                        }

                        tokio::time::sleep(retries.next_delay()).await;
                    }
                }
            }
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        let state = self.methods.state();
        json!({
            "known": self.methods.transcoder.load().is_some(),
            "bytes": state.definitions.len(),
            "last_error": state.error,
        })
    }
}

impl ReflectionTask {
    fn log_unmapped_paths(&self) {
        if let Some(transcoder) = self.methods.transcoder() {
            log_unmapped_paths(self.world.log(), &self.service, &transcoder);
        }
    }

    async fn ask(&self) -> Result<Vec<u8>, ReflectionError> {
        let live = self
            .snapshot
            .load()
            .service(&self.service)
            .cloned()
            .ok_or(ReflectionError::NotConfigured)?;
        let upstreams = live.endpoints.load().upstreams.clone();
        let mut last = ReflectionError::NoEndpoint;

        for upstream in upstreams.iter().take(ENDPOINTS_MAX) {
            for path in REFLECTION_PATHS {
                match ask_endpoint(&live, upstream, path, &*self.world).await {
                    Ok(definitions) => return Ok(definitions),
                    Err(ReflectionError::Unimplemented) => last = ReflectionError::Unimplemented,
                    Err(why) => {
                        last = why;
                        break;
                    }
                }
            }
        }

        Err(last)
    }

    async fn keep(&self, world: &dyn World) {
        let Some(file) = self.methods.file.clone() else {
            return;
        };

        let disk = world.disk();
        let definitions = self.methods.state().definitions.clone();
        if let Err(error) = offload(world, move || disk.replace(&file, &definitions)).await {
            log!(
                world.log(),
                Warn,
                Grpc,
                "failed to save the method definitions of service {} (they remain in use): \
                 {error}",
                self.service
            );
        }
    }
}

/// Why a service has not described its methods.
#[derive(Debug, thiserror::Error)]
enum ReflectionError {
    #[error("the service is no longer configured")]
    NotConfigured,
    #[error("the service has no endpoints")]
    NoEndpoint,
    #[error("the service does not implement `grpc.reflection`")]
    Unimplemented,
    #[error(transparent)]
    Call(#[from] HttpClientError),
    #[error("the call failed with gRPC status {0}")]
    Status(u32),
    #[error("the endpoint did not return a gRPC response")]
    NotGrpc,
    #[error("{why}")]
    Answer { why: String },
    #[error("{}", .0.message)]
    Definitions(Box<DefinitionError>),
}

async fn ask_endpoint(
    live: &LiveService,
    upstream: &Upstream,
    path: &'static str,
    world: &dyn World,
) -> Result<Vec<u8>, ReflectionError> {
    let tls = upstream.tls();
    let target = HttpTarget::direct(&upstream.target, tls.as_deref(), &upstream.target.authority);
    let mut dialogue = ReflectionDialogue::new(
        live.service
            .grpc
            .as_ref()
            .map_or(&[], |grpc| &grpc.services),
    );

    let mut questions = Some(dialogue.begin());
    while let Some(messages) = questions {
        let request = request(live, path, messages, world.now());
        let answer = target
            .send(world, request, TIMEOUT, BodyLimit::Whole(ANSWER_MAX))
            .await?;
        match answer.grpc_status() {
            Some(0) => {}
            Some(UNIMPLEMENTED) => return Err(ReflectionError::Unimplemented),
            Some(status) => return Err(ReflectionError::Status(status)),
            None => return Err(ReflectionError::NotGrpc),
        }

        let coding = answer
            .headers
            .get("grpc-encoding")
            .and_then(|name| MessageCoding::named(name.as_bytes()));
        questions = dialogue
            .answered(&answer.body, coding)
            .map_err(|why| ReflectionError::Answer { why })?;
    }

    Ok(dialogue.into_descriptor_set())
}

fn request(
    live: &LiveService,
    path: &'static str,
    messages: Bytes,
    now: Instant,
) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(messages));
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = http::Uri::from_static(path);

    let headers = request.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    headers.insert(header::USER_AGENT, HeaderValue::from_static("shoal"));

    if let Some(credentials) = &live.credentials {
        credentials.replace(headers);
        credentials
            .tokens()
            .map(|tokens| tokens.attach(headers, now));
    }

    request
}
