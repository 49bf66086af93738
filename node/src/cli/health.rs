//! `shoal health`: a health check for containers, so that the image needs no separate program for
//! it.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{self, CertificateTrust},
    block_on, error,
};
use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use outbound::http_client::{HostAddress, parse_url};
use serde_json::json;
use std::{path::PathBuf, time::Duration};

const URL_HELP: &str = "use the form `http://host:port/path`";

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Address of the node's admin listener. Default: the address in ./shoal.toml if it is local,
    /// otherwise 127.0.0.1:9901. For local addresses, TLS is auto-detected and the certificate is
    /// not verified.
    #[arg(long, value_name = "ADDR", env = "SHOAL_ADMIN")]
    admin: Option<HostAddress>,
    /// Check liveness instead of readiness. A draining node is live but not ready.
    #[arg(long, conflicts_with = "url")]
    live: bool,
    /// Check this URL instead. Any 2xx status counts as success.
    #[arg(long)]
    url: Option<String>,
    /// PEM file with the CA certificate that signed the server's certificate.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// How long to wait for the response.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = super::duration)]
    within: Duration,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn health(
    args: &Args,
    surroundings: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let (address, path) = match &args.url {
        None => {
            let admin = args
                .admin
                .clone()
                .unwrap_or_else(|| super::local_node::admin_address(surroundings));
            (
                HostAddress {
                    tls: admin.tls || args.ca.is_some(),
                    ..admin
                },
                if args.live { "/livez" } else { "/readyz" }.to_string(),
            )
        }
        Some(url) => parse_url(url).map_err(|message| CliError::usage(message, URL_HELP))?,
    };

    let request = || Request::get(&path).body(Full::new(Bytes::new()));
    let request =
        || request().map_err(|error| CliError::usage(format!("invalid URL: {error}"), URL_HELP));

    let world = &*surroundings.world;
    let local = address.is_local() && args.ca.is_none();
    let trust = if local {
        CertificateTrust::Local
    } else {
        CertificateTrust::Authorities(args.ca.as_deref())
    };

    let mut answer = block_on(admin_client::send_request(
        world,
        &address,
        trust,
        request()?,
        args.within,
    ))?;

    // A listener that expects TLS closes a connection with plain HTTP.
    if args.url.is_none()
        && local
        && !address.tls
        && matches!(answer, Err(admin_client::SendFailure::Other(_)))
    {
        let secure = HostAddress {
            tls: true,
            ..address.clone()
        };
        answer = block_on(admin_client::send_request(
            world,
            &secure,
            trust,
            request()?,
            args.within,
        ))?
        .or(answer);
    }

    // Health checks have only two results: 0 and [`Exit::Failed`].
    let answer = answer.map_err(|failure| CliError {
        exit: Exit::Failed,
        ..CliError::from(failure)
    })?;

    if answer.status.is_success() {
        let state = if args.live { "alive" } else { "ready" };
        match args.output {
            OutputFormat::Json => writeln!(
                terminal.out,
                "{:#}",
                json!({ "state": state, "status": answer.status.as_u16() })
            )?,
            OutputFormat::Text => writeln!(terminal.out, "{state}")?,
        }

        return Ok(Exit::Ok);
    }

    let message = format!("{address}{path} returned {}", answer.status);
    Err(CliError {
        exit: Exit::Failed,
        code: error::NOT_READY,
        message,
        help: None,
    })
}
