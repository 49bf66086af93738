//! Loads the method definitions of a gRPC service, either from configured files or from the service
//! itself by gRPC reflection.

use crate::grpc_reflection::ReflectedMethods;
use cluster::{Disk, World, log, log::NodeLog};
use config::{
    GatewayConfig, GrpcTranscoding, ProtoSource, ServiceConfig, ServiceName, without_dots,
};
use http::{HeaderMap, Method, uri::PathAndQuery};
use std::{
    cell::RefCell,
    io,
    path::Path,
    sync::{Arc, Once},
};
use tls::ReadFile;
use transcoding::{ConnectForm, DefinitionError, Transcoder};

/// The source of a service's gRPC method definitions, which are needed to transcode JSON requests
/// to gRPC.
pub enum GrpcMethods {
    /// The methods come from the files that the configuration names.
    Defined {
        transcoder: Arc<Transcoder>,
        /// Ensures that HTTP paths which could not be mapped to gRPC methods are logged once for
        /// each configuration revision.
        logged: Once,
    },
    /// The service's gRPC methods are not known, so only calls with binary messages are translated.
    Unknown,
    /// The methods come from the service itself, by gRPC reflection.
    Reflected(Arc<ReflectedMethods>),
}

impl GrpcMethods {
    /// Loads a service's gRPC methods from files, or prepares to get them by reflection. Blocks on
    /// files.
    pub fn prepare(
        settings: &GrpcTranscoding,
        service: &ServiceConfig,
        before: Option<&Self>,
        gateway: &GatewayConfig,
        world: &dyn World,
        read: ReadFile<'_>,
    ) -> Result<Self, DefinitionError> {
        if settings.source == ProtoSource::Unknown {
            return Ok(Self::Unknown);
        }

        if settings.source != ProtoSource::Reflection {
            let loaded = match service.place.document() {
                Some(document) => {
                    load_for_document(settings, document, gateway, &*world.disk(), read)
                }
                None => Transcoder::load(settings, read),
            };

            return loaded.map(|transcoder| Self::Defined {
                transcoder: Arc::new(transcoder),
                logged: Once::new(),
            });
        }

        let same = before
            .and_then(Self::reflected)
            .filter(|methods| methods.fits(settings));
        let prepare = || {
            Arc::new(ReflectedMethods::prepare(
                settings,
                &service.name,
                gateway.node.state_dir.as_deref(),
                read,
                world.log(),
            ))
        };

        Ok(Self::Reflected(same.cloned().unwrap_or_else(prepare)))
    }

    /// Logs once the HTTP paths that could not be mapped to gRPC methods, or repeats the gRPC
    /// reflection request. To be called when the configuration goes live, and when the service's
    /// endpoints have changed.
    pub fn activate(&self, service: &ServiceName, log: &NodeLog) {
        match self {
            Self::Defined { transcoder, logged } => {
                logged.call_once(|| log_unmapped_paths(log, service, transcoder))
            }
            Self::Unknown => {}
            Self::Reflected(methods) => methods.ask_again(),
        }
    }

    pub fn reflected(&self) -> Option<&Arc<ReflectedMethods>> {
        if let Self::Reflected(methods) = self {
            Some(methods)
        } else {
            None
        }
    }

    /// Describes for operators which gRPC method an HTTP request is transcoded to, or why there is
    /// none. `None` if the request is gRPC already, or the service has no source of method
    /// definitions.
    pub fn explain_call(
        &self,
        method: &Method,
        headers: &HeaderMap,
        path: &PathAndQuery,
    ) -> Option<String> {
        if transcoding::is_grpc_content(headers) || matches!(self, Self::Unknown) {
            return None;
        }
        let Some(transcoder) = self.transcoder() else {
            return Some(
                "unknown: the service's methods have not been loaded via gRPC reflection yet"
                    .to_string(),
            );
        };

        let by_connect = ConnectForm::new(method, headers, path.query().unwrap_or_default())
            .and_then(|_| transcoder.method(path.path()));
        Some(
            by_connect
                .map_or_else(|| transcoder.find(method, path), Ok)
                .map_or_else(
                    |why| format!("nothing: {why}"),
                    |call| call.name().to_string(),
                ),
        )
    }

    /// Returns the transcoder for the service's methods. `None` if the service has not described
    /// its methods yet.
    pub fn transcoder(&self) -> Option<Arc<Transcoder>> {
        match self {
            Self::Defined { transcoder, .. } => Some(transcoder.clone()),
            Self::Unknown => None,
            Self::Reflected(methods) => methods.transcoder(),
        }
    }
}

/// Loads the gRPC definitions of a service that a configuration document defines. An import in a
/// `.proto` file may name any path, and the compiler's errors quote what it reads. So a file on the
/// node that the document may not access is treated as missing, and the import is looked for in the
/// next directory.
fn load_for_document(
    settings: &GrpcTranscoding,
    document: &str,
    gateway: &GatewayConfig,
    disk: &dyn Disk,
    read: ReadFile<'_>,
) -> Result<Transcoder, DefinitionError> {
    let refusals = RefCell::new(Vec::new());
    let read_from_disk =
        |path: &Path| match gateway
            .config
            .allowances
            .check_path(document, path, &|path| disk.real_path(path))
        {
            Ok(()) => read(path),
            Err(refusal) => {
                refusals.borrow_mut().push((
                    path.file_name().unwrap_or_default().display().to_string(),
                    refusal,
                ));
                Err(io::ErrorKind::NotFound.into())
            }
        };

    // All files go through `read`, which notes them, so that a change of one prepares the service
    // again.
    let read_allowed = |path: &Path| {
        if gateway.carried.covers(path) {
            read(path)
        } else {
            read_from_disk(&without_dots(path))
        }
    };

    Transcoder::load(settings, &read_allowed).map_err(|error| {
        match refusals
            .take()
            .into_iter()
            .find(|(name, _)| error.message.contains(name))
        {
            Some((_, refusal)) => DefinitionError {
                message: format!("{}; {refusal}", error.message),
                ..error
            },
            None => error,
        }
    })
}

pub(crate) fn log_unmapped_paths(log: &NodeLog, service: &ServiceName, transcoder: &Transcoder) {
    for DefinitionError { place, message } in transcoder.unmapped_paths() {
        let place = place
            .as_ref()
            .map(|place| format!(" ({place})"))
            .unwrap_or_default();
        log!(log, Warn, Grpc, "W4020 service {service}: {message}{place}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::World;
    use config::{Document, DocumentContent, OsSource};
    use config_reader::Assembler;
    use real_world::RealWorld;

    #[test]
    fn a_document_imports_only_the_nodes_files_that_are_allowed() {
        let (directory, disk) = (
            tempfile::tempdir().expect("a folder"),
            RealWorld::new().disk(),
        );
        let at = |name: &str| directory.path().join(name);
        let own = "[node]\nstate_dir = 'state'\n[config]\nsource = 'cluster'\n[[config.allow]]\n\
                   files = 'open'";
        std::fs::create_dir(at("open")).expect("a folder");

        for (name, text) in [
            ("shoal.toml", own),
            ("open/b.proto", "syntax = 'proto3'; message B {}"),
            ("secret", "hunter2"),
        ] {
            disk.replace(&at(name), text.as_bytes()).expect("a file");
        }

        let importing = |import: &str| {
            let main = format!(
                "[service.a]\nendpoints = ['http://a']\n\
                 grpc = {{ proto = 'a.proto', include = {:?} }}",
                at("open")
            );

            let proto = format!(
                "syntax = 'proto3'; import '{import}'; service A {{ rpc Get(B) returns (B); }}"
            );
            let files = [("a.toml", main), ("a.proto", proto)]
                .map(|(name, text)| (name.into(), text.into_bytes().into()))
                .into();
            let document = Document {
                name: "a".into(),
                content: Arc::new(DocumentContent {
                    main: "a.toml".into(),
                    files,
                }),
            };
            let gateway = Assembler::default()
                .assemble(&at("shoal.toml"), &OsSource::default(), &[document])
                .gateway
                .expect("no error");
            let settings = gateway.services[0].grpc.as_ref().expect("it is written");

            let read = |path: &Path| {
                gateway
                    .carried
                    .read(path)
                    .unwrap_or_else(|| disk.read(path))
            };

            load_for_document(settings, "a", &gateway, &*disk, &read)
                .err()
                .map(|error| error.message)
        };
        assert_eq!(importing("b.proto"), None);

        for path in [at("secret").display().to_string(), "../secret".to_string()] {
            let message = importing(&path).expect("an error");
            assert!(!message.contains("hunter2"), "{message}");
            assert_eq!(
                Some(message.replace("secret", "absent")),
                importing(&path.replace("secret", "absent"))
            );
        }
    }
}
