//! The set-up of the tests in `tls`.

use crate::{Gateway, Origin, certificates::Authority, in_front_of, listener};

pub async fn secure(authority: &Authority, keys: &str, names: &[&str]) -> (Gateway, Origin) {
    let origin = Origin::ok().await;
    let files = authority.issue("gateway", names);
    let table = format!(
        "tls = {{ cert = {:?}, key = {:?}{keys} }}",
        files.cert, files.key
    );
    let gateway = Gateway::start(&(listener(&table) + &in_front_of(&origin.url(), ""))).await;
    (gateway, origin)
}
