//! Runs oauth2-proxy, set up as its documentation describes for nginx's `auth_request`.
//! `/oauth2/auth` reports whether a caller is logged in, and the login pages are below `/oauth2/`.

use crate::{
    certificates::Authority,
    issuer::Issuer,
    peers::{Peer, newest, start},
    ports::unused_address,
    wait::until_listening,
};
use std::net::SocketAddr;

pub struct Oauth2Proxy {
    pub address: SocketAddr,
    /// The oauth2-proxy process, which is killed on drop.
    _process: Peer,
}

impl Oauth2Proxy {
    /// Starts an oauth2-proxy that redirects users to `issuer` to log in.
    pub async fn start(authority: &Authority, issuer: &Issuer<'_>) -> Self {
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
        let process = start(&newest("oauth2-proxy"), &arguments).await;
        until_listening("oauth2-proxy", address).await;

        Self {
            address,
            _process: process,
        }
    }
}
