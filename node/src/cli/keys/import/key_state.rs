//! Reads from columns such as `enabled`, `revoked_at` and `status` whether a key is active in the
//! system that it is imported from.
//!
//! An unrecognised value never enables a key.

/// Whether an API key works in the system that it is imported from. If a key has several states,
/// the most restrictive one applies, which is the greatest in this enum's order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum KeyState {
    #[default]
    Enabled,
    /// In its original system, the API key works only in part or may not work; the string says why.
    /// It is imported disabled, and an operator may decide otherwise.
    Restricted(String),
    /// The API key is disabled in the system that it is imported from; the string says why.
    ShutOff(String),
}

/// Whether "yes" in a column of an imported file means that the API key is enabled or disabled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StateColumn {
    /// "Yes" means that the imported API key is enabled, as in the columns `enabled` and `status`.
    Works,
    /// "Yes" or a time means that the imported API key is disabled, as in the columns `revoked` and
    /// `revoked_at`.
    IsShutOff,
}

const WORKING: &[&str] = &[
    "enabled",
    "enable",
    "active",
    "activated",
    "valid",
    "approved",
    "allowed",
    "live",
    "ok",
    "aktiv",
];
const SHUT_OFF: &[&str] = &[
    "disabled",
    "disable",
    "inactive",
    "deactivated",
    "invalid",
    "invalidated",
    "revoked",
    "blocked",
    "suspended",
    "deleted",
    "removed",
    "locked",
    "banned",
    "expired",
    "archived",
    "cancelled",
    "canceled",
    "terminated",
    "paused",
    "rejected",
    "denied",
    "frozen",
    "compromised",
    "inaktiv",
    "gesperrt",
];

/// The values that mean "yes", as databases write them, and spreadsheets in several languages.
const YES: &[&str] = &[
    "true",
    "t",
    "yes",
    "y",
    "1",
    "1.0",
    "-1",
    "on",
    "x",
    "wahr",
    "ja",
    "vrai",
    "oui",
    "verdadero",
];
const NO: &[&str] = &[
    "false", "f", "no", "n", "0", "0.0", "off", "falsch", "nein", "faux", "non", "falso",
];
const NOTHING: &[&str] = &[
    "",
    "none",
    "nil",
    "-",
    "0000-00-00",
    "0000-00-00 00:00:00",
    "0001-01-01t00:00:00z",
];

impl StateColumn {
    /// Whether an imported API key is enabled according to this value of the column. `None` if the
    /// value is not understood.
    pub(super) fn works(self, text: &str) -> Option<bool> {
        let word = &*text.to_lowercase();
        let is_time =
            || word.len() >= 8 && word.starts_with(|letter: char| letter.is_ascii_digit());

        match self {
            _ if WORKING.contains(&word) => Some(true),
            _ if SHUT_OFF.contains(&word) => Some(false),
            _ if YES.contains(&word) && (word, self) != ("-1", Self::Works) => {
                Some(self == Self::Works)
            }
            _ if NO.contains(&word) => Some(self == Self::IsShutOff),
            Self::IsShutOff if NOTHING.contains(&word) || config::null_words::is_null(text) => {
                Some(true)
            }
            Self::IsShutOff if is_time() => Some(false),
            _ => None,
        }
    }
}
