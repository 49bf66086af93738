//! Lets commands reach a node on the same machine without options. The address comes from
//! `./shoal.toml` or the installed file. The admin token that the node generated comes from a file
//! that only the node's user can read.

use super::{CliContext, FILE, admin_client::HostAddress, installation};
use cluster::log;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
};

/// The address of the admin listener if the node's configuration file sets none.
const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9901);

/// Returns the admin address for commands without `--admin`. A `shoal.toml` that happens to be in
/// the current directory never directs them to another machine.
pub(super) fn admin_address(context: &CliContext) -> HostAddress {
    configured_address(context).unwrap_or_else(|| plain_address(DEFAULT_ADDRESS))
}

fn plain_address(address: SocketAddr) -> HostAddress {
    HostAddress {
        tls: false,
        host: address.ip().to_string(),
        port: address.port(),
    }
}

fn configured_address(context: &CliContext) -> Option<HostAddress> {
    let file = context
        .file(None)
        .ok()
        .filter(|file| file == Path::new(FILE) || context.is_installed(file))?;
    let warn = |error: &io::Error| {
        log!(
            context.world.log(),
            Warn,
            Config,
            "cannot read {}: {error}; falling back to {DEFAULT_ADDRESS}",
            file.display()
        )
    };

    let text = String::from_utf8(context.world.disk().read(&file).inspect_err(warn).ok()?).ok()?;
    let files = context.files(&file);

    // The table alone is quick to read, and is found although the rest has mistakes, which is when
    // an operator asks the node.
    let alone = admin_table(&text).and_then(|table| {
        files
            .load_text_without_secrets(&*context.world, &table)
            .gateway
    });

    let may_be_elsewhere = || text.contains("admin") || text.contains("include");
    let gateway = alone.or_else(|| {
        may_be_elsewhere().then(|| files.load_without_secrets(&*context.world).gateway)?
    })?;
    let address = on_loopback(gateway.admin.bind?);
    if address.port() == 0 {
        log!(
            context.world.log(),
            Warn,
            Config,
            "`[admin] bind` in {} uses port 0 or an unset variable, falling back to \
             {DEFAULT_ADDRESS}; set the variable or pass `--admin`",
            file.display()
        );
        return None;
    }

    address.ip().is_loopback().then(|| HostAddress {
        tls: gateway.admin.tls.is_some(),
        ..plain_address(address)
    })
}

/// The lines of `[admin]` and of the tables inside it. `None` if there are none.
fn admin_table(text: &str) -> Option<String> {
    let mut is_inside = false;
    let lines = config::strip_bom(text)
        .split_inclusive('\n')
        .filter(|line| {
            if let Some(header) = line.trim_start().strip_prefix('[') {
                is_inside = header
                    .trim_start_matches(['[', ' '])
                    .split([']', '.', ' '])
                    .next()
                    == Some("admin");
            }

            is_inside
        });

    Some(lines.collect::<String>()).filter(|table| !table.is_empty())
}

/// A node that listens on all addresses is asked on loopback.
fn on_loopback(mut address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    address
}

fn token_name(address: SocketAddr) -> String {
    format!(
        "admin-{}-{}.token",
        on_loopback(address).ip(),
        address.port()
    )
}

/// Whether this process writes its token where commands look for that of the installed node.
pub(super) fn has_token_directory_of_unit(context: &CliContext) -> bool {
    token_paths(DEFAULT_ADDRESS, context)
        .next()
        .is_some_and(|path| path.starts_with(installation::TOKEN_DIRECTORY))
}

/// Returns the possible paths of the token file for an admin address, the preferred one first.
fn token_paths(address: SocketAddr, context: &CliContext) -> impl Iterator<Item = PathBuf> {
    let name = token_name(address);
    config::TOKEN_DIRECTORIES
        .into_iter()
        .filter_map(move |(variable, directory)| {
            let base = Path::new(context.environment.get(variable)?);
            base.is_absolute().then(|| base.join(directory).join(&name))
        })
}

/// Returns the files in which a node of this user, or the installed one, may have left the token
/// for this address.
fn token_files(address: &HostAddress, context: &CliContext) -> Vec<PathBuf> {
    let ips: Vec<IpAddr> = match address.host.parse() {
        _ if !address.is_local() => Vec::new(),
        Ok(ip) => vec![ip],
        Err(_) => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
    };

    let addresses = ips.into_iter().map(|ip| SocketAddr::new(ip, address.port));
    addresses
        .flat_map(|it| {
            token_paths(it, context)
                .chain([Path::new(installation::TOKEN_DIRECTORY).join(token_name(it))])
        })
        .collect()
}

/// Reads the admin token that a local node has left for this address.
pub(super) fn read_token(address: &HostAddress, context: &CliContext) -> Option<String> {
    let disk = context.world.disk();
    let paths = token_files(address, context).into_iter();

    // A node that was killed has left its file, perhaps in the other place.
    let (_, newest) = paths
        .filter_map(|path| Some((disk.stamp(&path).ok()?.modified, path)))
        .max()?;
    Some(
        String::from_utf8(disk.read(&newest).ok()?)
            .ok()?
            .trim()
            .to_string(),
    )
}

/// What to do about a token that is missing or refused, for a command that was given none.
pub(super) fn token_help(address: &HostAddress, context: &CliContext) -> String {
    let is_denied = |file: &PathBuf| {
        context
            .world
            .disk()
            .read(file)
            .is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    };

    if let Some(file) = token_files(address, context).into_iter().rfind(is_denied) {
        return format!(
            "permission denied for {}; run the command with sudo, or pass a token with `--token` \
             or `SHOAL_TOKEN`",
            file.display()
        );
    }

    let why = match read_token(address, context) {
        Some(_) => {
            "the node rejected the token saved on this machine, which may be from an earlier run"
        }
        None if address.is_local() => {
            "no token file found for this address in $XDG_RUNTIME_DIR/shoal or ~/.local/state/shoal"
        }
        None => "the token is only found automatically for a node on this machine",
    };

    format!(
        "pass the `[admin]` token, or the one in the file that the node names at its start, with \
         `--token` or `SHOAL_TOKEN` ({why})"
    )
}

/// Removes the token files that killed nodes have left for this admin address.
pub(super) fn remove_old_tokens(address: SocketAddr, context: &CliContext) {
    // Usually there are none.
    for path in token_paths(address, context) {
        let _ = context.world.disk().remove(&path);
    }
}

/// The file with the token of a running node. It is removed when this is dropped.
pub(super) struct TokenFile<'c> {
    pub(super) path: PathBuf,
    content: String,
    context: &'c CliContext,
}

impl<'c> TokenFile<'c> {
    /// Writes the token to the first of its possible paths that is writable. The error is that of
    /// the last path.
    pub(super) fn write(
        address: SocketAddr,
        token: &str,
        context: &'c CliContext,
    ) -> Result<Self, String> {
        let disk = context.world.disk();
        let content = format!("{token}\n");
        let write = |path: &Path| -> io::Result<()> {
            // Opening creates the folder, for this user alone.
            drop(disk.open(path)?);
            disk.replace_secret(path, content.as_bytes())
        };

        let mut why = "neither XDG_RUNTIME_DIR nor HOME is set".to_string();
        for path in token_paths(address, context) {
            match write(&path) {
                Ok(()) => {
                    return Ok(Self {
                        path,
                        content,
                        context,
                    });
                }
                Err(error) => why = format!("cannot write {}: {error}", path.display()),
            }
        }

        Err(why)
    }
}

impl Drop for TokenFile<'_> {
    fn drop(&mut self) {
        let disk = self.context.world.disk();

        // The next node may have taken over the address already. A file that stays has a token that
        // nothing accepts.
        if disk
            .read(&self.path)
            .is_ok_and(|content| content == self.content.as_bytes())
        {
            let _ = disk.remove(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_admin_table_is_found_in_a_file_with_mistakes() {
        let text = "\u{feff}[ admin ] # here\r\nbind = \"127.0.0.1:1\"\r\n[[route]]\nmtach = \"\n\
                    [administrator]\na = 1\n[[admin.tokens]]\nb = 2";
        assert_eq!(
            admin_table(text).as_deref(),
            Some("[ admin ] # here\r\nbind = \"127.0.0.1:1\"\r\n[[admin.tokens]]\nb = 2")
        );
        assert_eq!(admin_table("[listen.admin]\n"), None);
    }
}
