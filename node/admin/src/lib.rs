//! The admin API. Each folder imports only from those below it:
//!
//! - `server` accepts connections, authenticates operators, and serves other members.
//! - `paths` declares every path with its roles and handlers, and derives the OpenAPI document.
//! - `handlers` answers the requests, with one file for each subject.
//! - `exchange` has what handlers share: the request, its query, the reply and the errors.
//! - `analysis` computes reports about the node, and knows no admin request.
//! - `console` has the web console's files and sessions.
//!
//! The types of requests and replies are in the crate `api`.
//!
//! It reads the node through `node::Node`, which `lifecycle` builds. Only a node judges its own
//! health, in `analysis/problems`; `analysis/incidents` groups the problems by their cause.

pub mod analysis;
pub mod backup_report;
pub mod console;
mod exchange;
pub mod handlers;
pub mod node;
pub mod paths;
pub mod server;

pub use analysis::explain;
pub use console::{Console, DemoControl};
pub use exchange::request::{AdminBody, BODY_MAX};
pub use exchange::state::AdminState;
pub use paths::openapi::document as openapi_document;
#[doc(hidden)]
pub use server::fuzzing;
pub use server::{
    access::{AccessPolicy, AdminHosts},
    api::AdminApi,
};
