//! The address of a secret in Azure Key Vault.
//!
//! The rest of shoal treats such a secret as a file whose path is the secret's URL, so it is read,
//! watched and reloaded like any file.

use http::Uri;
use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The Key Vault domains of Azure's clouds. Each also names the resource for which that cloud's
/// access tokens are requested.
pub(crate) const DOMAINS: [&str; 3] = [
    "vault.azure.net",
    "vault.usgovcloudapi.net",
    "vault.azure.cn",
];

/// The address of a secret, in lower case as Key Vault compares it:
/// `https://HOST/secrets/NAME[/VERSION]`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct VaultSecret(Arc<str>);

impl VaultSecret {
    /// Parses the URL of a Key Vault secret, or of a certificate, whose key and chain are the
    /// secret of the same name. The error says what is wrong.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.trim().to_ascii_lowercase();
        let uri: Uri = text
            .parse()
            .ok()
            .filter(|uri: &Uri| uri.scheme_str() == Some("https"))
            .ok_or("expected an https:// URL")?;

        let authority = uri
            .authority()
            .filter(|authority| !authority.as_str().contains('@'))
            .ok_or("the URL must not contain a username")?;
        if domain(authority.host()).is_none() && !is_loopback(authority.host()) {
            return Err(
                "the host must be an Azure Key Vault, such as NAME.vault.azure.net, because the \
                 node sends its access token there",
            );
        }

        let is_name = |name: &&str| {
            (1..=127).contains(&name.len())
                && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        };

        let segments: Vec<&str> = uri
            .path()
            .trim_end_matches('/')
            .split('/')
            .skip(1)
            .collect();

        match &segments[..] {
            _ if uri.query().is_some() || text.contains('#') => {
                Err("the URL must not contain a query string or fragment")
            }
            ["keys", ..] => Err("Key Vault keys cannot be exported; use a secret or a certificate"),
            ["secrets" | "certificates", names @ ..]
                if (1..=2).contains(&names.len()) && names.iter().all(is_name) =>
            {
                Ok(Self(
                    format!(
                        "https://{}/secrets/{}",
                        authority.as_str().trim_end_matches(":443"),
                        names.join("/")
                    )
                    .into(),
                ))
            }
            _ => Err(
                "the path must be /secrets/NAME, where NAME consists of letters, digits and `-`",
            ),
        }
    }

    /// Returns the Azure Key Vault secret whose URL is configured in place of a file path. `None`
    /// for an ordinary file.
    pub fn from_path(path: &Path) -> Option<Self> {
        Self::parse(path.to_str().filter(|path| path.starts_with("https://"))?).ok()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn path(&self) -> PathBuf {
        PathBuf::from(&*self.0)
    }

    /// The host of the vault, with its port if it has one.
    pub fn vault(&self) -> &str {
        self.0.split('/').nth(2).unwrap_or_default()
    }

    /// Returns the Key Vault URL of the secret without a version, which refers to its current
    /// version.
    pub fn without_version(&self) -> &str {
        self.0
            .match_indices('/')
            .nth(4)
            .map_or(&self.0, |(at, _)| &self.0[..at])
    }
}

impl fmt::Display for VaultSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns the domain of Key Vault that `host` is directly below.
pub(crate) fn domain(host: &str) -> Option<&'static str> {
    let (_, domain) = host.split_once('.')?;
    DOMAINS.into_iter().find(|known| *known == domain)
}

/// Whether `host` is this machine, where emulators of Key Vault run.
fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .trim_matches(['[', ']'])
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_that_azure_shows_for_one_secret_are_the_same() {
        for text in [
            "https://shop.vault.azure.net/secrets/db",
            "https://Shop.vault.azure.net:443/secrets/DB/",
            "https://shop.vault.azure.net/certificates/db",
        ] {
            assert_eq!(
                VaultSecret::parse(text).expect(text).as_str(),
                "https://shop.vault.azure.net/secrets/db"
            );
        }

        let pinned = VaultSecret::parse("https://shop.vault.azure.cn/secrets/db/4387e9f3")
            .expect("a version");
        assert_eq!(
            (pinned.without_version(), pinned.vault()),
            (
                "https://shop.vault.azure.cn/secrets/db",
                "shop.vault.azure.cn"
            )
        );
    }

    #[test]
    fn no_other_host_and_no_other_page_of_a_vault_is_asked() {
        for text in [
            "http://shop.vault.azure.net/secrets/db",
            "https://shop.vault.azure.net.example.com/secrets/db",
            "https://shop.vault.azure.net@example.com/secrets/db",
            "https://shop.vault.azure.net/secrets",
            "https://shop.vault.azure.net/secrets/../keys",
            "https://shop.vault.azure.net/secrets/db?api-version=7.4",
            "https://shop.vault.azure.net/keys/db",
        ] {
            assert!(VaultSecret::parse(text).is_err(), "{text}");
        }
    }
}
