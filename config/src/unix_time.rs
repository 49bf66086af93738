//! Converts a wall-clock time to the time since 1970. A time before 1970 counts as zero.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the time since 1970.
#[inline]
pub fn unix_time(wall: SystemTime) -> Duration {
    wall.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the whole seconds since 1970.
#[inline]
pub fn unix_seconds(wall: SystemTime) -> u64 {
    unix_time(wall).as_secs()
}

/// Returns the whole milliseconds since 1970, or `u64::MAX` if there are more.
#[inline]
pub fn unix_millis(wall: SystemTime) -> u64 {
    u64::try_from(unix_time(wall).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_rounded_down_and_stays_within_the_range_of_its_unit() {
        let cases = [
            (UNIX_EPOCH - Duration::from_secs(1), 0, 0),
            (UNIX_EPOCH + Duration::from_micros(1_999_999), 1, 1_999),
            (UNIX_EPOCH + Duration::from_secs(1 << 60), 1 << 60, u64::MAX),
        ];
        for (wall, seconds, millis) in cases {
            assert_eq!((unix_seconds(wall), unix_millis(wall)), (seconds, millis));
        }
    }
}
