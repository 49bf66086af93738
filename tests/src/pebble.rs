//! Runs Pebble, the ACME test CA from Let's Encrypt, on loopback.

use crate::{
    certificates::{Authority, tls},
    dns::{NameServer, Says},
    peers::{Peer, missing},
    ports::unused_address,
    wait::{look_for, until_listening},
};
use rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::json;
use std::{fs::File, net::SocketAddr, process::Stdio, sync::Arc, time::Duration};
use tokio::process::Command;
use tokio_rustls::TlsConnector;

/// The key of the external account `shop`.
pub const EXTERNAL_KEY: &str = "c2hvYWwncyB0ZXN0cyBoYXZlIHRoaXMga2V5ID8-Pj4_";

pub struct Pebble {
    address: SocketAddr,
    /// The CA that issues the certificate for Pebble's own listeners.
    own: Authority,
    /// A TLS client that trusts the certificates that Pebble issues.
    connector: TlsConnector,
    /// The only DNS server that Pebble queries.
    pub names: NameServer,
    _process: Peer,
}

impl Pebble {
    /// Starts Pebble, which resolves `names` to 127.0.0.1 and validates challenges there on
    /// `http_port`.
    pub async fn start(names: &[&str], http_port: u16, wants_external_account: bool) -> Self {
        let own = Authority::new();
        let server = NameServer::start().await;
        names
            .iter()
            .for_each(|name| server.set(name, Says::addresses(1, &["127.0.0.1"])));

        let files = own.issue("pebble", &["127.0.0.1"]);
        let address = unused_address();
        let management = unused_address();
        let settings = json!({ "pebble": {
            "listenAddress": address.to_string(),
            "managementListenAddress": management.to_string(),
            "certificate": files.cert,
            "privateKey": files.key,
            "httpPort": http_port,
            "tlsPort": http_port,
            "externalAccountBindingRequired": wants_external_account,
            "externalAccountMACKeys": { "shop": EXTERNAL_KEY },
        } });

        std::fs::write(own.folder().join("pebble.json"), settings.to_string()).expect("a file");
        let mut command = Command::new("pebble");
        command
            .args([
                "-config",
                "pebble.json",
                "-dnsserver",
                &server.address.to_string(),
            ])
            .current_dir(own.folder());

        command
            .env("PEBBLE_VA_NOSLEEP", "1")
            .env("PEBBLE_AUTHZREUSE", "100")
            .env("no_proxy", "*")
            .kill_on_drop(true);
        command
            .stdin(Stdio::null())
            .stdout(File::create(own.folder().join("log")).expect("a file"))
            .stderr(Stdio::null());

        let process = match command.spawn() {
            Ok(child) => Peer(child),
            Err(error) => missing("pebble", &error),
        };

        for address in [address, management] {
            until_listening("pebble", address).await;
        }

        let root = own
            .call(management, "127.0.0.1")
            .await
            .get("/roots/0")
            .await;

        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(&root.body).expect("a certificate"))
            .expect("a root");

        let caller = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions();
        let mut caller = caller
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        caller.resumption = rustls::client::Resumption::disabled();

        Self {
            address,
            own,
            connector: Arc::new(caller).into(),
            names: server,
            _process: process,
        }
    }

    /// Returns the `[acme]` section that makes a node use this Pebble.
    pub fn section(&self) -> String {
        format!(
            "[acme]\ndirectory = \"https://{}/dir\"\naccept_terms = true\nca = {:?}\n",
            self.address,
            self.own.file()
        )
    }

    /// How many orders it has taken.
    pub fn orders(&self) -> usize {
        std::fs::read_to_string(self.own.folder().join("log"))
            .expect("its log")
            .matches("Added order ")
            .count()
    }

    /// The certificate that a listener shows for a name, if it is a valid one of this authority.
    pub async fn shown(&self, address: SocketAddr, name: &str) -> Option<Vec<u8>> {
        let stream = tls(self.connector.clone(), address, name).await.ok()?;
        Some(stream.get_ref().1.peer_certificates()?.first()?.to_vec())
    }

    /// Waits until a listener shows a valid certificate other than `before`.
    pub async fn until_shown(
        &self,
        address: SocketAddr,
        name: &str,
        before: Option<&[u8]>,
    ) -> Vec<u8> {
        let renewed = async || {
            self.shown(address, name)
                .await
                .filter(|shown| Some(&shown[..]) != before)
        };

        // A member whose turn it is not begins up to twenty seconds later, and an attempt that
        // fails by chance is repeated after five.
        look_for(Duration::from_secs(60), renewed)
            .await
            .unwrap_or_else(|| panic!("no new certificate for {name} at {address}"))
    }
}
