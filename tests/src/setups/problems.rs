//! The set-up of the tests in `problems`.

pub const PAGE: &str = "/v1/cluster/problems";
pub const LISTENER: &str = "[listen.main]\nbind = '127.0.0.1:0'\n";
pub const HELLO: &str = "[[route]]\nmatch = '/hello'\nrespond = {}\n";
