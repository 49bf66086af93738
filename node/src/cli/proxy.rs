//! `shoal proxy`: forwards all requests from one listening address to one target. It generates the
//! equivalent of a configuration file.

use super::{CliContext, CliError, Exit, FILE, Terminal, admin_client::HostAddress, serve};
use ::config::{LOG_VARIABLE, LogFilter, LogFilterError, OsSource};
use config_reader::load_text;
use std::{net::SocketAddr, path::Path};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Address to listen on, such as `127.0.0.1:8080` (or `:8080` for short).
    listen: String,
    /// Upstream to forward to: `http://127.0.0.1:3000`, `https://…` or `h2c://…`.
    target: String,
    /// Forward traffic with minimal changes: preserve paths byte for byte, and allow long URLs,
    /// long idle periods and any protocol upgrade.
    #[arg(long)]
    transparent: bool,
}

pub(super) fn proxy(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let (listen, target) = (listen(&args.listen)?, target(&args.target)?);
    if args.listen.starts_with(':') {
        let port = listen.port();
        writeln!(
            terminal.err,
            "`:{port}` accepts local connections only; use `0.0.0.0:{port}` to listen on all \
             interfaces"
        )?;
    }

    let log_levels = context.environment.get(LOG_VARIABLE).cloned();
    if let Some(Err(error)) = log_levels.as_deref().map(str::parse::<LogFilter>)
        && error != LogFilterError::Empty
    {
        writeln!(terminal.err, "warning: ignoring `{LOG_VARIABLE}`: {error}")?;
    }

    let loaded = load_text(
        Path::new("shoal proxy"),
        &text(listen, &target, args.transparent),
        &OsSource::new(log_levels.map(|levels| (LOG_VARIABLE.to_string(), levels))),
    );
    for problem in loaded.problems.iter().filter(|problem| problem.is_error()) {
        write!(terminal.err, "{problem}")?;
    }

    let Some(gateway) = loaded.gateway else {
        return Err(CliError::problems(&loaded.problems));
    };

    serve::serve(
        gateway,
        None,
        None,
        lifecycle::startup::StartOptions::default(),
        context,
    )
}

fn listen(text: &str) -> Result<SocketAddr, CliError> {
    let whole = match text.strip_prefix(':') {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.replacen("localhost:", "127.0.0.1:", 1),
    };

    whole.parse().map_err(|_| {
        CliError::usage(
            format!("invalid listen address `{text}`"),
            "use the form `127.0.0.1:8080` or `:8080`",
        )
    })
}

/// Converts the target of `shoal proxy` into an endpoint as a configuration file has it.
fn target(text: &str) -> Result<String, CliError> {
    let (h2c, rest) = match text.strip_prefix("h2c://") {
        Some(rest) => (true, format!("http://{rest}")),
        None => (false, text.to_string()),
    };

    let address: HostAddress = rest.parse().map_err(|_| {
        let help = format!(
            "use the form `http://127.0.0.1:3000`; to rewrite paths, define routes in {FILE}"
        );
        CliError::usage(format!("invalid target `{text}`"), help)
    })?;

    Ok(if h2c {
        format!("h2c://{}", address.authority())
    } else {
        address.to_string()
    })
}

/// Returns the configuration that `shoal proxy` serves. Bodies have no size limit.
fn text(listen: SocketAddr, target: &str, is_transparent: bool) -> String {
    format!(
        r#"[listen.main]
bind = "{listen}"
tls  = "none"

[service.target]
endpoints = ["{target}"]

[[route]]
id          = "everything"
match       = "/**"
service     = "target"
max_body    = "unlimited"
transparent = {is_transparent}

[admin]
enabled = false
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(listen_at: &str, to: &str, expected: &str) {
        let read = listen(listen_at).and_then(|listen| {
            let loaded = load_text(
                Path::new("shoal proxy"),
                &text(listen, &target(to)?, true),
                &OsSource::default(),
            );
            assert!(loaded.problems.is_empty(), "{:?}", loaded.problems);

            let gateway = loaded.gateway.expect("a gateway without problems");
            let endpoint = &gateway.services[0].endpoints[0];
            Ok(format!(
                "{} -> {} tls={} {:?}",
                gateway.listeners[0].bind[0],
                endpoint.authority(),
                endpoint.tls,
                gateway.services[0].protocol
            ))
        });
        assert_eq!(read.unwrap_or_else(|failure| failure.message), expected);
    }

    #[test]
    fn addresses_may_be_written_short() {
        check(
            ":8080",
            "http://127.0.0.1:3000",
            "127.0.0.1:8080 -> 127.0.0.1:3000 tls=false Auto",
        );
        check(
            "0.0.0.0:8080",
            ":3000",
            "0.0.0.0:8080 -> 127.0.0.1:3000 tls=false Auto",
        );
        check(
            "localhost:1",
            "localhost:3000",
            "127.0.0.1:1 -> localhost:3000 tls=false Auto",
        );
        check(
            "[::1]:1",
            "https://shop.example",
            "[::1]:1 -> shop.example:443 tls=true Auto",
        );
        check(
            ":1",
            "h2c://127.0.0.1:3000",
            "127.0.0.1:1 -> 127.0.0.1:3000 tls=false H2",
        );
        check("8080", ":1", "invalid listen address `8080`");
        check(
            ":1",
            "http://a.example/path",
            "invalid target `http://a.example/path`",
        );
        check(":1", "a.example", "invalid target `a.example`");
    }
}
