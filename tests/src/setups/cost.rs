//! The set-up of the tests in `cost`.

pub const LIMITS: &str =
    "[admin]\nbind = \"127.0.0.1:0\"\nmetrics = \"open\"\n[limit.tokens]\nrate = \"1000/24h\"\n";
