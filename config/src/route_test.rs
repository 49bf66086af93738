//! The entries of `[[test]]`: a request, and what has to happen to it.
//!
//! They are no part of a [`GatewayConfig`](crate::GatewayConfig). Only the commands that check or
//! apply a configuration read them.

use crate::{ConfigProblem, SourceLocation};
use http::{HeaderMap, HeaderName, StatusCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

#[derive(Clone, Debug)]
pub struct RouteTest {
    pub name: Arc<str>,
    pub place: SourceLocation,
    pub method: String,
    pub url: String,
    /// The values of each header, by its name in lower case.
    pub headers: BTreeMap<String, Vec<String>>,
    pub body: Option<String>,
    pub from: IpAddr,
    pub listener: Option<String>,
    pub caller: Option<AssumedCaller>,
    pub answers: GivenAnswers,
    pub expected: Expectations,
}

/// A caller that counts as authenticated, in place of a credential.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AssumedCaller {
    /// The name of the client.
    pub client: Option<Arc<str>>,
    pub scopes: Vec<Arc<str>>,
    pub roles: Vec<Arc<str>>,
    pub plan: Option<Arc<str>>,
    /// The claims of the caller's token.
    pub claims: Map<String, Value>,
    /// The attributes of the client's record.
    pub attributes: BTreeMap<Arc<str>, Arc<str>>,
    /// The name in the caller's certificate.
    pub certificate: Option<Arc<str>>,
    /// The providers for which the caller has a credential. Empty stands for all.
    pub auth: Vec<Arc<str>>,
}

/// What lookups, authorisers and processors answer in a test, by their names.
pub type GivenAnswers = BTreeMap<Arc<str>, GivenAnswer>;

#[derive(Clone, Debug)]
pub struct GivenAnswer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

/// What a test expects. At least one field is set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Expectations {
    pub status: Option<u16>,
    pub is_forwarded: Option<bool>,
    pub location: Option<Arc<str>>,
    pub route: Option<Arc<str>>,
    /// The request has to go to one of these, unless there is none.
    pub services: Vec<Arc<str>>,
    pub path: Option<Arc<str>>,
    pub headers: Vec<(HeaderName, ExpectedHeader)>,
    /// Sorted.
    pub limits: Option<Vec<Arc<str>>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum ExpectedHeader {
    Absent,
    Present,
    Value(Arc<str>),
}

#[derive(Clone, Debug)]
pub struct TestResult {
    /// Where the route is defined that the request has got.
    pub route: Option<SourceLocation>,
    /// `None` if the test has passed.
    pub failure: Option<ConfigProblem>,
}

impl AssumedCaller {
    /// Whether the caller has more than a certificate.
    pub fn has_credential(&self) -> bool {
        let only_certificate = Self {
            certificate: self.certificate.clone(),
            ..Self::default()
        };
        *self != only_certificate
    }
}

impl RouteTest {
    /// Creates the error for this test. `what` follows its name.
    pub fn problem(&self, code: &'static str, what: &str, help: &str) -> ConfigProblem {
        let message = format!("test {:?} {what}", self.name);
        ConfigProblem::error(code, self.place.clone(), message, help)
    }

    /// Creates the error for a test whose result cannot be known.
    pub fn undecided(&self, why: &str) -> ConfigProblem {
        self.problem(
            crate::problem::codes::TEST_UNDECIDED,
            &format!("cannot be decided: {why}"),
            "correct the test, give it what it lacks, or expect less",
        )
    }
}
