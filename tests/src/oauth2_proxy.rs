//! oauth2-proxy as its documentation has it for nginx's `auth_request`: it answers at `/oauth2/auth` whether a caller has logged in, and has
//! the pages for that below `/oauth2/`.

use crate::{
    certificates::Authority,
    issuer::Issuer,
    peers::{Peer, newest, start},
    ports::unused_address,
    wait::eventually,
};
use std::net::SocketAddr;
use tokio::net::TcpStream;

pub struct Oauth2Proxy {
    pub address: SocketAddr,
    /// Kills it when this is dropped.
    _process: Peer,
}

impl Oauth2Proxy {
    /// Starts one that sends people to this issuer. `None` if it is not installed.
    pub async fn start(authority: &Authority, issuer: &Issuer<'_>) -> Option<Self> {
        let address = unused_address();
        let arguments = [
            &format!("--http-address={address}"),
            "--reverse-proxy",
            "--set-xauthrequest",
            "--skip-provider-button",
            "--upstream=static://202",
            "--provider=oidc",
            &format!("--oidc-issuer-url={}", issuer.url()),
            &format!("--provider-ca-file={}", authority.file().display()),
            "--client-id=oauth2-proxy",
            "--client-secret=secret of oauth2-proxy",
            "--code-challenge-method=S256",
            "--scope=openid email",
            "--email-domain=*",
            "--cookie-secret=0123456789abcdef0123456789abcdef",
            // Callers speak plain HTTP in the tests.
            "--cookie-secure=false",
        ];
        let process = start(&newest("oauth2-proxy"), &arguments).await?;
        eventually("oauth2-proxy to listen", async || TcpStream::connect(address).await.is_ok()).await;
        Some(Self { address, _process: process })
    }
}
