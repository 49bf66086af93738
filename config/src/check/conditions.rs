//! Checks that the inputs which a route's conditions read, such as path captures and the caller's
//! identity, are available on that route.

use crate::{
    AuthMethod, AuthProvider, Expression, Input, InputRead, Limit, PathPattern, RouteRules,
    SentValue,
    file::{ConfigReader, RouteTable, defaults::DefaultsTable, expression::ConditionText},
    problem::codes,
    source_text::{Span, Spanned},
    spelling::closest_match,
};
use std::sync::Arc;

/// What the conditions of a route can read of its requests: path captures and identities. A field
/// is `None` if that part has errors.
#[derive(Clone, Copy)]
pub(super) struct RouteInputs<'a> {
    pub(super) path: Option<&'a PathPattern>,
    pub(super) providers: Option<&'a [Arc<AuthProvider>]>,
    /// Where the route or the operation is written in the configuration.
    pub(super) at: Span,
}

pub(super) fn rules(
    table: &RouteTable,
    defaults: Option<&DefaultsTable>,
    inputs: RouteInputs<'_>,
    r: &mut ConfigReader<'_>,
) -> RouteRules {
    let of_defaults = defaults.map_or(&[][..], |defaults| &defaults.require.0);
    inputs.check_inherited(of_defaults, r);
    let require = of_defaults
        .iter()
        .map(|written| Arc::clone(&written.expression))
        .chain(inputs.own(&table.require.0, r))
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
    pub(super) fn own(
        self,
        written: &[Spanned<ConditionText>],
        r: &mut ConfigReader<'_>,
    ) -> Vec<Arc<Expression>> {
        for condition in written {
            // Nobody asks whether a route has a capture while writing its match, so that is a
            // mistake, too.
            let captures = condition
                .expression
                .reads()
                .iter()
                .filter(|read| matches!(read.input, Input::Capture(_)));

            if let Some((read, message, help)) =
                self.first_lacking(captures.chain(condition.expression.unguarded_reads()))
            {
                r.problems
                    .error(codes::EXPRESSION_NAME, condition.place_of(read, r), message)
                    .help(help);
            } else if let Some(read) = condition
                .expression
                .reads()
                .iter()
                .find(|read| read.input.needs_identity())
                && self.providers.is_some_and(<[_]>::is_empty)
            {
                let message = format!(
                    "this route has no authentication, so {} is empty for all requests",
                    read.input
                );
                r.problems
                    .warning(codes::NO_EFFECT, condition.place_of(read, r), message)
                    .help("give the route `auth`");
            }
        }

        written
            .iter()
            .map(|condition| Arc::clone(&condition.expression))
            .collect()
    }

    fn check_inherited(self, written: &[Spanned<ConditionText>], r: &mut ConfigReader<'_>) {
        for condition in written {
            if let Some((read, message, _)) =
                self.first_lacking(condition.expression.unguarded_reads())
            {
                let at = condition.place_of(read, r);
                let message =
                    format!("`require` of [defaults] would refuse all requests: {message}");
                r.problems
                    .error(codes::EXPRESSION_NAME, self.at, message)
                    .help(GUARD)
                    .also(at);
            }
        }
    }

    /// Warns of limits whose `when` condition cannot be evaluated for any request of the route.
    /// This is not an error, because the limit then applies to the request, so nothing passes
    /// unlimited.
    pub(super) fn check_limits(self, limits: &[Arc<Limit>], at: Span, r: &mut ConfigReader<'_>) {
        for (limit, when) in limits
            .iter()
            .filter_map(|limit| Some((limit, limit.when.as_ref()?)))
        {
            if let Some((_, message, _)) = self.first_lacking(when.unguarded_reads()) {
                let message = format!(
                    "`when` of limit `{}` would fail for all requests, which then count: {message}",
                    limit.name
                );
                r.problems
                    .warning(codes::NO_EFFECT, at, message)
                    .help(GUARD);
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
            self.lacks(&read.input)
                .map(|(message, help)| (read, message, help))
        })
    }

    fn lacks(self, input: &Input) -> Option<(String, String)> {
        if let Input::Capture(name) = input {
            let path = self
                .path
                .filter(|path| path.capture_names().all(|known| known != &**name))?;
            let near = closest_match(name, path.capture_names())
                .map(|near| format!("; did you mean `{near}`?"))
                .unwrap_or_default();
            return Some((
                format!("the match has no capture `{name}`{near}"),
                format!("write {{{name}}} as a segment of the match"),
            ));
        }

        let has = |wanted: &dyn Fn(&AuthMethod) -> bool| {
            Some(
                self.providers?
                    .iter()
                    .any(|provider| wanted(&provider.method)),
            )
        };

        let (message, help) = match input {
            Input::Claim(_) if !has(&AuthMethod::has_claims)? => (
                "only tokens have claims, and no provider of this route takes any".into(),
                "give the route a provider that verifies tokens",
            ),
            Input::Certificate(_)
                if !has(&|method| matches!(method, AuthMethod::Certificate(_)))? =>
            {
                (
                    "no provider of this route takes certificates".into(),
                    "give the route a provider of type `certificate`",
                )
            }
            Input::Attribute(_) if !has(&|_| true)? => (
                "this route has no authentication, and so no client".into(),
                "give the route `auth`",
            ),
            Input::Sent(SentValue::Header(name))
                if has(&|method| {
                    matches!(
                        method,
                        AuthMethod::External(it)
                            if it.endpoint_headers.iter().any(|own| own == &**name)
                    )
                })? =>
            {
                (
                    format!(
                        "an external service sets `{name}`, and conditions see only what callers \
                         send"
                    ),
                    "write client or roles",
                )
            }
            _ => return None,
        };

        Some((message, help.into()))
    }
}

const GUARD: &str = "have the condition ask first whether the value is there, as in \
                     !has(claim.tenant) || claim.tenant != 'test'";
