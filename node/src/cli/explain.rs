//! `shoal explain`: how the running node, or a configuration file, would handle a request.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, Received},
    offline::OfflineArgs,
};
use admin::explain::{ExplainRequest, HeaderValues};
use config::AssumedCaller;
use http::Method;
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
    /// Use this configuration file, or this directory of documents, instead of querying the running
    /// node.
    #[arg(long, value_name = "PATH")]
    on: Option<PathBuf>,
    #[command(flatten)]
    offline: OfflineArgs,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
    #[command(flatten)]
    caller: CallerArgs,
}

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "A caller that counts as authenticated")]
struct CallerArgs {
    /// The name of the client. A running node also uses the client's record.
    #[arg(long = "as", value_name = "CLIENT")]
    client: Option<String>,
    /// A scope of its key or token. May be repeated.
    #[arg(long, value_name = "SCOPE")]
    scope: Vec<String>,
    /// A role of its token. May be repeated.
    #[arg(long, value_name = "ROLE")]
    role: Vec<String>,
    /// The client's plan.
    #[arg(long)]
    plan: Option<String>,
    /// A claim of its token, whose value is JSON or else text. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value)]
    claim: Vec<(String, String)>,
    /// An attribute of the client. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value)]
    attribute: Vec<(String, String)>,
    /// The name in its certificate.
    #[arg(long, value_name = "NAME", conflicts_with = "cert")]
    as_certificate: Option<String>,
    /// A provider for which it has a credential. May be repeated. Default: all.
    #[arg(long, value_name = "PROVIDER")]
    auth: Vec<String>,
}

fn name_and_value(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.into(), value.into()))
}

impl CallerArgs {
    fn caller(&self) -> Option<AssumedCaller> {
        let all = |texts: &[String]| texts.iter().map(|text| text.as_str().into()).collect();
        let claim = |(name, value): &(String, String)| {
            let value = serde_json::from_str(value).unwrap_or_else(|_| json!(value));
            (name.clone(), value)
        };
        let attribute = |(name, value): &(String, String)| ((&**name).into(), (&**value).into());

        let caller = AssumedCaller {
            client: self.client.as_deref().map(Into::into),
            scopes: all(&self.scope),
            roles: all(&self.role),
            plan: self.plan.as_deref().map(Into::into),
            claims: self.claim.iter().map(claim).collect(),
            attributes: self.attribute.iter().map(attribute).collect(),
            certificate: self.as_certificate.as_deref().map(Into::into),
            auth: all(&self.auth),
        };
        (caller != AssumedCaller::default()).then_some(caller)
    }
}

pub(super) fn explain(
    args: Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let question = args.question(context)?;
    let explanation = match args.on.as_ref().or(args.offline.config.as_ref()) {
        Some(_) => {
            let offline = args.offline.load(args.on.as_ref(), context, terminal)?;
            let plan = offline.dry_run(context, terminal)?;
            let content = plan.explain(&question).map_err(invalid_request)?;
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
            caller: self.caller.caller(),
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
