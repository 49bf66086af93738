//! Collects the results of conditions, lookups, processors, logins, bans and mirrors for a
//! request's access log line.

use crate::{
    hints::Hint,
    outcomes::{OutcomeCounter, RedirectVerdict},
};
use config::{Expression, ServiceName, SourceLocation};
use std::{borrow::Cow, sync::Arc};
use strum::{EnumCount, IntoStaticStr, VariantArray};

#[derive(Debug, Default)]
pub struct RuleNotes {
    /// The route's CEL condition that has refused the request, or else the first expression whose
    /// evaluation has failed.
    pub condition: Option<Arc<Expression>>,
    pub condition_error: Option<String>,
    processors: Vec<(Arc<str>, ProcessorResult)>,
    /// The error of the first processor that has failed.
    pub processor_error: Option<String>,
    pub lookups: Vec<(Arc<str>, LookupResult)>,
    /// The error of the lookup that has ended the request, or else of the first that has failed.
    pub lookup_error: Option<String>,
    /// The service of that lookup.
    pub lookup_service: Option<ServiceName>,
    /// Why a browser login has failed, or why a login session was not accepted or not refreshed.
    pub login: Option<String>,
    /// Whether the reason in `login` comes from the `error` parameter of the callback URL, which
    /// anybody can forge, and not from the issuer itself.
    pub is_login_error_relayed: bool,
    /// The URL at which a failed browser login can be started again, as HTML for the error page.
    pub login_link: Option<String>,
    /// Whether the request is refused only because its login session cannot be used any more. Bans
    /// do not take that for guessing credentials.
    pub is_refused_for_old_cookie: bool,
    /// Whether an issuer has said that the request's opaque token is not active.
    pub has_inactive_token: bool,
    /// Whether that token was not sent before, or the request has another wrong credential.
    pub has_new_credential: bool,
    /// The header of the first provider that has refused a credential.
    pub refused_header: Option<http::HeaderName>,
    /// The rule that has banned the caller, also in shadow mode.
    pub ban: Option<String>,
    /// The mirrors that were chosen for the request, each with `copied` or the reason why it got no
    /// copy.
    pub mirrors: Vec<(ServiceName, &'static str)>,
    pub hint: Option<Hint>,
    /// The bytes from the caller of a tunnel. `None` for a request.
    pub tunnel_bytes_in: Option<u64>,
    /// Why the connection of a tunnel has ended.
    pub tunnel_end: Option<&'static str>,
    pub refused_by: Option<RefusingProvider>,
    pub left_services: Vec<LeftService>,
    /// Whether the response redirects its caller in a circle.
    pub redirect: RedirectVerdict,
    /// Whether the request would have passed if its peer were in `trusted_proxies`.
    pub is_proxy_untrusted: bool,
    /// The JSON-RPC id of an MCP request that is refused.
    pub mcp_id: Option<serde_json::Value>,
}

/// The authentication provider that the caller's credential was most likely meant for.
#[derive(Debug)]
pub struct RefusingProvider {
    pub name: config::ProviderName,
    pub counter: Arc<OutcomeCounter>,
    pub why: Cow<'static, str>,
}

/// A service at which the request has failed before it went to a fallback.
#[derive(Debug)]
pub struct LeftService {
    pub name: ServiceName,
    /// The number of the request's attempts when it left.
    pub attempts: usize,
    /// The path that the service got, if the request is traced.
    pub path: Option<http::uri::PathAndQuery>,
}

/// The values of `result` in `shoal_processor_results_total`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumCount, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum ProcessorResult {
    Passed,
    Refused,
    ShadowRefused,
    Failed,
    Unread,
}

impl ProcessorResult {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The values of `result` in `shoal_lookup_results_total`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumCount, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum LookupResult {
    Fetched,
    Cached,
    Refused,
    Failed,
    Skipped,
}

impl LookupResult {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl RuleNotes {
    /// Returns where the condition is in the configuration. The log has only that, because the
    /// condition's text may have values that not all readers of the log should see.
    pub(crate) fn condition_place(&self) -> Option<String> {
        self.condition
            .as_ref()
            .map(|condition| short_place(&condition.place))
    }

    pub fn has_error(&self) -> bool {
        self.condition_error.is_some()
            || self.ban.is_some()
            || self.lookup_error.is_some()
            || self.login.is_some()
            || self
                .processors
                .iter()
                .any(|(_, result)| *result != ProcessorResult::Passed)
    }

    pub fn add_processor(
        &mut self,
        name: &Arc<str>,
        result: ProcessorResult,
        error: Option<String>,
    ) {
        // A remark on a processor that has passed gives way to the first error.
        let have_all_passed = self
            .processors
            .iter()
            .all(|(_, result)| matches!(result, ProcessorResult::Passed));
        if let Some(error) = error
            && (have_all_passed || self.processor_error.is_none())
        {
            self.processor_error = Some(format!("{name}: {error}"));
        }

        self.processors.push((name.clone(), result));
    }

    /// The first processor that has failed.
    pub fn failed_processor(&self) -> Option<&str> {
        self.processors
            .iter()
            .find(|(_, result)| *result == ProcessorResult::Failed)
            .map(|(name, _)| &**name)
    }

    /// Formats the processors' results for the log, such as `firewall=passed,tagger=failed`.
    pub fn processors(&self) -> Option<String> {
        let all: Vec<_> = self
            .processors
            .iter()
            .map(|(name, result)| format!("{name}={}", result.as_str()))
            .collect();
        (!all.is_empty()).then(|| all.join(","))
    }

    /// Formats the lookups' results for the log, such as `account=cached,offers=failed`.
    pub fn lookups(&self) -> Option<String> {
        let all: Vec<_> = self
            .lookups
            .iter()
            .map(|(name, result)| format!("{name}={}", result.as_str()))
            .collect();
        (!all.is_empty()).then(|| all.join(","))
    }

    /// Formats the mirrors' results for the log, such as `orders-next=copied`.
    pub fn mirrors(&self) -> Option<String> {
        let all: Vec<_> = self
            .mirrors
            .iter()
            .map(|(name, result)| format!("{name}={result}"))
            .collect();
        (!all.is_empty()).then(|| all.join(","))
    }

    /// Returns the access log fields for these notes, such as `ban` and `hint`, by name. Those
    /// without a value are left out.
    pub fn fields(&self) -> impl Iterator<Item = (&'static str, String)> {
        let all = [
            ("condition", self.condition_place()),
            ("condition_error", self.condition_error.clone()),
            ("processors", self.processors()),
            ("processor_error", self.processor_error.clone()),
            ("lookups", self.lookups()),
            ("lookup_error", self.lookup_error.clone()),
            ("login", self.login.clone()),
            ("tunnel_end", self.tunnel_end.map(String::from)),
            ("ban", self.ban.clone()),
            ("mirrors", self.mirrors()),
            ("hint", self.hint.as_ref().map(|hint| hint.text.clone())),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
    }
}

/// Formats a location in the configuration, such as `shop.toml:7`.
pub(crate) fn short_place(place: &SourceLocation) -> String {
    let in_file = || {
        format!(
            "{}:{}",
            place
                .file
                .file_name()
                .unwrap_or(place.file.as_os_str())
                .to_string_lossy(),
            place.line
        )
    };

    place.object().unwrap_or_else(in_file)
}
