//! `shoal keyring`: shows and rotates the secrets that all nodes of a cluster share.
//!
//! It works on the `state_dir` of a node, or on the file of `[cluster] secrets`. It sees only this
//! node: the operator has to confirm that a step is done on all nodes before the next one.
//! `shoal cluster rotate` does all steps on all nodes.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    cluster::random_key,
    configured_node::{ConfiguredNode, retry_while_in_use},
    error,
};
use ::cluster::{
    keyring::{KeyId, KeyPurpose, Keyring, KeyringError, RotationStep, SecretKey},
    store::NodeStore,
};
use ::config::strip_bom;
use membership::region_secret::RegionSecret;
use serde::Serialize;
use serde_json::json;
use std::path::{Path, PathBuf};
use strum::VariantArray;

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Create a keyring file for a new cluster whose certificates are issued externally.
    New {
        /// The file to create. It must not exist yet.
        file: PathBuf,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// List the keys and show which are in use.
    List {
        #[command(flatten)]
        at: KeyringArgs,
    },
    /// Print the current cluster secret from this node's `state_dir`. For a running node, use
    /// `shoal cluster export-secret`.
    Export {
        /// This node's configuration file. Default: ./shoal.toml.
        #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
        config: Option<PathBuf>,
    },
    /// Add a key without activating it (rotation step 1 of 3).
    Add {
        #[arg(value_enum)]
        purpose: KeyPurposeArg,
        #[command(flatten)]
        given: KeyFileArgs,
        #[command(flatten)]
        at: KeyringArgs,
    },
    /// Activate a key once every node has it (rotation step 2 of 3).
    Use {
        #[arg(value_enum)]
        purpose: KeyPurposeArg,
        /// Key ID, as shown by `shoal keyring list`.
        id: String,
        #[command(flatten)]
        at: KeyringArgs,
    },
    /// Remove a key that no node uses any longer (rotation step 3 of 3).
    Remove {
        #[arg(value_enum)]
        purpose: KeyPurposeArg,
        /// Key ID, as shown by `shoal keyring list`.
        id: String,
        #[command(flatten)]
        at: KeyringArgs,
    },
    /// Run the next step of a manual key rotation (add, use or remove) on this node only. To rotate
    /// on all nodes automatically, use `shoal cluster rotate`; for API keys, `shoal keys rotate`.
    Rotate {
        #[arg(value_enum)]
        purpose: KeyPurposeArg,
        /// Confirm that the previous step is complete on every node.
        #[arg(long)]
        everywhere: bool,
        #[command(flatten)]
        given: KeyFileArgs,
        #[command(flatten)]
        at: KeyringArgs,
    },
}

#[derive(clap::Args, Debug)]
pub(super) struct KeyringArgs {
    /// This node's configuration file. Default: ./shoal.toml.
    #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
    config: Option<PathBuf>,
    /// Use this keyring file instead of the keyring in the node's `state_dir`.
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    file: Option<PathBuf>,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
pub(super) struct KeyFileArgs {
    /// Read the key from this file, created with `--write` on another node.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Also write the new key to this file, for copying to the other nodes.
    #[arg(long, value_name = "FILE", conflicts_with = "key")]
    write: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum KeyPurposeArg {
    /// The secret used to hash rate limit keys.
    Hash,
    /// The secret that encrypts stored keys and browser sessions.
    Pepper,
    /// The key that signs join tokens.
    Token,
}

impl From<KeyPurposeArg> for KeyPurpose {
    fn from(kind: KeyPurposeArg) -> Self {
        match kind {
            KeyPurposeArg::Hash => Self::Hash,
            KeyPurposeArg::Pepper => Self::Pepper,
            KeyPurposeArg::Token => Self::Token,
        }
    }
}

/// A key of the keyring, as `-o json` prints it.
#[derive(Serialize)]
struct KeyringEntry {
    purpose: &'static str,
    id: String,
    state: KeyringEntryState,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum KeyringEntryState {
    Held,
    InUse,
    Removed,
}

pub(super) fn perform(
    verb: Verb,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    match verb {
        Verb::New { file, output } => {
            let keyring = Keyring::new([random_key()?, random_key()?, random_key()?]);
            new_file(&file, keyring.reveal().reveal(), context)?;
            let file = file.display().to_string();
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", json!({ "file": file }))?,
                OutputFormat::Text => writeln!(
                    terminal.out,
                    "created keyring {file}; copy it to every node and set \
                     `secrets = {{ file = … }}` in `[cluster]`"
                )?,
            }
        }
        Verb::List { at } => {
            let (_, keyring) = open(&at, context, terminal)?;
            list(&keyring, at.output, terminal)?;
        }
        Verb::Export { config } => export(config.as_ref(), context, terminal)?,
        Verb::Add { purpose, given, at } => {
            let (place, mut keyring) = open(&at, context, terminal)?;
            let id = add(purpose.into(), &given, &mut keyring, &place, context)?;
            print_step(
                purpose.into(),
                id,
                KeyringEntryState::Held,
                at.output,
                terminal,
            )?;
        }
        Verb::Use { purpose, id, at } => {
            let (place, mut keyring) = open(&at, context, terminal)?;
            let id = id.parse()?;
            keyring.activate(purpose.into(), id)?;
            place.save(&keyring, context)?;
            print_step(
                purpose.into(),
                id,
                KeyringEntryState::InUse,
                at.output,
                terminal,
            )?;
        }
        Verb::Remove { purpose, id, at } => {
            let (place, mut keyring) = open(&at, context, terminal)?;
            let id = id.parse()?;
            remove(purpose.into(), id, &mut keyring)?;
            place.save(&keyring, context)?;

            print_step(
                purpose.into(),
                id,
                KeyringEntryState::Removed,
                at.output,
                terminal,
            )?;
        }
        Verb::Rotate {
            purpose,
            everywhere,
            given,
            at,
        } => {
            let purpose = purpose.into();
            let (place, mut keyring) = open(&at, context, terminal)?;

            // `--key` only makes sense for the first step.
            let step = if given.key.is_some() {
                RotationStep::Add
            } else {
                keyring.next_step(purpose, &[])
            };

            match step {
                RotationStep::Add => {
                    let id = add(purpose, &given, &mut keyring, &place, context)?;
                    print_step(purpose, id, KeyringEntryState::Held, at.output, terminal)?;
                }
                RotationStep::Use(id) if everywhere => {
                    keyring.activate(purpose, id)?;
                    place.save(&keyring, context)?;
                    print_step(purpose, id, KeyringEntryState::InUse, at.output, terminal)?;
                }
                RotationStep::Remove(id) if everywhere => {
                    remove(purpose, id, &mut keyring)?;
                    place.save(&keyring, context)?;
                    print_step(purpose, id, KeyringEntryState::Removed, at.output, terminal)?;
                }
                RotationStep::Use(id) => {
                    return Err(not_yet(
                        format!("confirmation required to activate {purpose} key {id}"),
                        "pass `--everywhere` once every node has the key",
                    ));
                }
                RotationStep::Remove(id) => {
                    return Err(not_yet(
                        format!("confirmation required to remove {purpose} key {id}"),
                        "pass `--everywhere` once all nodes have stopped using the key",
                    ));
                }
                RotationStep::Wait { .. } => {
                    unreachable!("this command does not wait for other nodes")
                }
            }
        }
    }

    Ok(Exit::Ok)
}

fn export(
    config: Option<&PathBuf>,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<(), CliError> {
    let here = ConfiguredNode::with_authority(config, context, terminal).map_err(|mut error| {
        if error.code == error::NO_CLUSTER {
            error.help = Some(
                "run `shoal cluster export-secret` to fetch the secret from the running node"
                    .into(),
            );
        }
        error
    })?;
    let store = here.memory(context)?;
    let keyring = store
        .keyring()
        .ok_or_else(|| refused(format!("no keyring found in {}", here.directory.display())))?;

    let secret = if here
        .node
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.authority.is_some())
    {
        RegionSecret::current(store.region_authority(&here.node.region), keyring)
            .ok_or_else(|| {
                refused(
                    "this node does not have the region's new CA; export from another node".into(),
                )
            })?
            .reveal()
    } else {
        keyring.reveal()
    };

    Ok(writeln!(terminal.out, "{}", secret.reveal())?)
}

fn add(
    purpose: KeyPurpose,
    given: &KeyFileArgs,
    keyring: &mut Keyring,
    place: &KeyringStore,
    context: &CliContext,
) -> Result<KeyId, CliError> {
    let key: SecretKey = match &given.key {
        Some(file) => text(file, context)?.parse()?,
        None => random_key()?,
    };

    let id = keyring.add(purpose, key.clone())?;
    if let Some(file) = &given.write {
        new_file(file, key.reveal().reveal(), context)?;
    }

    place.save(keyring, context)?;
    Ok(id)
}

/// A pepper stays, because only running nodes can find and change what is encrypted with it.
fn remove(purpose: KeyPurpose, id: KeyId, keyring: &mut Keyring) -> Result<(), CliError> {
    keyring.remove(purpose, id)?;
    if purpose == KeyPurpose::Pepper {
        return Err(not_yet(
            format!("cannot remove pepper {id} by hand: stored keys may be encrypted with it"),
            "run `shoal cluster rotate pepper --yes`, which encrypts them again and removes it",
        ));
    }

    Ok(())
}

fn list(
    keyring: &Keyring,
    output: OutputFormat,
    terminal: &mut Terminal<'_>,
) -> Result<(), CliError> {
    let mut entries = Vec::new();
    for &purpose in KeyPurpose::VARIANTS {
        for id in keyring.ids(purpose) {
            let state = if id == keyring.active_key_id(purpose) {
                KeyringEntryState::InUse
            } else {
                KeyringEntryState::Held
            };

            entries.push(KeyringEntry {
                purpose: purpose.as_str(),
                id: id.to_string(),
                state,
            });
        }
    }

    if output == OutputFormat::Json {
        return Ok(writeln!(terminal.out, "{:#}", json!(entries))?);
    }

    for KeyringEntry { purpose, id, state } in entries {
        let used = if state == KeyringEntryState::InUse {
            "in use"
        } else {
            "held"
        };
        writeln!(terminal.out, "{purpose:<8}{id}  {used}")?;
    }

    Ok(())
}

/// Prints the state of a keyring key after a step of its rotation. Text output also says what the
/// operator should do next.
fn print_step(
    purpose: KeyPurpose,
    id: KeyId,
    state: KeyringEntryState,
    output: OutputFormat,
    terminal: &mut Terminal<'_>,
) -> Result<(), CliError> {
    let printed = match state {
        _ if output == OutputFormat::Json => format!(
            "{:#}",
            json!(KeyringEntry {
                purpose: purpose.as_str(),
                id: id.to_string(),
                state
            })
        ),
        KeyringEntryState::Held => {
            format!(
                "added {purpose} key {id}; once every node has it, run \
                 `shoal keyring use {purpose} {id}`"
            )
        }
        KeyringEntryState::InUse => {
            format!(
                "activated {purpose} key {id}; remove the old key once every node uses the new one"
            )
        }
        KeyringEntryState::Removed => format!("removed {purpose} key {id}"),
    };

    Ok(writeln!(terminal.out, "{printed}")?)
}

enum KeyringStore {
    Memory(NodeStore),
    File(PathBuf),
}

impl KeyringStore {
    fn save(&self, keyring: &Keyring, context: &CliContext) -> Result<(), CliError> {
        match self {
            Self::Memory(memory) => retry_while_in_use(|| memory.keep_keyring(keyring)),
            Self::File(file) => write(file, keyring.reveal().reveal(), context),
        }
    }
}

fn open(
    at: &KeyringArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<(KeyringStore, Keyring), CliError> {
    if let Some(file) = &at.file {
        let keyring = text(file, context)?.parse()?;
        return Ok((KeyringStore::File(file.clone()), keyring));
    }

    let here = ConfiguredNode::new(at.config.as_ref(), context, terminal)?;
    let memory = here.memory(context)?;
    let Some(keyring) = memory.keyring() else {
        let message = format!("no keyring found in {}", here.directory.display());
        return Err(CliError {
            help: Some(
                "a node receives its keyring when it creates or joins a cluster".to_string(),
            ),
            ..refused(message)
        });
    };

    Ok((KeyringStore::Memory(memory), keyring))
}

fn text(file: &Path, context: &CliContext) -> Result<String, CliError> {
    let content = context.world.disk().read(file);
    let content =
        content.map_err(|error| refused(format!("cannot read {}: {error}", file.display())))?;
    let text = String::from_utf8(content)
        .map_err(|_| refused(format!("{} is not a text file", file.display())))?;
    Ok(strip_bom(&text).to_string())
}

fn new_file(file: &Path, content: &str, context: &CliContext) -> Result<(), CliError> {
    if context.world.disk().stamp(file).is_ok() {
        return Err(refused(format!("{} already exists", file.display())));
    }
    write(file, content, context)
}

fn write(file: &Path, content: &str, context: &CliContext) -> Result<(), CliError> {
    let written = context
        .world
        .disk()
        .replace_secret(file, content.as_bytes());
    written.map_err(|error| refused(format!("cannot write {}: {error}", file.display())))
}

fn refused(message: String) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::KEYRING,
        message,
        help: None,
    }
}

fn not_yet(message: String, help: &str) -> CliError {
    CliError {
        help: Some(help.into()),
        ..refused(message)
    }
}

impl From<KeyringError> for CliError {
    fn from(error: KeyringError) -> Self {
        refused(error.to_string())
    }
}
