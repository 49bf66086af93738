//! Tells the caller of an API which version it has got, and when that ends.

use http::{HeaderMap, HeaderName, HeaderValue, header};

/// Adds the headers that inform callers about their API version to a response, whatever its status.
pub(crate) fn announce(announcements: &[(HeaderName, HeaderValue)], headers: &mut HeaderMap) {
    for (name, value) in announcements {
        // These two are lists, to which the endpoint may have contributed.
        if *name == header::LINK || *name == header::VARY {
            headers.append(name, value.clone());
        } else {
            headers.insert(name, value.clone());
        }
    }
}
