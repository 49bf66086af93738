//! Checks that the inputs which a route's conditions read, such as path captures and the caller's
//! identity, are available on that route.
//!
//! A read is unguarded if the condition does not test with `has()` whether the value is there. It
//! then fails for each request that lacks the value.

use super::did_you_mean;
use crate::file::{
    ConfigReader, RouteTable,
    defaults::DefaultsTable,
    expression::{ConditionText, place_of_read},
};
use config::{
    AuthMethod, AuthProvider, Expression, Input, InputRead, Limit, PathPattern, RouteRules,
    SentValue,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

const GUARD_HELP: &str = "check that the value exists first, for example `!has(claim.tenant) || \
                          claim.tenant != 'test'`";

/// What the conditions of a route can read of its requests: path captures and identities. A field
/// is `None` if that part has errors.
#[derive(Clone, Copy)]
pub(super) struct RouteInputs<'a> {
    pub(super) path: Option<&'a PathPattern>,
    pub(super) providers: Option<&'a [Arc<AuthProvider>]>,
    /// Where the route or the operation is written in the configuration.
    pub(super) at: Span,
}

/// Checks and returns the `require` conditions of a route: those of `[defaults]`, then its own.
pub(super) fn rules(
    table: &RouteTable,
    defaults: Option<&DefaultsTable>,
    inputs: RouteInputs<'_>,
    r: &mut ConfigReader<'_>,
) -> RouteRules {
    let of_defaults = match defaults {
        Some(defaults) => defaults.require.0.as_slice(),
        None => &[],
    };
    inputs.check_inherited(of_defaults, r);
    let require = of_defaults
        .iter()
        .map(|written| Arc::clone(&written.expression))
        .chain(inputs.own_conditions(&table.require.0, r))
        .collect();

    RouteRules {
        require,
        of_defaults: of_defaults.len(),
        ..RouteRules::default()
    }
}

impl RouteInputs<'_> {
    /// Checks and returns the conditions that the route or the operation has itself, not from
    /// `[defaults]`.
    pub(super) fn own_conditions(
        self,
        written: &[Spanned<ConditionText>],
        r: &mut ConfigReader<'_>,
    ) -> Vec<Arc<Expression>> {
        for condition in written {
            self.check_own(condition, r);
        }

        written
            .iter()
            .map(|condition| Arc::clone(&condition.expression))
            .collect()
    }

    fn check_own(self, condition: &Spanned<ConditionText>, r: &mut ConfigReader<'_>) {
        let reads = condition.expression.reads();

        // A route's author knows its captures, so an unknown one is a mistake even behind `has()`.
        let captures = reads
            .iter()
            .filter(|read| matches!(read.input, Input::Capture(_)));
        let required = captures.chain(condition.expression.unguarded_reads());
        if let Some((read, message, help)) = self.first_lacking(required) {
            r.problems
                .error(
                    codes::EXPRESSION_NAME,
                    place_of_read(condition, read, r),
                    message,
                )
                .help(help);
            return;
        }

        let has_no_providers = self.providers.is_some_and(|providers| providers.is_empty());
        if has_no_providers
            && let Some(read) = reads.iter().find(|read| read.input.needs_identity())
        {
            let message = format!(
                "{} is always empty, because this route has no authentication",
                read.input
            );
            r.problems
                .error(codes::NO_EFFECT, place_of_read(condition, read, r), message)
                .help("set `auth` on the route");
        }
    }

    /// Reports conditions of `[defaults]` that read an input which this route never has.
    fn check_inherited(self, written: &[Spanned<ConditionText>], r: &mut ConfigReader<'_>) {
        for condition in written {
            if let Some((read, message, _)) =
                self.first_lacking(condition.expression.unguarded_reads())
            {
                let at = place_of_read(condition, read, r);
                let message =
                    format!("`require` in [defaults] would reject all requests: {message}");
                r.problems
                    .error(codes::EXPRESSION_NAME, self.at, message)
                    .help(GUARD_HELP)
                    .also(at);
            }
        }
    }

    /// Warns of limits whose `when` condition cannot be evaluated for any request of the route.
    /// This is not an error, because the limit then applies to the request, so nothing passes
    /// unlimited.
    pub(super) fn check_limits(self, limits: &[Arc<Limit>], at: Span, r: &mut ConfigReader<'_>) {
        for limit in limits {
            if let Some(when) = &limit.when
                && let Some((_, message, _)) = self.first_lacking(when.unguarded_reads())
            {
                let message = format!(
                    "limit `{}` applies to all requests, because its `when` condition can never be \
                     evaluated: {message}",
                    limit.name
                );
                r.problems
                    .warning(codes::INACTIVE_SETTING, at, message)
                    .help(GUARD_HELP);
            }
        }
    }

    /// Of the inputs that a condition reads (`reads`), returns the first that this route's requests
    /// never have, with a message and a hint for the operator.
    pub(super) fn first_lacking<'e>(
        self,
        mut reads: impl Iterator<Item = &'e InputRead>,
    ) -> Option<(&'e InputRead, String, String)> {
        reads.find_map(|read| {
            let (message, help) = self.lacks(&read.input)?;
            Some((read, message, help))
        })
    }

    /// Returns a message and a hint if no request of the route has this input.
    fn lacks(self, input: &Input) -> Option<(String, String)> {
        match input {
            Input::Capture(name) => lacks_capture(self.path?, name),
            _ => lacks_with_providers(self.providers?, input),
        }
    }
}

fn lacks_capture(path: &PathPattern, name: &str) -> Option<(String, String)> {
    if path.capture_names().any(|known| known == name) {
        return None;
    }

    let suggestion = did_you_mean(name, path.capture_names());
    let message = format!("`match` has no capture named `{name}`{suggestion}");
    let help = format!("add a `{{{name}}}` segment to `match`");
    Some((message, help))
}

/// Returns a message and a hint if no request has this input on a route with these providers.
fn lacks_with_providers(
    providers: &[Arc<AuthProvider>],
    input: &Input,
) -> Option<(String, String)> {
    let mut methods = providers.iter().map(|provider| &provider.method);
    let (message, help) = match input {
        Input::Claim(_) if !methods.any(AuthMethod::has_claims) => (
            "claims require a token or login provider on this route".into(),
            "add a provider of type `jwt`, `entra` or `oidc` to the route's `auth`",
        ),
        Input::Certificate(_) if !methods.any(takes_certificates) => (
            "certificate fields require a client certificate provider on this route".into(),
            "add a provider of type `mtls` to the route's `auth`",
        ),
        Input::Attribute(_) if providers.is_empty() => (
            "client attributes require authentication on this route".into(),
            "set `auth` on the route",
        ),
        Input::Sent(SentValue::Header(name)) if methods.any(|method| sets_header(method, name)) => {
            (
                format!(
                    "header `{name}` is set by an external auth service, but conditions only see \
                     headers sent by the caller"
                ),
                "use `client` or `roles` in the condition instead",
            )
        }
        _ => return None,
    };

    Some((message, help.into()))
}

fn takes_certificates(method: &AuthMethod) -> bool {
    matches!(method, AuthMethod::Certificate(_))
}

fn sets_header(method: &AuthMethod, name: &str) -> bool {
    let AuthMethod::External(service) = method else {
        return false;
    };
    service.endpoint_headers.iter().any(|header| header == name)
}
