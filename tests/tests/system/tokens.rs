//! Signed tokens, with other programs.

mod issuer_keys;
