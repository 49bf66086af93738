//! `shoal clients secret`: manages the secret or the public keys with which a client gets tokens
//! from `/auth`.

use super::{
    changes::{print_change, print_secret},
    given,
};
use crate::cli::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    error,
};
use api::clients::{ChangedClient, NewPublicKeys, keys::NewClientSecret};
use http::Method;
use std::path::{Path, PathBuf};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    name: String,
    /// Scope that the client's tokens may have. May be repeated. Default: the previous secret's
    /// scopes.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// Secret lifetime, such as 90d. Default: never expires.
    #[arg(long, value_name = "DURATION")]
    expires: Option<String>,
    /// How long the previous secret stays valid. Default: 24h.
    #[arg(long, value_name = "DURATION")]
    overlap: Option<String>,
    /// Instead of creating a secret, store the client's public key, certificate or key set. The
    /// client then signs its token requests.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["expires", "overlap"])]
    public_key: Option<PathBuf>,
    /// Remove the client's public keys.
    #[arg(long, conflicts_with_all = ["public_key", "scopes", "expires", "overlap"])]
    no_public_key: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn secret(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let Args {
        name,
        admin,
        scopes,
        output,
        ..
    } = args;
    let client = format!("/v1/clients/{}", percent_encoded(name));

    if args.no_public_key {
        let removed = admin
            .remove::<ChangedClient>(&format!("{client}/public_keys?wait=cluster"), context)?;
        print_change("removed", &removed, &removed.notes, *output, terminal)?;
    } else if let Some(file) = &args.public_key {
        let order = NewPublicKeys {
            public_keys: read(file, context)?,
            scopes: given(scopes),
        };
        let stored = admin.submit::<ChangedClient>(
            Method::POST,
            &format!("{client}/public_keys?wait=cluster"),
            &order,
            context,
        )?;

        let keys: Vec<&str> = stored
            .client
            .public_keys
            .iter()
            .map(|key| key.r#type.as_str())
            .collect();
        print_change(
            &format!("stored {}", keys.join(", ")),
            &stored,
            &stored.notes,
            *output,
            terminal,
        )?;
    } else {
        let order = NewClientSecret {
            scopes: given(scopes).map(Some),
            expires_in: args.expires.clone().map(Some),
            overlap: args.overlap.clone(),
            ..NewClientSecret::default()
        };
        print_secret(
            &admin.submit(
                Method::POST,
                &format!("{client}/secret?wait=cluster"),
                &order,
                context,
            )?,
            *output,
            terminal,
        )?;
    }

    Ok(Exit::Ok)
}

fn read(file: &Path, context: &CliContext) -> Result<String, CliError> {
    let wrong = |message: String| CliError {
        exit: Exit::Failed,
        code: error::NO_FILE,
        message,
        help: None,
    };

    let content = context
        .world
        .disk()
        .read(file)
        .map_err(|error| wrong(format!("cannot read {}: {error}", file.display())))?;

    String::from_utf8(content).map_err(|_| {
        wrong(format!(
            "{} is not a text file; convert DER to PEM with `openssl x509 -inform der` or \
             `openssl pkey -inform der`",
            file.display()
        ))
    })
}
