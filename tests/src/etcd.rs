//! Runs etcd on loopback, as a real gRPC service whose `.proto` file maps its methods to HTTP
//! paths.

use crate::{
    peers::{Peer, missing, newest, start},
    ports::unused_address,
    wait::until_listening,
};
use std::{io::ErrorKind, net::SocketAddr, path::Path};
use tempfile::TempDir;

/// Where Debian's `golang-etcd-server-dev` has the definitions and those that they import.
const PROTO: &str = "/usr/share/gocode/src/go.etcd.io/etcd/etcdserver/etcdserverpb/rpc.proto";
const INCLUDE: [&str; 2] = [
    "/usr/share/gocode/src/go.etcd.io",
    "/usr/share/gocode/src/github.com/gogo/protobuf",
];

pub struct Etcd {
    pub address: SocketAddr,
    _process: Peer,
    _folder: TempDir,
}

impl Etcd {
    /// Starts an etcd with temporary data.
    pub async fn start() -> Self {
        if !Path::new(PROTO).exists() {
            missing("golang-etcd-server-dev", &ErrorKind::NotFound);
        }

        let folder = tempfile::tempdir().expect("a folder");
        let address = unused_address();
        let peers = unused_address();
        let arguments = [
            &format!("--data-dir={}", folder.path().display()),
            &format!("--listen-client-urls=http://{address}"),
            &format!("--advertise-client-urls=http://{address}"),
            &format!("--listen-peer-urls=http://{peers}"),
            &format!("--initial-advertise-peer-urls=http://{peers}"),
            &format!("--initial-cluster=default=http://{peers}"),
            "--unsafe-no-fsync",
        ];
        let process = start(&newest("etcd"), &arguments).await;
        until_listening("etcd", address).await;

        Self {
            address,
            _process: process,
            _folder: folder,
        }
    }

    /// The service for a configuration, with these further keys in `grpc`, and a route to it.
    pub fn service(&self, more: &str) -> String {
        format!(
            "[service.etcd]\nendpoints = [\"http://{}\"]\n\
             grpc = {{ proto = {PROTO:?}, include = {INCLUDE:?}{more} }}\n\
             [[route]]\nmatch = \"/**\"\nservice = \"etcd\"\n",
            self.address
        )
    }
}
