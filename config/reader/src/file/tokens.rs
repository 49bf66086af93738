//! The table `[tokens]`.

use super::{reader::SharedStr, section::section};
use std::time::Duration;

section! {
    /// Tokens that this cluster issues to its own clients and users, on listeners with
    /// `serve = ["auth"]`. Routes accept them with a provider that has `issuer = "cluster"`.
    TokensTable {
        /// Path of the token endpoint, at which callers get tokens. `/revoke` and `/introspect` are
        /// below it.
        path: SharedStr = "/auth",
        /// Issuer URL that is written to the `iss` claim of tokens, such as
        /// `https://api.example.com`. Default: the scheme and host that the caller used. Set it if
        /// services behind shoal verify tokens themselves and callers use several host names.
        issuer: SharedStr as HttpsUrl,
        /// Audience that is written to the `aud` claim of tokens. Default: the issuer.
        audience: SharedStr,
        /// How long an issued token is valid, from one minute to one day. A shorter lifetime limits
        /// the damage from a stolen token.
        lifetime: Duration = "15m",
        /// Whether users can get tokens with their name and password (the OAuth password grant).
        /// Programs should use their own client secret instead.
        password_grant: bool = false,
    }
}
