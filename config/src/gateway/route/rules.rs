//! What few routes have: conditions, further services that see their requests, and no access log.

use crate::{Expression, Mirror};
use std::sync::Arc;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct RouteRules {
    /// All must hold: those of `[defaults]`, then the route's, then the operation's.
    pub require: Vec<Arc<Expression>>,
    /// How many of them are those of `[defaults]`.
    pub of_defaults: usize,
    /// By their names, in the order in which they are shown a request.
    pub processors: Vec<Arc<str>>,
    pub mirrors: Vec<Mirror>,
    /// `access_log = false`.
    pub is_unlogged: bool,
}

impl RouteRules {
    /// `None` if there is no rule.
    pub(crate) fn unless_empty(self) -> Option<Arc<Self>> {
        (self != Self::default()).then(|| Arc::new(self))
    }
}
