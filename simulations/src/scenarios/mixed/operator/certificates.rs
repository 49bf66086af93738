//! Adds a listener for client certificates to every node, and revokes one certificate while its
//! connections are open.

use super::{
    super::{NODES, issuer::KEY_PREFIX, promises::Promise},
    Operator, PAUSE,
};
use crate::world::TLS_PORT;
use bytes::Bytes;
use http_body_util::Empty;
use hyper::{Request, client::conn::http1};
use hyper_util::rt::TokioIo;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationListParams,
    CertifiedIssuer, DnType, IsCa, KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use std::sync::Arc;
use tokio::time::sleep;
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore, client::Resumption, crypto::aws_lc_rs,
        pki_types::PrivatePkcs8KeyDer, version::TLS12,
    },
};
use turmoil::net::TcpStream;

const NAME: &str = "partners.test";
const LIST_FILE: &str = "/etc/shoal/ca.crl";

/// The serial numbers of the certificates.
const SERVER: u8 = 2;
const KEPT: u8 = 3;
const REVOKED: u8 = 4;

type Connection = http1::SendRequest<Empty<Bytes>>;

impl Operator {
    pub(super) async fn revoke_a_certificate(&mut self) -> turmoil::Result {
        let ca = Ca::new()?;
        let nodes = Vec::from_iter(self.machines.running.iter().copied());
        let tls = format!(
            "cert = 'server.pem', key = 'server.pem', client_ca = 'ca.pem', client_crl = \
             '{LIST_FILE}'"
        );

        for node in nodes.iter().copied() {
            self.machines.write(
                node,
                "/etc/shoal/server.pem",
                &(ca.issue(SERVER)?.pem() + &key(SERVER)?.serialize_pem()),
            );
            self.machines.write(node, "/etc/shoal/ca.pem", &ca.0.pem());
            self.machines.write(node, LIST_FILE, &ca.list(&[])?);
            self.machines.add_to_own_file(
                node,
                &format!("\n[listen.partners]\nbind = '0.0.0.0:{TLS_PORT}'\ntls = {{ {tls} }}\n"),
            );
        }

        self.expect_success(Promise::Truth, "a new listener", &self.reload_all().await);
        let mut callers = Vec::new();
        for (serial, expected) in [
            (KEPT, [Some(200); 3]),
            (REVOKED, [Some(200), Some(401), None]),
        ] {
            let connector = ca.connector(serial)?;
            for node in nodes.iter().copied() {
                let mut open = connect(&connector, node).await;
                callers.push((
                    node,
                    connector.clone(),
                    status(&mut open).await,
                    open,
                    expected,
                ));
            }
        }

        for node in nodes {
            self.machines.write(node, LIST_FILE, &ca.list(&[REVOKED])?);
        }

        self.expect_success(
            Promise::Truth,
            "a new revocation list",
            &self.reload_all().await,
        );
        sleep(PAUSE).await;

        for (node, connector, before, mut open, expected) in callers {
            let seen = [
                before,
                status(&mut open).await,
                status(&mut connect(&connector, node).await).await,
            ];
            if seen != expected {
                let evidence = format!(
                    "before a revocation, after it, and on a new connection, node {node} gives \
                     {seen:?}, not {expected:?}"
                );
                self.ledger.lock().note(
                    Promise::Access,
                    "wrong answer for a certificate",
                    evidence,
                );
            }
        }

        Ok(())
    }
}

async fn connect(connector: &TlsConnector, node: usize) -> Option<Connection> {
    let stream = connector
        .connect(
            NAME.try_into().ok()?,
            TcpStream::connect((NODES[node], TLS_PORT)).await.ok()?,
        )
        .await
        .ok()?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
    tokio::spawn(connection);
    Some(sender)
}

async fn status(connection: &mut Option<Connection>) -> Option<u16> {
    let request = Request::head("/partner/open")
        .header("host", NAME)
        .body(Empty::new())
        .ok()?;

    Some(
        connection
            .as_mut()?
            .send_request(request)
            .await
            .ok()?
            .status()
            .as_u16(),
    )
}

/// Ed25519 signatures have one length, so that each run sends as many bytes.
fn key(serial: u8) -> Result<KeyPair, rcgen::Error> {
    KeyPair::try_from([&KEY_PREFIX[..], &[serial; 32]].concat())
}

struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    fn new() -> Result<Self, rcgen::Error> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, "partners");
        CertifiedIssuer::self_signed(params, key(1)?).map(Self)
    }

    fn issue(&self, serial: u8) -> Result<Certificate, rcgen::Error> {
        let mut params = CertificateParams::new([NAME.to_string()])?;
        params.serial_number = Some(u64::from(serial).into());
        params.signed_by(&key(serial)?, &self.0)
    }

    fn list(&self, serials: &[u8]) -> Result<String, rcgen::Error> {
        let this_update = date_time_ymd(2025, 1, 1);
        let entry = |serial: &u8| RevokedCertParams {
            serial_number: u64::from(*serial).into(),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        };

        let list = CertificateRevocationListParams {
            this_update,
            next_update: date_time_ymd(2040, 1, 1),
            crl_number: (1 + serials.len() as u64).into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0)?.pem()
    }

    fn connector(&self, serial: u8) -> turmoil::Result<TlsConnector> {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone())?;

        let settings = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_protocol_versions(&[&TLS12])?;
        let (chain, key) = (
            vec![self.issue(serial)?.der().clone()],
            PrivatePkcs8KeyDer::from(key(serial)?.serialize_der()),
        );
        let mut settings = settings
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key.into())?;

        // With TLS 1.2 it then gets no ticket. Nodes would send each other a key for that, which
        // does not come from the seed.
        settings.resumption = Resumption::disabled();

        Ok(Arc::new(settings).into())
    }
}
