//! The path of a request: `listener` accepts connections and speaks HTTP/1 and HTTP/2, and
//! `request` runs the steps from the head to the log.
//!
//! It reads the served configuration from `live`, sends through `outbound`, and applies the rules
//! of `cache`, `bodies`, `queues` and `transcoding`. `lifecycle` starts it.
//!
//! Invariants:
//!
//! - No head is forwarded unparsed: each is written again from its parsed form.
//! - `forward` takes only an `Outgoing`, which needs a `LiveDestination`, which needs an entry in
//!   the route's list of destinations.
//! - Message ids and groups, idempotency, validation and protocol headers use the request as it was
//!   sent (`request/values/as_sent.rs`). Access checks use it as it will be served
//!   (`request/values/as_served.rs`): the normalised path, the file that is opened, the original
//!   and the rewritten method, and a gRPC field under each of its names.
//! - Only `request/features/whole_response.rs` decides on compression, ranges, validators and
//!   length of a body that is read or changed, whatever its source.
//! - Only `request/finish/privacy.rs` marks a response `private` because its caller is
//!   authenticated. The account page, lists of operations and a listener's built-in paths write
//!   their own `Cache-Control`.
//! - Only `request/rejection.rs` with its parts and `request/pages/token_service/oauth_error.rs`
//!   choose the status of shoal's own errors. Health checks, an authoriser's refusals and
//!   translated gRPC errors get theirs where they are handled.
//! - A panic in a request ends only that connection.

pub mod listener;
pub mod request;
