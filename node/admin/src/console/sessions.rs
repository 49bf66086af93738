//! Operators' web console sessions, and the one-time codes that start them.
//!
//! A session stores the `Authorization` header with which it was started, and that header is
//! checked again for each request. So a session ends when its token is revoked, and never has more
//! permissions than the token.

use http::HeaderValue;
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// How long a session lasts.
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// The most web console sessions, and the most one-time sign-in codes, that are kept. Those that
/// expire first make room for new ones.
const REMEMBERED_MAX: usize = 1_000;

/// The console's sessions and one-time codes. They are kept in memory only, and lost at a restart.
#[derive(Default)]
pub(crate) struct SessionStore {
    codes: Entries,
    sessions: Entries,
}

/// Operators' `Authorization` headers with their expiry, by session id or one-time code.
#[derive(Default)]
struct Entries(HashMap<String, (HeaderValue, Instant)>);

impl Entries {
    fn insert(&mut self, secret: String, authorization: HeaderValue, ends: Instant, now: Instant) {
        if self.0.len() >= REMEMBERED_MAX {
            self.0.retain(|_, (_, ends)| *ends > now);
        }

        if self.0.len() >= REMEMBERED_MAX
            && let Some(first) = self
                .0
                .iter()
                .min_by_key(|(_, (_, ends))| *ends)
                .map(|(secret, _)| secret.clone())
        {
            self.0.remove(&first);
        }

        self.0.insert(secret, (authorization, ends));
    }
}

impl SessionStore {
    /// Remembers a one-time code that begins a web console session.
    pub(crate) fn add_code(
        &mut self,
        code: String,
        authorization: HeaderValue,
        lifetime: Duration,
        now: Instant,
    ) {
        self.codes.insert(code, authorization, now + lifetime, now);
    }

    /// Redeems a one-time code, and returns the `Authorization` header that it stands for.
    pub(crate) fn take_code(&mut self, code: &str, now: Instant) -> Option<HeaderValue> {
        self.codes
            .0
            .remove(code)
            .filter(|(_, ends)| *ends > now)
            .map(|(authorization, _)| authorization)
    }

    pub(crate) fn begin(&mut self, session: String, authorization: HeaderValue, now: Instant) {
        self.sessions
            .insert(session, authorization, now + SESSION_LIFETIME, now);
    }

    pub(crate) fn authorization(&self, session: &str, now: Instant) -> Option<HeaderValue> {
        self.sessions
            .0
            .get(session)
            .filter(|(_, ends)| *ends > now)
            .map(|(authorization, _)| authorization.clone())
    }

    pub(crate) fn end(&mut self, session: &str) {
        self.sessions.0.remove(session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: HeaderValue = HeaderValue::from_static("Bearer right");

    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_code_works_once_and_for_its_time() {
        let (mut store, now) = (SessionStore::default(), start());
        store.add_code("a".into(), TOKEN, Duration::from_secs(60), now);
        store.add_code("b".into(), TOKEN, Duration::from_secs(60), now);
        assert_eq!(
            store.take_code("a", now + Duration::from_secs(59)),
            Some(TOKEN)
        );
        assert_eq!(store.take_code("a", now), None);
        assert_eq!(store.take_code("b", now + Duration::from_secs(60)), None);
        assert_eq!(store.take_code("", now), None);
    }

    #[test]
    fn a_session_ends_by_hand_or_after_its_time() {
        let (mut store, now) = (SessionStore::default(), start());
        store.begin("a".into(), TOKEN, now);
        assert_eq!(
            store.authorization("a", now + SESSION_LIFETIME / 2),
            Some(TOKEN)
        );
        assert_eq!(store.authorization("a", now + SESSION_LIFETIME), None);

        store.end("a");
        assert_eq!(store.authorization("a", now), None);
    }

    #[test]
    fn the_session_that_ends_first_makes_room() {
        let (mut store, now) = (SessionStore::default(), start());
        for number in 0..=REMEMBERED_MAX {
            store.begin(
                number.to_string(),
                TOKEN,
                now + Duration::from_millis(number as u64),
            );
        }

        assert_eq!(store.sessions.0.len(), REMEMBERED_MAX);
        assert_eq!(
            (store.authorization("0", now), store.authorization("1", now)),
            (None, Some(TOKEN))
        );
    }
}
