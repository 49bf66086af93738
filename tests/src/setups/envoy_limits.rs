//! The set-up of the tests in `envoy_limits`.

use crate::{Gateway, http2::H2Caller, listener};

pub fn serving(limits: &[String]) -> String {
    listener("serve = ['envoy_ratelimit']") + &limits.concat()
}

pub async fn start(limits: &[String]) -> (Gateway, H2Caller) {
    let gateway = Gateway::start(&serving(limits)).await;
    let caller = H2Caller::connect(gateway.main()).await;
    (gateway, caller)
}
