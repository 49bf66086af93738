//! A node in front of the service of `peers/notes.proto`.

use shoal_tests::{
    Answer, Gateway, ask,
    peers::{Peer, grpc_python, serve},
    request,
};

pub(super) const PROTO: &str = concat!(
    "proto = \"",
    env!("CARGO_MANIFEST_DIR"),
    "/peers/notes.proto\""
);

pub(super) struct Notes {
    port: u16,
    pub(super) server: Peer,
}

impl Notes {
    pub(super) async fn start() -> Self {
        let (server, port) = serve(
            &grpc_python().display().to_string(),
            &[concat!(env!("CARGO_MANIFEST_DIR"), "/peers/grpc_notes.py")],
        )
        .await;
        Self { port, server }
    }

    /// The service `notes` with these keys in its `grpc`.
    pub(super) fn service(&self, grpc: &str) -> String {
        format!(
            "[service.notes]\nendpoints = [\"http://127.0.0.1:{}\"]\ngrpc = {{ {grpc} }}\n",
            self.port
        )
    }

    /// A node with one route, which is followed by `more`.
    pub(super) async fn behind(&self, grpc: &str, more: &str) -> Gateway {
        Gateway::start(&format!(
            "{}[[route]]\nmatch = \"/**\"\nservice = \"notes\"\n{more}\n",
            self.service(grpc)
        ))
        .await
    }
}

pub(super) async fn send(
    gateway: &Gateway,
    line: &str,
    fields: &[&str],
    body: impl AsRef<[u8]>,
) -> Answer {
    let length = format!("content-length: {}", body.as_ref().len());
    ask(
        gateway.main(),
        [
            request(line, &[&[&*length], fields].concat(), "").as_bytes(),
            body.as_ref(),
        ]
        .concat(),
    )
    .await
}

/// A message with its flags and its length, as gRPC and Connect send it.
pub(super) fn envelope(flags: u8, message: impl AsRef<[u8]>) -> Vec<u8> {
    let length = u32::try_from(message.as_ref().len()).expect("a short message");
    [&[flags][..], &length.to_be_bytes(), message.as_ref()].concat()
}
