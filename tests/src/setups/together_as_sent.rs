//! The set-up of the tests in `together::as_sent`.

pub const QUEUE: &str = "[queue.events]\ndeliver = { service = 'up', at_once = 1 }\n";
