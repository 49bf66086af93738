//! The features that have steps in several stages of a request.

pub(super) mod bodies;
pub mod cache;
pub(super) mod cors;
pub(super) mod cost;
pub(super) mod grpc_call;
pub(super) mod grpc_web;
pub(super) mod login;
pub(super) mod mcp;
pub(super) mod operation_list;
pub(super) mod process;
pub mod uploads;
