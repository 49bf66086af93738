//! Queues of processes, and queues in real brokers.

mod accidents;
mod brokers;
