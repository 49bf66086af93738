//! Checks `[redis]`.

use super::{credentials, limit, route::span_of, service::client_identity};
use crate::file::{
    ConfigReader, credentials::CredentialsKind, endpoint::is_authority, limit::RedisTable,
};
use config::{
    RedisConfig, RedisSentinel, RedisServer, UpstreamCredentials, problem::codes,
    source_text::Spanned,
};

use std::sync::Arc;

/// Default port of Redis.
const PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

fn server(address: &Spanned<Arc<str>>, default_port: u16, r: &mut ConfigReader<'_>) -> RedisServer {
    let written = &*address.value;
    if !is_authority(written) {
        // Hosting platforms hand out URLs with a password, so the address is not quoted.
        if written.contains('@') {
            r.texts.mark_secret(address.at);
        }

        r.problems
            .error(codes::BAD_ADDRESS, address.at, "invalid Redis address")
            .help(
                "use the form HOST:PORT, for example \"redis.internal:6379\"; `user`, `password` and \
                 `tls` are separate keys",
            );
    }

    // The last colon of an IPv6 address without brackets does not begin a port.
    let (host, port) = match written.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
            (host, port.parse().unwrap_or(default_port))
        }
        _ => (written, default_port),
    };

    let host = host.trim_matches(['[', ']']).into();

    // If the address is not permitted, this records an error, and `redis` then returns `None`.
    let _ = r.permit_address(&host, port, address.at);
    RedisServer { host, port }
}

/// Checks `credentials` of `[redis]`, and returns them. The node fetches the tokens for Redis with
/// them.
fn token_credentials(table: &RedisTable, r: &mut ConfigReader<'_>) -> Option<UpstreamCredentials> {
    let written = table.credentials.as_ref()?;
    if let Some(password) = &table.password {
        let problem = r.problems.error(
            codes::EXCLUSIVE_KEYS,
            written.at,
            "`credentials` and `password` are mutually exclusive",
        );
        problem.help("remove one of them").also(password.at);
    }

    let kind = written.r#type.as_ref()?;
    if matches!(kind.value, CredentialsKind::Basic | CredentialsKind::Header) {
        let message = format!(
            "credentials of type `{}` apply only to HTTP services and cannot be used with Redis",
            kind.value.as_str()
        );
        r.problems
            .error(codes::EXCLUSIVE_KEYS, kind.at, message)
            .help("set `user` and `password` directly in [redis]");
        return None;
    }

    credentials::credentials(written, r)
}

fn sentinel(table: &RedisTable, r: &mut ConfigReader<'_>) -> Option<RedisSentinel> {
    const HELP: &str = "use the name from `sentinel monitor` in sentinel.conf, for example \
                        `sentinel = \"mymaster\"`";

    let user = &table.sentinel_user;
    let password = &table.sentinel_password;

    let Some(name) = &table.sentinel else {
        if let Some(at) = span_of(password).or(span_of(user))
            && table.meta.has_valid(&["sentinel"])
        {
            r.problems
                .error(
                    codes::MISSING_KEY,
                    at,
                    "`sentinel_user` and `sentinel_password` require `sentinel`",
                )
                .help(HELP);
        }

        return None;
    };

    if name.value.is_empty() || name.value.contains(char::is_whitespace) {
        r.problems
            .error(
                codes::BAD_TEXT,
                name.at,
                "`sentinel` must not be empty or contain whitespace",
            )
            .help(HELP);
    }

    if let (Some(user), None) = (user, password) {
        r.problems
            .error(
                codes::NO_EFFECT,
                user.at,
                "`sentinel_user` has no effect without a password",
            )
            .help("add `sentinel_password`");
    }

    Some(RedisSentinel {
        name: name.value.clone(),
        user: user.as_deref().cloned(),
        password: password.as_deref().cloned(),
    })
}

pub(super) fn redis(table: Spanned<RedisTable>, r: &mut ConfigReader<'_>) -> Option<RedisConfig> {
    let errors = r.problems.errors();
    let Spanned { value: table, at } = table;
    let is_readable = table.meta.has_valid(&["cert", "key"]) && !r.texts.is_damaged(at);
    let identity = client_identity(
        table.cert.as_ref(),
        table.key.as_ref(),
        is_readable.then_some(at),
        r,
    );

    let credentials = token_credentials(&table, r);
    let sentinel = sentinel(&table, r);
    let address = table.address.as_ref()?;
    if address.value.0.is_empty() {
        r.problems
            .error(codes::EMPTY, address.at, "`address` must not be empty")
            .help("add an address, for example `address = \"redis.internal:6379\"`");
    }

    let default_port = if sentinel.is_some() {
        SENTINEL_PORT
    } else {
        PORT
    };
    let servers = address
        .value
        .0
        .iter()
        .map(|written| server(written, default_port, r))
        .collect();

    if table.prefix.value.is_empty() || table.prefix.value.contains(['{', '}']) {
        let message = "`prefix` must not be empty or contain braces, which Redis Cluster uses for \
                       hash tags";
        r.problems
            .error(codes::BAD_TEXT, table.prefix.at, message)
            .help("use a plain name, for example `prefix = \"shoal\"`");
    }

    report_unused_keys(&table, r);

    // Called only for the error that it reports if `wait` is too long.
    limit::is_wait_allowed(&table.wait, r);

    // With the contents of its CA files, `[redis]` counts as changed when one of them changes.
    let token_ca = table
        .credentials
        .iter()
        .filter_map(|credentials| credentials.ca.as_ref());
    let carried = r
        .carried
        .only(table.ca.iter().chain(token_ca).map(|file| &file.value.0));

    (r.problems.errors() == errors).then(|| RedisConfig {
        carried,
        servers,
        sentinel,
        tls: table.tls.value,
        ca: table.ca.map(|file| file.value.0),
        identity,
        user: table.user.map(|user| user.value),
        password: table.password.map(|password| password.value),
        credentials,
        prefix: table.prefix.value,
        database: u16::try_from(table.database.get::<u32>()).unwrap_or_default(),
        wait: table.wait.value,
    })
}

fn report_unused_keys(table: &RedisTable, r: &mut ConfigReader<'_>) {
    if let Some(at) = span_of(&table.ca).or(span_of(&table.cert))
        && !table.tls.value
    {
        r.problems
            .error(
                codes::NO_EFFECT,
                at,
                "`ca` and `cert` have no effect, because TLS is disabled",
            )
            .help("set `tls = true`");
    }

    if let Some(user) = table.user.as_ref()
        && table.password.is_none()
        && table.credentials.is_none()
    {
        r.problems
            .error(
                codes::NO_EFFECT,
                user.at,
                "`user` has no effect without a password",
            )
            .help("add `password`");
    }
}
