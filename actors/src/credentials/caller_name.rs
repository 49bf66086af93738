//! Decides which callers a name means, as an operator has typed it or the log has printed it.
//!
//! A provider with `clients = "separate"` puts its own name in front of each caller's, as in
//! `people:ann`. Sessions and cached answers are stored before that, under `ann`.

use crate::credentials::api_keys::ApiKeyRegistry;
use config::{AuthMethod, AuthProvider, ClientNames};
use std::sync::Arc;

pub struct CallerName<'a> {
    typed: &'a str,
    providers: &'a [Arc<AuthProvider>],
    /// The provider whose name comes before a colon, and what follows the colon.
    prefix: Option<(&'a AuthProvider, &'a str)>,
}

/// Returns the name that logs, limits and endpoints have for a caller of a separate provider.
pub(super) fn prefixed(provider: &str, name: &str) -> Arc<str> {
    format!("{provider}:{name}").into()
}

impl<'a> CallerName<'a> {
    pub fn parse(typed: &'a str, providers: &'a [Arc<AuthProvider>]) -> Self {
        let mut prefix = None;
        if let Some((first, rest)) = typed.split_once(':')
            && !rest.is_empty()
            && let Some(provider) = providers.iter().find(|it| it.name.as_str() == first)
        {
            prefix = Some((&**provider, rest));
        }

        Self {
            typed,
            providers,
            prefix,
        }
    }

    /// Returns the name under which `provider` itself knows the caller. `None` if the name is that
    /// of another provider's caller.
    pub fn at(&self, provider: &AuthProvider) -> Option<&'a str> {
        match self.prefix {
            Some((named, own)) if is_separate(named) => {
                (named.name == provider.name).then_some(own)
            }
            // A subject such as `github:123` may begin with the name of a provider by itself.
            _ => Some(self.typed),
        }
    }

    /// Returns the provider that the name begins with.
    pub fn provider(&self) -> Option<&'a AuthProvider> {
        self.prefix.map(|(provider, _)| provider)
    }

    /// Warns of a name such as `people:ann` if that provider puts no prefix before its callers'.
    pub fn why_prefix_is_doubtful(&self) -> Option<String> {
        let (provider, rest) = self.prefix?;
        if is_separate(provider) {
            return None;
        }

        Some(format!(
            "provider `{}` does not prefix its callers' names, so `{}` does not mean its user \
             `{rest}`; to reach that user, give `{rest}`",
            provider.name, self.typed
        ))
    }

    /// Says why there is no client record of this name, if it means the caller of a provider.
    pub fn why_no_record(&self) -> Option<String> {
        let provider = self.provider().filter(|it| is_separate(it))?;
        Some(format!(
            "`{}` is a caller of provider `{}`, which has `clients = \"separate\"`, so it has no \
             client record; revoke it at its issuer, or run `shoal bans add --client`",
            self.typed, provider.name
        ))
    }

    /// Says why no request can have this client name, which is what bans compare. `None` if one
    /// can.
    pub fn why_no_client(&self, records: &ApiKeyRegistry) -> Option<String> {
        let name = self.typed;
        if self.provider().is_some_and(is_separate)
            || records.client_named(name).is_some()
            || self.providers.iter().any(|it| may_give_name(it, name))
        {
            return None;
        }

        let advice = match self.providers.iter().find(|it| is_separate(it)) {
            Some(provider) => format!(
                "caller names from provider `{}` are prefixed, for example `{}`",
                provider.name,
                prefixed(provider.name.as_str(), name)
            ),
            None => "run `shoal clients list` to see the names".into(),
        };
        Some(format!("unknown caller name `{name}`; {advice}"))
    }
}

fn is_separate(provider: &AuthProvider) -> bool {
    provider.clients == Some(ClientNames::Separate)
}

/// Whether a provider can give this name to a caller that has no client record.
fn may_give_name(provider: &AuthProvider, name: &str) -> bool {
    match provider.method {
        AuthMethod::Basic { .. } | AuthMethod::External(_) => true,
        AuthMethod::Webhook(_) => provider.name.as_str() == name,
        _ => provider.has_outside_names() && !is_separate(provider),
    }
}
