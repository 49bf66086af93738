//! The set-up of the tests in `processors`.

use crate::{Origin, in_front_of, request};

pub fn post(target: &str, fields: &[&str], body: &str) -> String {
    let length = format!("content-length: {}", body.len());
    request(
        &format!("POST {target}"),
        &[fields, &[&length]].concat(),
        body,
    )
}

pub fn with_processor(endpoint: &str, keys: &str, origin: &Origin, route: &str) -> String {
    format!(
        "[service.checker]\nendpoints = [\"{endpoint}\"]\n[processor.check]\n\
         service = \"checker\"\n{keys}\n"
    ) + &in_front_of(&origin.url(), &format!("process = [\"check\"]\n{route}"))
}
