//! Answers a request without asking a service.

pub(super) mod account;
mod account_turns;
pub(super) mod caller_body;
pub(super) mod early_answer;
pub mod enqueue;
pub mod files;
pub(super) mod listener_paths;
pub(super) mod redirect;
pub mod token_service;
pub(super) mod unparsed_head;
