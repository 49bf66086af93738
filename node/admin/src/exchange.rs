//! What all handlers share: the request with its query and its operator, the reply, and the errors.

pub(super) mod error;
pub(super) mod etag;
pub(super) mod filters;
pub(crate) mod json;
pub(super) mod key_detection;
pub(super) mod operator;
pub(super) mod paging;
pub(super) mod query;
pub(super) mod reply;
pub(crate) mod request;
pub(super) mod state;
