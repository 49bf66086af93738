//! Where the methods of a gRPC service come from: files that the configuration names, or the service itself.

use crate::{
    live::grpc_reflection::ReflectedMethods,
    protocol::{
        tls::ReadFile,
        transcoding::{self, ConnectForm, DefinitionError, Transcoder},
    },
    telemetry::log,
};
use config::{GrpcTranscoding, ProtoSource, ServiceConfig, ServiceName};
use http::{HeaderMap, Method, uri::PathAndQuery};
use std::{
    path::Path,
    sync::{Arc, Once},
};

/// The methods of a service that is called by callers with JSON.
pub(crate) enum GrpcMethods {
    /// As files say that the configuration names.
    Defined {
        transcoder: Arc<Transcoder>,
        /// The paths that are not served are logged once for each revision.
        logged: Once,
    },
    /// Only calls with binary messages are translated.
    Unknown,
    /// As the service itself says.
    Reflected(Arc<ReflectedMethods>),
}

impl GrpcMethods {
    /// Blocks on files.
    pub(crate) fn prepare(
        settings: &GrpcTranscoding,
        service: &ServiceConfig,
        before: Option<&Self>,
        state_dir: Option<&Path>,
        read: ReadFile<'_>,
    ) -> Result<Self, DefinitionError> {
        if settings.source == ProtoSource::Unknown {
            return Ok(Self::Unknown);
        }
        if settings.source != ProtoSource::Reflection {
            return Transcoder::load(settings, read)
                .map(|transcoder| Self::Defined { transcoder: Arc::new(transcoder), logged: Once::new() });
        }
        let same = before.and_then(Self::reflected).filter(|methods| methods.fits(settings));
        let prepare = || Arc::new(ReflectedMethods::prepare(settings, &service.name, state_dir, read));
        Ok(Self::Reflected(same.cloned().unwrap_or_else(prepare)))
    }

    /// To be called when the revision serves, and when its endpoints have changed.
    pub(crate) fn activate(&self, service: &ServiceName) {
        match self {
            Self::Defined { transcoder, logged } => logged.call_once(|| log_unmapped_paths(service, transcoder)),
            Self::Unknown => {}
            Self::Reflected(methods) => methods.ask_again(),
        }
    }

    pub(crate) fn reflected(&self) -> Option<&Arc<ReflectedMethods>> {
        if let Self::Reflected(methods) = self { Some(methods) } else { None }
    }

    /// The method that a request calls, or why it calls none. `None` if it is gRPC already.
    pub(crate) fn explain_call(&self, method: &Method, headers: &HeaderMap, path: &PathAndQuery) -> Option<String> {
        if transcoding::is_grpc_content(headers) || matches!(self, Self::Unknown) {
            return None;
        }
        let Some(transcoder) = self.transcoder() else { return Some("unknown: the service has not described its methods yet".to_string()) };
        let by_connect = ConnectForm::of(method, headers, path.query().unwrap_or_default()).and_then(|_| transcoder.method(path.path()));
        Some(
            by_connect
                .map_or_else(|| transcoder.find(method, path), Ok)
                .map_or_else(|why| format!("nothing: {why}"), |call| call.name().to_string()),
        )
    }

    /// `None` if the service has not described its methods yet.
    pub(crate) fn transcoder(&self) -> Option<Arc<Transcoder>> {
        match self {
            Self::Defined { transcoder, .. } => Some(transcoder.clone()),
            Self::Unknown => None,
            Self::Reflected(methods) => methods.transcoder(),
        }
    }
}

pub(crate) fn log_unmapped_paths(service: &ServiceName, transcoder: &Transcoder) {
    for DefinitionError { place, message } in transcoder.unmapped_paths() {
        let place = place.as_ref().map(|place| format!(" ({place})")).unwrap_or_default();
        log::write_line(format_args!("grpc: W4020 service {service}: {message}{place}"));
    }
}
