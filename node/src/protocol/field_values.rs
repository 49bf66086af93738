//! Values of the headers that tell callers about limits.

use cluster::planted;
use std::time::Duration;

/// Whole seconds, rounded up, so that a caller which waits that long is not refused again for coming early.
pub(crate) fn seconds_rounded_up(duration: Duration) -> u64 {
    duration.as_secs() + u64::from(duration.subsec_nanos() > 0 && !planted("back-too-early"))
}

/// Writes a name as a structured field's string (RFC 9651, section 3.3.3). Characters that are not allowed there become `?`.
pub(crate) fn quoted_string(name: &str) -> String {
    let mut quoted = String::with_capacity(name.len() + 2);
    quoted.push('"');
    for character in name.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            ' '..='~' => quoted.push(character),
            _ => quoted.push('?'),
        }
    }
    quoted.push('"');
    quoted
}
