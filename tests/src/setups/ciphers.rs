//! The set-up of the tests in `ciphers`.

use crate::{certificates::Authority, listener};

pub fn text(authority: &Authority, keys: &str) -> String {
    let files = authority.issue("shop", &["shop.test"]);
    listener(&format!(
        "tls = {{ cert = {:?}, key = {:?}, {keys} }}",
        files.cert, files.key
    ))
}
