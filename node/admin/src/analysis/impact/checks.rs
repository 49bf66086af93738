//! Compares how request validation (`openapi` and `validate`) treats a sampled request that a
//! proposed configuration admits: under that configuration, and under the served one.

use super::{
    replay::Replay,
    schema_fit::{Fault, Fit, OpenRule, Schema, digest_of},
};
use bodies::fault::Violation;
use config::BodySchema;
use data_plane::request::{ForeseenChecks, Rejection};
use std::{cell::RefCell, collections::HashMap, sync::Arc};
use telemetry::request_sample::{BodyShape, SampledRequest};

/// The most validation failures, or undecidable schema rules, that are reported for one sampled
/// request.
const REASONS_MAX: usize = 3;

/// Parsed JSON Schemas, so that each is read once for all sampled requests. Keyed by memory
/// address, which the configuration snapshots keep valid.
#[derive(Default)]
pub(super) struct Schemas(RefCell<HashMap<usize, Schema>>);

#[derive(Default)]
pub(super) struct Checked {
    pub(super) refusals: Vec<Refusal>,
    open: Vec<OpenRule>,
}

/// Why parameter or body validation would refuse a sampled request. It contains no caller-supplied
/// text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Refusal {
    pub(super) status: u16,
    pub(super) reason: String,
    /// What the caller does that makes its request fail validation, such as "sends no `shop`".
    pub(super) habit: String,
}

impl Schemas {
    pub(super) fn check(&self, request: &SampledRequest, replay: &Replay) -> Checked {
        let mut checked = Checked::default();
        let Some(ForeseenChecks {
            rejection,
            schemas,
            unknown,
        }) = &replay.checks
        else {
            return checked;
        };

        checked
            .refusals
            .extend(rejection.iter().flat_map(from_rejection));
        checked.open.extend(
            unknown
                .iter()
                .map(|(what, rule)| OpenRule::opaque(String::new(), what, digest_of(rule))),
        );

        for schema in schemas {
            match request.shape.get() {
                Some(BodyShape::Of(shape)) => {
                    let mut all = self.0.borrow_mut();
                    let read = all
                        .entry(Arc::as_ptr(schema).addr())
                        .or_insert_with(|| Schema::parse(schema.source()));
                    let Fit { faults, mut open } = read.fit(shape, request.random_bits);
                    checked.refusals.extend(faults.into_iter().map(from_fault));
                    checked.open.append(&mut open);
                }
                Some(_) => checked.refusals.push(invalid(
                    "body is not valid JSON".into(),
                    "sends a non-JSON body".into(),
                )),
                None => checked.open.push(OpenRule::opaque(
                    String::new(),
                    "body structure was not sampled",
                    self.digest(schema),
                )),
            }
        }

        checked.refusals.sort_by(|a, b| a.reason.cmp(&b.reason));
        checked.refusals.dedup();
        checked.refusals.truncate(REASONS_MAX);
        checked
    }

    fn digest(&self, schema: &Arc<BodySchema>) -> u64 {
        self.0
            .borrow_mut()
            .entry(Arc::as_ptr(schema).addr())
            .or_insert_with(|| Schema::parse(schema.source()))
            .whole_digest()
    }
}

impl Checked {
    /// Names the schema rules of this check that cannot be decided from the sampled request, except
    /// those that follow from an undecided rule of the check `other`.
    pub(super) fn open_beyond(&self, other: &Self) -> Vec<String> {
        let new = self
            .open
            .iter()
            .filter(|rule| !other.open.iter().any(|met| rule.follows_from(met)));
        let mut names: Vec<String> = new.map(rule_text).collect();
        names.sort();
        names.dedup();
        names.truncate(REASONS_MAX);
        names
    }
}

fn rule_text(OpenRule { path, keyword, .. }: &OpenRule) -> String {
    let keyword = if keyword.contains(' ') {
        keyword.clone()
    } else {
        format!("`{keyword}`")
    };

    if path.is_empty() {
        keyword
    } else {
        format!("{keyword} of field `{path}`")
    }
}

fn invalid(reason: String, habit: String) -> Refusal {
    Refusal {
        status: 400,
        reason,
        habit,
    }
}

fn from_fault(fault: Fault) -> Refusal {
    match fault {
        Fault::Missing(path) => invalid(
            format!("field `{path}` is required"),
            format!("omits `{path}`"),
        ),
        Fault::Type(path, sent) if path.is_empty() => {
            invalid(format!("body must not be {sent}"), format!("sends {sent}"))
        }
        Fault::Type(path, sent) => invalid(
            format!("field `{path}` must not be {sent}"),
            format!("sends `{path}` as {sent}"),
        ),
        Fault::NotAllowed(path) if path.is_empty() => invalid(
            "body is not allowed by the schema".into(),
            "sends a disallowed body".into(),
        ),
        Fault::NotAllowed(path) if path.ends_with('*') => invalid(
            format!("additional fields are not allowed at `{path}`"),
            "sends an unknown field".into(),
        ),
        Fault::NotAllowed(path) => invalid(
            format!("field `{path}` is not allowed"),
            format!("sends `{path}`"),
        ),
    }
}

fn from_rejection(rejection: &Rejection) -> Vec<Refusal> {
    let reason = match rejection {
        _ if !rejection.violations().is_empty() => {
            return rejection.violations().iter().map(for_violation).collect();
        }
        Rejection::Body(fault) => fault.to_string(),
        other => other.title().to_string(),
    };

    vec![Refusal {
        status: rejection.status().as_u16(),
        reason,
        habit: "fails this check".into(),
    }]
}

fn for_violation(
    Violation {
        part,
        pointer,
        detail,
    }: &Violation,
) -> Refusal {
    // What follows the name of a parameter may be names of the caller's.
    let mut names = pointer
        .split('/')
        .skip(1)
        .map(|name| name.replace("~1", "/").replace("~0", "~"));
    let name = names.next().unwrap_or_default();
    let is_whole = names.next().is_none();

    match (&**part, &**detail) {
        ("body", "is required") if name.is_empty() => {
            invalid("request body is required".into(), "sends no body".into())
        }
        ("body", _) => invalid(
            "body does not match the schema".into(),
            "sends no body".into(),
        ),
        (_, "is required") if is_whole => invalid(
            format!("{part} parameter `{name}` is required"),
            format!("omits `{name}`"),
        ),
        _ => {
            let detail = if is_whole {
                detail
            } else {
                "does not match the schema"
            };
            invalid(
                format!("{part} parameter `{name}` {detail}"),
                format!("sends an invalid `{name}`"),
            )
        }
    }
}
