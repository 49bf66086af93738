//! `shoal explain`: how the running node, or a configuration file, would handle a request.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, Received},
};
use admin::explain::{ExplainRequest, Explanation, HeaderValues};
use http::Method;
use lifecycle::dry_run::DryRun;
use serde_json::json;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    io::{self, Read as _},
    net::IpAddr,
    path::{Path, PathBuf},
};

/// The most bytes read of a token from standard input: more than the longest token.
const TOKEN_FILE_MAX: u64 = 64 << 10;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The HTTP method, such as GET. For a tunnel, CONNECT.
    method: String,
    /// The request URL (`https://host/path`), or a path combined with `-H 'Host: name'`. For a
    /// tunnel, `tcp://host:port` or `tls://name:port`.
    url: String,
    /// A request header. May be repeated.
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    headers: Vec<String>,
    /// File containing a token to send as `Authorization: Bearer`, or `-` for standard input. The
    /// token is not shown in the output.
    #[arg(long, value_name = "FILE")]
    bearer: Option<PathBuf>,
    /// File containing the request body, or `-` for standard input. The body is treated as JSON
    /// unless a header sets another content type. A running node accepts about 50 KiB; with `--on`,
    /// the route's own limit applies.
    #[arg(long, value_name = "FILE")]
    body: Option<PathBuf>,
    /// PEM file containing the caller's certificate, treated as verified if the listener requests
    /// one. Any private key in the file is not sent.
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The caller's IP address. Default: this machine.
    #[arg(long, value_name = "IP")]
    client_ip: Option<IpAddr>,
    /// The listener that receives the request. Default: selected by the URL.
    #[arg(long, value_name = "NAME")]
    listener: Option<String>,
    /// Use this configuration file instead of querying the running node.
    #[arg(long, value_name = "FILE")]
    on: Option<PathBuf>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn explain(
    args: Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let question = args.question(context)?;
    let explanation = match &args.on {
        Some(file) => {
            let content = on_file(file, &question, context, terminal)?;
            Received {
                json: json!(content),
                content,
            }
        }
        None => args
            .admin
            .submit(Method::POST, "/v1/explain", &question, context)?,
    };

    match args.output {
        OutputFormat::Text => write!(terminal.out, "{}", explanation.content)?,
        OutputFormat::Json => writeln!(terminal.out, "{:#}", explanation.json)?,
    }

    Ok(Exit::Ok)
}

impl Args {
    fn question(&self, context: &CliContext) -> Result<ExplainRequest, CliError> {
        let mut headers = BTreeMap::new();
        for written in &self.headers {
            let (name, value) = written.split_once(':').ok_or_else(|| {
                CliError::usage(
                    format!("invalid header `{written}`"),
                    "use the format `-H 'Name: value'`",
                )
            })?;
            let (name, value) = (name.trim().to_ascii_lowercase(), value.trim().to_string());
            match headers.entry(name) {
                Entry::Vacant(vacant) => {
                    vacant.insert(HeaderValues::One(value));
                }
                Entry::Occupied(mut occupied) => occupied.get_mut().push(value),
            }
        }

        if let Some(file) = &self.bearer {
            let token = read_token(file, context)?;
            headers.insert(
                "authorization".to_string(),
                HeaderValues::One(format!("Bearer {token}")),
            );
        }

        Ok(ExplainRequest {
            method: self.method.clone(),
            url: self.url.clone(),
            headers,
            client_ip: self.client_ip,
            listener: self.listener.clone(),
            certificate: self
                .cert
                .as_ref()
                .map(|file| read_certificate(file, context))
                .transpose()?,
            body: self
                .body
                .as_ref()
                .map(|file| read_body(file, context))
                .transpose()?,
        })
    }
}

fn on_file(
    file: &Path,
    question: &ExplainRequest,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Explanation, CliError> {
    let loaded = context.load(file);
    for problem in loaded.problems.iter().filter(|problem| problem.is_error()) {
        write!(terminal.err, "{problem}")?;
    }

    let Some(gateway) = loaded.gateway else {
        return Err(CliError::problems(&loaded.problems));
    };
    DryRun::new(context.world.clone(), gateway)?
        .explain(question)
        .map_err(invalid_request)
}

fn invalid_request(why: String) -> CliError {
    CliError::usage(why, "see `shoal explain --help`")
}

/// Reads a file, or at most `max` bytes of standard input.
fn read_input(file: &Path, max: u64, context: &CliContext) -> Result<Vec<u8>, CliError> {
    let read = if file == Path::new("-") {
        let mut content = Vec::new();
        io::stdin()
            .take(max)
            .read_to_end(&mut content)
            .map(|_| content)
    } else {
        context.world.disk().read(file)
    };

    read.map_err(|error| {
        CliError::usage(
            format!("cannot read `{}`: {error}", file.display()),
            "specify a readable file, or `-` for standard input",
        )
    })
}

fn read_body(file: &Path, context: &CliContext) -> Result<String, CliError> {
    String::from_utf8(read_input(file, config::WHOLE_BODY_MAX + 1, context)?).map_err(|_| {
        CliError::usage(
            format!("`{}` is not UTF-8 text", file.display()),
            "pass the body as uncompressed text",
        )
    })
}

/// Returns the first certificate of a file, and nothing else of it.
fn read_certificate(file: &Path, context: &CliContext) -> Result<String, CliError> {
    const END: &str = "-----END CERTIFICATE-----";

    let text = read_input(file, TOKEN_FILE_MAX, context)?;
    let text = String::from_utf8_lossy(&text);
    let first = text
        .find("-----BEGIN CERTIFICATE-----")
        .and_then(|begin| text[begin..].split_once(END));

    let missing = || {
        CliError::usage(
            format!("no certificate found in `{}`", file.display()),
            "specify a certificate file in PEM format",
        )
    };

    first
        .map(|(content, _)| format!("{content}{END}\n"))
        .ok_or_else(missing)
}

/// Reads a token, with or without `Bearer ` before it. The longest one that is accepted has 16 KiB.
fn read_token(file: &Path, context: &CliContext) -> Result<String, CliError> {
    let text = read_input(file, TOKEN_FILE_MAX, context)?;
    let text = String::from_utf8_lossy(&text);
    let token = config::strip_bom(&text).trim();
    let token = token
        .get(..7)
        .filter(|scheme| scheme.eq_ignore_ascii_case("bearer "))
        .map_or(token, |_| token[7..].trim());

    if token.is_empty() || token.contains(char::is_whitespace) {
        let message = format!("`{}` must contain exactly one token", file.display());
        return Err(CliError::usage(
            message,
            "put only the token in the file, for example `eyJ….eyJ….signature`",
        ));
    }

    Ok(token.to_string())
}
