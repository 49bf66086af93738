//! The set-up of the tests in `queues::accidents`.

use crate::Origin;

pub fn targets(origin: &Origin) -> String {
    origin
        .requests()
        .iter()
        .map(|request| &request.target[1..])
        .collect()
}
