//! Authenticates to Redis with a password or an access token. Tokens are sent the way Azure's Redis
//! expects Microsoft Entra ID tokens: the user name is the token's object id, and the password is
//! the token itself. Azure closes a connection whose token has expired, so `AUTH` is sent again
//! with each new token.

use super::{PROBE_INTERVAL, RedisDialer, log_change};
use crate::upstream_credentials::{TOKEN_WAIT, TokenFetcher, TokenKeeper};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use cluster::{World, log::LogLevel};
use config::{RedisConfig, RedisSentinel, RedisServer, Secret};
use real_world::address_guard::ConnectingPart;
use redis::{RedisConnectionInfo, RedisError, aio::MultiplexedConnection};
use serde_json::Value;
use std::{future::pending, sync::Arc};
use tokio::time::{sleep, timeout};

/// Authenticates Redis connections under one set of settings, with a password or with access
/// tokens.
#[derive(Clone, Copy)]
pub(super) struct SignIn<'a> {
    pub(super) settings: &'a RedisConfig,
    /// The access tokens for signing in. `None` without `credentials`.
    pub(super) tokens: Option<&'a TokenKeeper>,
    pub(super) world: &'a dyn World,
}

/// What a new connection sends in `AUTH` and `SELECT`.
pub(super) struct RedisLogin {
    user: Option<Arc<str>>,
    password: Option<Secret>,
    database: u16,
}

impl SignIn<'_> {
    pub(super) async fn fetch_tokens(self, dialer: RedisDialer<'_>) -> ! {
        let Some(tokens) = self.tokens else {
            pending::<!>().await
        };

        let RedisDialer {
            world,
            roots,
            upstreams,
            proxy,
        } = dialer;
        let name_servers = &upstreams.name_servers.for_part(ConnectingPart::Redis);
        let fetcher = TokenFetcher {
            holder: "[redis]",
            tokens,
            world,
            name_servers,
            proxy,
        };

        fetcher
            .run(|| {
                tokens.load_tls(
                    roots,
                    &|path| super::dialer::read_file(self.settings, world, path),
                    world.wall_time(),
                )
            })
            .await
    }

    /// Returns the user and the password or access token with which a new Redis connection
    /// authenticates. Fails if there is no usable token.
    pub(super) async fn login(self) -> Result<RedisLogin, String> {
        let Some(tokens) = self.tokens else {
            return Ok(RedisLogin {
                user: self.settings.user.clone(),
                password: self.settings.password.clone(),
                database: self.settings.database,
            });
        };

        let token = timeout(TOKEN_WAIT, tokens.next_token(None, self.world))
            .await
            .map_err(|_| {
                format!(
                    "cannot obtain an access token: {}",
                    tokens
                        .last_error()
                        .as_deref()
                        .unwrap_or("the token endpoint did not respond")
                )
            })?;

        self.token_login(token)
    }

    /// Authenticates a Redis connection again with each renewed access token. A refusal leaves the
    /// connection signed in as it was, so it stays in use.
    pub(super) async fn stay_signed_in(
        self,
        mut link: MultiplexedConnection,
        server: &RedisServer,
        login: RedisLogin,
    ) -> ! {
        let Some(tokens) = self.tokens else {
            pending::<!>().await
        };

        let (mut accepted, mut is_reported) = (login.password, false);
        loop {
            let token = tokens.next_token(accepted.as_ref(), self.world).await;
            match self.send_token(&mut link, &token).await {
                Ok(()) => (accepted, is_reported) = (Some(token), false),
                Err(why) => {
                    if !std::mem::replace(&mut is_reported, true) {
                        log_change(
                            self.world,
                            LogLevel::Warn,
                            server,
                            &format!("{why}; the connection keeps its previous token"),
                        );
                    }

                    sleep(PROBE_INTERVAL).await;
                }
            }
        }
    }

    /// Describes why signing in to Redis has failed, and triggers a renewal if an access token was
    /// refused. The server's error text is then left out, because it may quote the token.
    pub(super) fn failed(self, login: &RedisLogin, error: &RedisError) -> String {
        let (Some(tokens), Some(user), Some(token), Some(code)) =
            (self.tokens, &login.user, &login.password, error.code())
        else {
            return error.to_string();
        };

        tokens.token_refused(token, self.world.now());
        format!(
            "Redis rejected the token for user {user} ({code}); grant this identity access to the \
             Redis instance, and make sure the token is requested for Redis"
        )
    }

    async fn send_token(
        self,
        link: &mut MultiplexedConnection,
        token: &Secret,
    ) -> Result<(), String> {
        let login = self.token_login(token.clone())?;
        let sent = redis::cmd("AUTH")
            .arg(login.user.as_deref())
            .arg(token.reveal())
            .exec_async(link)
            .await;
        sent.map_err(|error| self.failed(&login, &error))
    }

    fn token_login(self, token: Secret) -> Result<RedisLogin, String> {
        let user = self
            .settings
            .user
            .clone()
            .or_else(|| object_id(token.reveal()));
        let user = user.ok_or(
            "the token has no object ID (`oid`) to use as the user name; set `user` in [redis]",
        )?;

        Ok(RedisLogin {
            user: Some(user),
            password: Some(token),
            database: self.settings.database,
        })
    }
}

impl RedisLogin {
    pub(super) fn at_sentinel(sentinel: &RedisSentinel) -> Self {
        Self {
            user: sentinel.user.clone(),
            password: sentinel.password.clone(),
            database: 0,
        }
    }

    pub(super) fn connection_info(&self) -> RedisConnectionInfo {
        let mut info = RedisConnectionInfo::default()
            .set_db(self.database.into())
            .set_skip_set_lib_name();
        if let Some(user) = &self.user {
            info = info.set_username(user);
        }
        if let Some(password) = &self.password {
            info = info.set_password(password.reveal());
        }

        info
    }
}

/// Returns the `oid` claim of a JWT without verifying the signature, which Redis does.
fn object_id(token: &str) -> Option<Arc<str>> {
    let claims = BASE64_URL_SAFE_NO_PAD
        .decode(token.split('.').nth(1)?.trim_end_matches('='))
        .ok()?;
    serde_json::from_slice::<Value>(&claims).ok()?["oid"]
        .as_str()
        .filter(|id| !id.is_empty())
        .map(Arc::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_is_the_object_id_of_a_token_that_has_one() {
        let jwt = |claims: &str| format!("e30.{}.c2ln", BASE64_URL_SAFE_NO_PAD.encode(claims));
        assert_eq!(
            object_id(&jwt(r#"{"sub":"a","oid":"1-2"}"#)).as_deref(),
            Some("1-2")
        );

        for token in [
            jwt(r#"{"sub":"a"}"#),
            jwt(r#"{"oid":""}"#),
            jwt("[]"),
            "opaque".into(),
            "a.?.c".into(),
        ] {
            assert_eq!(object_id(&token), None, "{token}");
        }
    }
}
