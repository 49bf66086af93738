//! Shared empty values for the groups of settings that most routes do not set, so that these routes
//! need no allocation of their own.

use config::{AccessRules, NetworkRules, RequestRewrite, ResponseRewrite, RouteImportance};
use std::sync::{Arc, LazyLock};

#[derive(Default)]
pub(super) struct Unset {
    pub(super) importance: Arc<RouteImportance>,
    pub(super) networks: Arc<NetworkRules>,
    pub(super) access: Arc<AccessRules>,
    pub(super) request: Arc<RequestRewrite>,
    pub(super) response: Arc<ResponseRewrite>,
}

pub(super) static UNSET: LazyLock<Unset> = LazyLock::new(Unset::default);

pub(super) fn shared_if_equal<T: PartialEq>(value: T, shared: &Arc<T>) -> Arc<T> {
    if value == **shared {
        Arc::clone(shared)
    } else {
        Arc::new(value)
    }
}
