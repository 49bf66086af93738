//! `HeaderMap` helpers that are cheaper than its own methods: they reuse allocations and find
//! headers to remove in one pass.

use http::{HeaderMap, HeaderName};
use std::cell::Cell;

/// The largest capacity of a header map that is kept for reuse.
const SPARE_MAX: usize = 48;

thread_local! {
    static SPARE: Cell<Option<HeaderMap>> = const { Cell::new(None) };
}

/// An empty map with room for `count` names, in the memory that [`recycle`] has kept if there is
/// any.
#[inline]
pub fn with_capacity(count: usize) -> HeaderMap {
    SPARE
        .take()
        .filter(|spare| spare.capacity() >= count)
        .unwrap_or_else(|| HeaderMap::with_capacity(count))
}

/// Keeps the memory of a header map for the next one on this thread.
#[inline]
pub fn recycle(mut headers: HeaderMap) {
    if headers.capacity() <= SPARE_MAX {
        headers.clear();
        SPARE.set(Some(headers));
    }
}

/// Removes the headers whose names `which` chooses. One pass costs less than a search for each of
/// several names that are seldom there.
pub fn remove_all(headers: &mut HeaderMap, which: impl Fn(&HeaderName) -> bool) {
    let names: Vec<HeaderName> = headers.keys().filter(|name| which(name)).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_of_a_recycled_map_is_in_the_next() {
        let mut headers = HeaderMap::new();
        for value in ["secret", "another"] {
            headers.append("cookie", http::HeaderValue::from_static(value));
        }
        recycle(headers);
        assert_eq!(with_capacity(1).iter().count(), 0);
    }
}
