//! Chooses between the small inputs of `cargo test` and the large ones of `.ci/run`. The tests of
//! other crates include this file.

/// Returns `large` with `SHOAL_LARGE_INPUTS=1`, and `small` otherwise.
#[expect(clippy::disallowed_methods, reason = "this is a setting of the tests")]
pub(crate) fn input_size<T>(small: T, large: T) -> T {
    if std::env::var_os("SHOAL_LARGE_INPUTS").is_some_and(|value| value == "1") {
        large
    } else {
        small
    }
}
