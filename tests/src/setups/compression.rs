//! The set-up of the tests in `compression`.

pub const PLAIN: &str = "content-type: text/plain\r\n";

pub fn numbers() -> String {
    (0..50_000).map(|number| format!("{number}\n")).collect()
}
