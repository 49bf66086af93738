//! The set-up of the tests in `restarts`.

pub const ROUTE: &str = "[[route]]\nmatch = \"/**\"\nrespond = { body = \"hello\" }\n";
