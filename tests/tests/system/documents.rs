//! The configuration that a cluster holds, with processes and other programs.

mod commands;
mod folders;
mod pipeline;
mod schemas;
