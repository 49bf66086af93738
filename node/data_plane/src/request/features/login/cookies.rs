//! Reads and writes the browser login cookies. `NAME` holds the session, `NAME+1` and so on hold
//! the rest of a large session, and `NAME+start-LABEL` is for logins in progress.
//!
//! With TLS their names begin with `__Host-`, so that no other host of the domain can set them.

use crate::request::{
    state::{
        context::RequestContext,
        login_visit::{LoginCookies, LoginVisit, Site},
    },
    values::cookies::{all_cookies, take_cookies},
};
use actors::credentials::session::{Browser, PENDING_MAX, Session, SessionFault};
use cache::directives::{CDN_CACHE_CONTROL, SURROGATE_CONTROL};
use config::LOGIN_COOKIE_PREFIX;
use http::{HeaderMap, HeaderValue, header};
use live::{
    auth::{HeaderEdit, LiveLogin},
    snapshot::UsedLogin,
};
use memchr::memmem::Finder;
use std::sync::LazyLock;

const HOST_PREFIX: &str = "__Host-";

/// The most bytes of a session in one cookie. Browsers drop a cookie whose name and value have more
/// than 4,096 bytes.
const PART_SIZE: usize = 3_900;
const PARTS_MAX: usize = 5;

/// The first cookie of a session has no suffix after the provider's name.
const FIRST_PART: &str = "";

/// Begins the suffix of a cookie that identifies the browser while a login is in progress.
const START: &str = "start-";

/// The most cookies of other browser tabs' pending logins that one response removes, because
/// proxies limit the size of its head. The rest expire.
const REMOVED_MAX: usize = 16;

pub(crate) const NO_KEYRING: &str = "the node has not received the cluster keyring yet";

/// Reads and sets the browser login cookies of one authentication provider on one host.
pub(crate) struct CookieJar<'a> {
    pub(super) login: &'a LiveLogin,
    pub(super) site: &'a Site,
    pub(super) sent: &'a LoginCookies,
}

/// Why a session cannot be written into cookies.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionCookieError {
    #[error("{}", NO_KEYRING)]
    NoKeyring,
    /// `largest` names a token or a claim, without its value.
    #[error(
        "the session is too large for cookies ({size} bytes, maximum {max}); its largest part is \
         {largest}"
    )]
    TooLarge {
        size: usize,
        max: usize,
        largest: String,
    },
}

impl CookieJar<'_> {
    /// Returns the full name of a cookie. `part` is its suffix: `FIRST_PART`, the number of a
    /// further part, or `START` with a label.
    fn name(&self, part: &str) -> String {
        let host_prefix = if self.site.is_https { HOST_PREFIX } else { "" };
        let provider = self.login.name();
        let plus = if part.is_empty() { "" } else { "+" };
        format!("{host_prefix}{LOGIN_COOKIE_PREFIX}{provider}{plus}{part}")
    }

    fn get(&self, part: &str) -> Option<&[u8]> {
        let name = self.name(part);
        self.sent
            .0
            .iter()
            .find(|(sent_name, value)| *sent_name == name.as_bytes() && !value.is_empty())
            .map(|(_, value)| &**value)
    }

    /// Reads the cookies that identify the browser while its logins are in progress.
    pub(crate) fn browsers(&self) -> Vec<Browser> {
        let prefix = self.name(START);
        self.sent
            .0
            .iter()
            .filter(|(name, _)| name.starts_with(prefix.as_bytes()))
            .filter_map(|(_, value)| Browser::parse(value))
            .collect()
    }

    /// Reads the login session from the cookies, whatever its age. Fails if a logout has ended it.
    /// The flag says whether the cookie's encryption (its seal) is current; if not, the cookie has
    /// to be set again.
    pub(crate) fn session(&self) -> Result<(Session, bool), SessionFault> {
        let (session, has_current_seal) = self.open()?;
        if self.is_signed_out(&session) {
            return Err(SessionFault::SignedOut);
        }
        Ok((session, has_current_seal))
    }

    /// Returns the login session in the cookies if a logout has ended it, and otherwise `None`.
    pub(crate) fn signed_out_session(&self) -> Option<Session> {
        let (session, _) = self.open().ok()?;
        self.is_signed_out(&session).then_some(session)
    }

    fn is_signed_out(&self, session: &Session) -> bool {
        session.is_revoked(self.login.name(), &self.login.keys.issued)
    }

    /// Joins and decrypts the session's cookies, with the same flag as [`Self::session`]. The first
    /// cookie begins with the number of parts, as in `2.DATA`.
    fn open(&self) -> Result<(Session, bool), SessionFault> {
        let first_cookie = self.get(FIRST_PART).ok_or(SessionFault::Missing)?;
        let [digit @ b'1'..=b'9', b'.', first @ ..] = first_cookie else {
            return Err(SessionFault::Damaged);
        };

        let count = digit - b'0';
        let mut sealed = first.to_vec();
        for number in 1..count {
            sealed.extend(self.get(&number.to_string()).ok_or(SessionFault::Damaged)?);
        }

        self.login
            .seal("session", self.site.host())
            .open(&sealed)
            .ok_or(SessionFault::Damaged)
    }

    pub(crate) fn set_browser(&self, browser: &Browser, context: &mut RequestContext) {
        self.set(
            &format!("{START}{}", browser.label()),
            &browser.to_string(),
            PENDING_MAX,
            &mut context.service_edits,
        );
    }

    /// Applies `change` to the latest of the cookies that identify the browser during logins, and
    /// removes the other such cookies, which other tabs have created.
    pub(crate) fn keep_one_browser(
        &self,
        change: impl FnOnce(&Browser) -> Browser,
        context: &mut RequestContext,
    ) {
        let browsers = self.browsers();
        let Some(kept) = Browser::latest(&browsers) else {
            return;
        };
        self.set_browser(&change(kept), context);

        let others = browsers
            .iter()
            .filter(|other| other.label() != kept.label());
        for other in others.take(REMOVED_MAX) {
            self.remove(
                &format!("{START}{}", other.label()),
                &mut context.service_edits,
            );
        }
    }

    /// Returns the first of these login sessions that fits into cookies, if need be without its ID
    /// token. `Err` says why none does, for operators.
    pub(crate) fn first_that_fits(
        &self,
        sessions: impl Iterator<Item = Session>,
        context: &mut RequestContext,
    ) -> Result<Session, SessionCookieError> {
        let mut first_error = None;
        for mut session in sessions {
            let Err(why) = self.seal(&session, context) else {
                return Ok(session);
            };

            if session.id_token.take().is_some() && self.seal(&session, context).is_ok() {
                context.note_login(
                    "the ID token is too large for the session cookies, so logout will omit \
                     `id_token_hint`"
                        .into(),
                );
                return Ok(session);
            }

            first_error.get_or_insert(why);
        }

        Err(first_error.expect("callers offer at least one session"))
    }

    /// Encrypts a session, and checks that it fits into cookies.
    fn seal(
        &self,
        session: &Session,
        context: &RequestContext,
    ) -> Result<String, SessionCookieError> {
        let sealed = self
            .login
            .seal("session", self.site.host())
            .close(session.id, session)
            .ok_or(SessionCookieError::NoKeyring)?;

        // The cookies may take five eighths of the largest request head. If they left no room for
        // the other headers, every request of this browser would get 431.
        let head_size = context.connection.settings.listener.bounds.head_size.0 as usize;
        let max = (PARTS_MAX * PART_SIZE).min(head_size / 8 * 5);
        if sealed.len() > max {
            let size = sealed.len();
            let largest = session.largest_part();
            return Err(SessionCookieError::TooLarge { size, max, largest });
        }

        Ok(sealed)
    }

    /// Sets the cookies of a session. `Err` tells operators why that is not possible.
    pub(crate) fn set_session(
        &self,
        session: &Session,
        now: u64,
        context: &mut RequestContext,
    ) -> Result<(), SessionCookieError> {
        let sealed = self.seal(session, context)?;
        let count = sealed.len().div_ceil(PART_SIZE);
        let lifetime = session.ends(&self.login.policy).saturating_sub(now);
        let edits = &mut context.service_edits;
        for number in 0..count {
            let start = number * PART_SIZE;
            let end = sealed.len().min(start + PART_SIZE);
            let part = &sealed[start..end];
            match number {
                0 => self.set(FIRST_PART, &format!("{count}.{part}"), lifetime, edits),
                _ => self.set(&number.to_string(), part, lifetime, edits),
            }
        }

        self.remove_parts(count, edits);
        Ok(())
    }

    pub(crate) fn remove_session(&self, edits: &mut Vec<HeaderEdit>) {
        self.remove(FIRST_PART, edits);
        self.remove_parts(1, edits);
    }

    /// Removes the session's cookies from number `first` on, as far as the browser has sent them.
    fn remove_parts(&self, first: usize, edits: &mut Vec<HeaderEdit>) {
        for number in first..PARTS_MAX {
            let part = number.to_string();
            if self.get(&part).is_some() {
                self.remove(&part, edits);
            }
        }
    }

    fn remove(&self, part: &str, edits: &mut Vec<HeaderEdit>) {
        self.set(part, "", 0, edits);
    }

    /// Sets one login cookie, and forbids downstream caches to store the response. The edits are
    /// applied after the node's own response cache, so it never stores the cookie.
    fn set(&self, part: &str, value: &str, lifetime: u64, edits: &mut Vec<HeaderEdit>) {
        let secure = if self.site.is_https { "; Secure" } else { "" };
        let cookie = format!(
            "{}={value}; Path=/; Max-Age={lifetime}; HttpOnly; SameSite=Lax{secure}",
            self.name(part)
        );
        let Ok(mut cookie) = config::header_text(cookie) else {
            return;
        };

        cookie.set_sensitive(true);
        edits.extend([
            HeaderEdit::Add(header::SET_COOKIE, cookie),
            HeaderEdit::Set(header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
            HeaderEdit::Remove(CDN_CACHE_CONTROL),
            HeaderEdit::Remove(SURROGATE_CONTROL),
        ]);
    }
}

impl LoginCookies {
    /// Removes the login cookies from a request, and returns them. `None` if it has none.
    pub(crate) fn take(headers: &mut HeaderMap) -> Option<Box<Self>> {
        let taken = take_cookies(headers, is_login_cookie);
        if taken.is_empty() {
            None
        } else {
            Some(Box::new(Self(taken)))
        }
    }

    /// Whether the request has the first cookie of a login session, with encrypted content that
    /// `is_known` accepts.
    pub(crate) fn has_session(headers: &HeaderMap, is_known: impl Fn(&[u8]) -> bool) -> bool {
        // Most requests have no login cookie, and one search for the prefix shows that faster than
        // splitting the cookies.
        static PREFIX: LazyLock<Finder<'static>> =
            LazyLock::new(|| Finder::new(LOGIN_COOKIE_PREFIX));

        let mut lines = headers.get_all(header::COOKIE).iter();
        if lines.all(|line| PREFIX.find(line.as_bytes()).is_none()) {
            return false;
        }

        all_cookies(headers).any(|(name, value)| {
            is_login_cookie(name)
                && matches!(value, [b'1'..=b'9', b'.', sealed @ ..] if is_known(sealed))
        })
    }
}

fn is_login_cookie(name: &[u8]) -> bool {
    name.strip_prefix(HOST_PREFIX.as_bytes())
        .unwrap_or(name)
        .starts_with(LOGIN_COOKIE_PREFIX.as_bytes())
}

impl LoginVisit {
    pub(crate) fn jar<'a>(&'a self, used: &'a UsedLogin) -> CookieJar<'a> {
        CookieJar {
            login: &used.login,
            site: &self.site,
            sent: &self.cookies,
        }
    }

    /// The id of the browser's session, if that has not ended.
    pub(crate) fn session_id(&self, used: &UsedLogin, now: u64) -> Option<u64> {
        let (session, _) = self.jar(used).session().ok()?;
        (now < session.ends(&used.login.policy)).then_some(session.id)
    }
}
