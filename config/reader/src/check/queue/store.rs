//! Checks where a queue stores its messages, and the settings for connecting to its broker.

use crate::{
    check::{credentials, route::span_of, service::endpoint_tls},
    file::{ConfigReader, credentials::CredentialsKind, queue::QueueTable},
};
use QueueKind::{Amqp, Disk, Redis, Servicebus};
use config::{
    AmqpQueue, AmqpSignIn, EndpointTls, QueueKind, QueueStore, Secret, percent,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::Uri;
use std::sync::Arc;

const AMQP_PORT: u16 = 5672;
const AMQPS_PORT: u16 = 5671;

struct Broker {
    host: Arc<str>,
    port: u16,
    has_tls: bool,
    /// The name of the queue or exchange within the broker, which AMQP calls its address.
    address: Arc<str>,
}

pub(super) fn store(
    name: &str,
    table: &Spanned<QueueTable>,
    r: &mut ConfigReader<'_>,
) -> Option<QueueStore> {
    report_keys_of_other_types(table, r);

    match table.r#type.value {
        Disk if !r.has_state_dir => {
            let problem = r.problems.error(
                codes::MISSING_KEY,
                table.at,
                "a disk queue requires `state_dir`",
            );
            problem.help("add `state_dir = \"/var/lib/shoal\"` to [node], on persistent storage");
            None
        }
        Disk if table.deliver.is_none() => {
            missing(table, "deliver", "`deliver = { service = \"NAME\" }`", r)
        }
        Disk => Some(QueueStore::Disk {
            size: table.size.value.0,
        }),
        Redis => Some(QueueStore::Redis {
            length: table.length.get(),
        }),
        Amqp => amqp(table, r).map(QueueStore::Amqp),
        Servicebus => service_bus(name, table, r).map(QueueStore::Servicebus),
    }
}

fn report_keys_of_other_types(table: &QueueTable, r: &mut ConfigReader<'_>) {
    let written = |key, at| table.meta.is_written(key).then_some(at);
    // Each key, its location if it is written, and the types of queue that have it.
    let keys: [(&str, Option<Span>, &[QueueKind]); 12] = [
        ("size", written("size", table.size.at), &[Disk]),
        ("length", written("length", table.length.at), &[Redis]),
        (
            "secret",
            written("secret", table.secret.at),
            &[Amqp, Servicebus, Redis],
        ),
        ("url", span_of(&table.url), &[Amqp, Servicebus]),
        ("tls", span_of(&table.tls), &[Amqp, Servicebus]),
        ("user", span_of(&table.user), &[Amqp]),
        ("password", span_of(&table.password), &[Amqp]),
        ("virtual_host", span_of(&table.virtual_host), &[Amqp]),
        (
            "broker_keeps_dead_letters",
            written(
                "broker_keeps_dead_letters",
                table.broker_keeps_dead_letters.at,
            ),
            &[Amqp],
        ),
        ("credentials", span_of(&table.credentials), &[Servicebus]),
        (
            "connection_string",
            span_of(&table.connection_string),
            &[Servicebus],
        ),
        ("entity", span_of(&table.entity), &[Servicebus]),
    ];

    for (key, at, kinds) in keys {
        let Some(at) = at else { continue };
        if kinds.contains(&table.r#type.value) {
            continue;
        }

        let message = format!(
            "`{key}` does not apply to queues of type `{}`",
            table.r#type.value.as_str()
        );
        r.problems
            .error(codes::EXCLUSIVE_KEYS, at, message)
            .help(format!(
                "remove `{key}`, or set `type = \"{}\"`",
                kinds[0].as_str()
            ));
    }
}

/// Reports a key that this type of queue needs, and returns `None`.
fn missing<T>(
    table: &Spanned<QueueTable>,
    key: &str,
    example: &str,
    r: &mut ConfigReader<'_>,
) -> Option<T> {
    if !r.texts.is_damaged(table.at) {
        let message = format!(
            "missing required key `{key}` in this `{}` queue",
            table.r#type.value.as_str()
        );
        r.problems
            .error(codes::MISSING_KEY, table.at, message)
            .help(format!("add {example}"));
    }

    None
}

fn amqp(table: &Spanned<QueueTable>, r: &mut ConfigReader<'_>) -> Option<Box<AmqpQueue>> {
    let Some(url) = &table.url else {
        return missing(
            table,
            "url",
            "`url = \"amqps://rabbit.internal/queues/orders\"`",
            r,
        );
    };

    let mut broker = broker_of_url(url, r)?;
    broker.address = amqp_address(broker.address, table, url.at, r);

    let sign_in = match (&table.user, &table.password) {
        (Some(user), Some(password)) => AmqpSignIn::Password {
            user: Arc::clone(&user.text),
            password: password.value.clone(),
        },
        (Some(_), None) => {
            return missing(
                table,
                "password",
                "`password = { env = \"AMQP_PASSWORD\" }`",
                r,
            );
        }
        (None, Some(_)) => return missing(table, "user", "`user = \"gateway\"`", r),
        (None, None) => AmqpSignIn::Anonymous,
    };

    if let Some(deliver) = &table.deliver
        && !table.broker_keeps_dead_letters.value
        && !r.has_state_dir
    {
        let message = "`state_dir` is not set, so dead letters would be lost";
        let help = "add `state_dir = \"/var/lib/shoal\"` to [node], or give the queue a dead-letter \
                    exchange and set `broker_keeps_dead_letters = true`";
        r.problems
            .error(codes::NO_STATE_DIR, deliver.at, message)
            .help(help);
    }

    queue_at(broker, sign_in, table, r)
}

/// Checks the queue or exchange that `url` ends with, and returns it in the form that the broker
/// expects.
fn amqp_address(
    address: Arc<str>,
    table: &QueueTable,
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Arc<str> {
    let Some((first_segment, _)) = address.split_once('/') else {
        warn_of_bare_address(&address, at, r);
        return address;
    };

    let is_exchange = matches!(first_segment, "exchanges" | "exchange");
    if is_exchange && table.deliver.is_some() {
        let message = "`deliver` requires a queue to consume from, but `url` points to an AMQP \
                       exchange";
        let help = "end the URL with /queues/NAME, or move `deliver` to a second [queue.NAME] that \
                    points to a queue";
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help(help);
        return address;
    }

    // RabbitMQ's addresses begin with a slash, as in `/queues/orders`.
    let is_of_rabbitmq = is_exchange || matches!(first_segment, "queues" | "queue" | "amq");
    if is_of_rabbitmq {
        format!("/{address}").into()
    } else {
        address
    }
}

/// Warns of an address such as `orders`, which does not say whether it is a queue or an exchange.
fn warn_of_bare_address(address: &str, at: Span, r: &mut ConfigReader<'_>) {
    let message = format!(
        "RabbitMQ may auto-create a queue for address `{address}`, even if the name is mistyped"
    );
    let help = format!(
        "for RabbitMQ, end the URL with /queues/{address}; other brokers accept the address as is"
    );
    r.problems
        .warning(codes::BARE_ADDRESS, at, message)
        .help(help);
}

fn service_bus(
    name: &str,
    table: &Spanned<QueueTable>,
    r: &mut ConfigReader<'_>,
) -> Option<Box<AmqpQueue>> {
    if let Some(text) = &table.connection_string {
        return service_bus_by_connection_string(name, text, table, r);
    }

    let Some(url) = &table.url else {
        return missing(
            table,
            "url",
            "`url` and `credentials`, or `connection_string`",
            r,
        );
    };

    let broker = broker_of_url(url, r)?;
    if let Some(entity) = &table.entity {
        r.problems
            .error(
                codes::EXCLUSIVE_KEYS,
                entity.at,
                "`entity` cannot be used with `url`, which already includes the entity",
            )
            .help("remove `entity`")
            .also(url.at);
    }

    let example = "`credentials = { type = \"azure_managed_identity\", resource = \
                   \"https://servicebus.azure.net\" }`";
    let Some(written) = &table.credentials else {
        return missing(table, "credentials", example, r);
    };

    if let Some(kind) = &written.r#type
        && matches!(kind.value, CredentialsKind::Basic | CredentialsKind::Header)
    {
        let message = format!(
            "credentials of type `{}` cannot be used with Service Bus, which requires an access \
             token",
            kind.value.as_str()
        );
        r.problems
            .error(codes::EXCLUSIVE_KEYS, kind.at, message)
            .help(format!("use {example}"));
        return None;
    }

    let credentials = credentials::credentials(written, r)?;
    queue_at(broker, AmqpSignIn::Token(Box::new(credentials)), table, r)
}

fn service_bus_by_connection_string(
    name: &str,
    text: &Spanned<Secret>,
    table: &QueueTable,
    r: &mut ConfigReader<'_>,
) -> Option<Box<AmqpQueue>> {
    if let Some(at) = span_of(&table.url).or(span_of(&table.credentials)) {
        let message = "`connection_string` cannot be combined with `url` or `credentials`";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, at, message)
            .help("use either `connection_string`, or `url` and `credentials`")
            .also(text.at);
    }

    let entity = table.entity.as_ref().map(|entity| &*entity.value);
    match read_connection_string(text.reveal(), entity, name) {
        Ok((broker, sign_in)) => {
            r.permit_address(&broker.host, broker.port, text.at)?;
            queue_at(broker, sign_in, table, r)
        }
        Err(why) => {
            let message = format!("invalid connection string: {why}");
            let help = "use the form Endpoint=sb://NAMESPACE.servicebus.windows.net/;\
                        SharedAccessKeyName=NAME;SharedAccessKey=KEY";
            r.problems
                .error(codes::BAD_TEXT, text.at, message)
                .help(help);
            None
        }
    }
}

/// Joins a broker and the way to sign in to it with the keys that both types of broker have.
fn queue_at(
    broker: Broker,
    sign_in: AmqpSignIn,
    table: &QueueTable,
    r: &mut ConfigReader<'_>,
) -> Option<Box<AmqpQueue>> {
    let Broker {
        host,
        port,
        has_tls,
        address,
    } = broker;

    let tls = match &table.tls {
        Some(tls) if !has_tls => {
            r.problems
                .error(
                    codes::NO_EFFECT,
                    tls.at,
                    "`tls` has no effect: the broker connection does not use TLS",
                )
                .help("use an amqps:// URL");
            None
        }
        Some(tls) => Some(endpoint_tls(tls, tls.at, r)?),
        None => has_tls.then_some(EndpointTls::default()),
    };

    let broker_ca = table.tls.as_ref().and_then(|tls| tls.ca.as_ref());
    let token_ca = table
        .credentials
        .as_ref()
        .and_then(|credentials| credentials.ca.as_ref());
    let ca_files = broker_ca.into_iter().chain(token_ca);

    // With the contents of its CA files, the queue counts as changed when one of them changes.
    let carried = r.carried.only(ca_files.map(|file| &file.value.0));

    let virtual_host = table
        .virtual_host
        .as_ref()
        .map(|name| Arc::clone(&name.value));

    Some(Box::new(AmqpQueue {
        host,
        port,
        tls,
        address,
        virtual_host,
        sign_in,
        broker_keeps_dead_letters: table.broker_keeps_dead_letters.value,
        carried,
    }))
}

fn broker_of_url(url: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<Broker> {
    const NOT_A_BROKER: &str = "expected the address of an AMQP broker";

    if url.contains('@') {
        r.texts.mark_secret(url.at);
        r.problems
            .error(
                codes::BAD_ADDRESS,
                url.at,
                "`url` must not contain a username or password",
            )
            .help("set `user` and `password` instead");
        return None;
    }

    let Some((scheme, broker)) = scheme_and_broker(url) else {
        return bad_url(url, NOT_A_BROKER, r);
    };
    r.permit_address(&broker.host, broker.port, url.at)?;

    if broker.address.is_empty() {
        return bad_url(url, "missing queue name", r);
    }
    if !matches!(&*scheme, "amqp" | "amqps" | "sb") {
        return bad_url(url, NOT_A_BROKER, r);
    }

    Some(broker)
}

/// Parses a URL without a query. The scheme is returned in lower case, and is not checked.
fn scheme_and_broker(url: &str) -> Option<(String, Broker)> {
    let url = url.parse::<Uri>().ok()?;
    if url.query().is_some() {
        return None;
    }

    let scheme = url.scheme_str().unwrap_or_default().to_ascii_lowercase();
    let has_tls = scheme != "amqp";
    let broker = broker_at(&url, has_tls, url.path().trim_matches('/'))?;
    Some((scheme, broker))
}

/// Reports why `url` cannot be used, and returns `None`.
fn bad_url(url: &Spanned<Arc<str>>, why: &str, r: &mut ConfigReader<'_>) -> Option<Broker> {
    let help = "use a URL such as \"amqps://rabbit.internal/queues/orders\" or \
                \"amqps://NAMESPACE.servicebus.windows.net/orders\"";
    r.problems
        .error(
            codes::BAD_ADDRESS,
            url.at,
            format!("invalid broker URL `{}`: {why}", url.value),
        )
        .help(help);

    None
}

fn broker_at(url: &Uri, has_tls: bool, address: &str) -> Option<Broker> {
    let host = url.host()?.trim_matches(['[', ']']);

    // The last colon of `[::1]` is part of the host.
    let has_port = url
        .authority()?
        .as_str()
        .rsplit_once(':')
        .is_some_and(|(_, after)| !after.ends_with(']'));

    let port = if has_port {
        url.port_u16()?
    } else if has_tls {
        AMQPS_PORT
    } else {
        AMQP_PORT
    };

    // An address with a slash is one of RabbitMQ's, which decodes percent escapes itself.
    let address = if address.contains('/') {
        address.into()
    } else {
        percent::decode_strictly(address)?.into()
    };

    (!host.is_empty()).then(|| Broker {
        host: host.into(),
        port,
        has_tls,
        address,
    })
}

/// Parses a Service Bus connection string. The error quotes nothing of the string.
fn read_connection_string(
    text: &str,
    entity: Option<&str>,
    queue_name: &str,
) -> Result<(Broker, AmqpSignIn), &'static str> {
    let endpoint = field(text, "Endpoint").ok_or("missing `Endpoint`")?;
    let entity_path = field(text, "EntityPath");
    if let (Some(entity), Some(path)) = (entity, entity_path)
        && !entity.eq_ignore_ascii_case(path)
    {
        return Err("`EntityPath` does not match `entity`");
    }

    let name = field(text, "SharedAccessKeyName");
    let key = field(text, "SharedAccessKey");
    let (Some(name), Some(key)) = (name, key) else {
        return Err("`SharedAccessKeyName` and `SharedAccessKey` are required");
    };
    let sign_in = AmqpSignIn::SharedKey {
        name: name.into(),
        key: Secret::new(key),
    };

    let is_emulator = field(text, "UseDevelopmentEmulator")
        .is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let address = entity_path.or(entity).unwrap_or(queue_name);
    let url = endpoint.parse::<Uri>().ok();
    let broker = url
        .and_then(|url| broker_at(&url, !is_emulator, address))
        .ok_or("`Endpoint` is not a valid URL")?;

    Ok((broker, sign_in))
}

/// Returns the value of a field of a connection string, unless it is empty.
fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let mut pairs = text.split(';').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim()).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_string_is_read_in_any_letter_case_and_order_and_with_spaces() {
        let read = |text: &str, entity| {
            read_connection_string(text, entity, "table").map(|(it, sign_in)| {
                assert_eq!(
                    sign_in,
                    AmqpSignIn::SharedKey {
                        name: "n".into(),
                        key: Secret::new("k+/=")
                    }
                );

                format!("{} {} {} {}", it.host, it.port, it.has_tls, it.address)
            })
        };

        let key = "SharedAccessKeyName=n;SharedAccessKey=k+/=";
        assert_eq!(
            read(&format!("Endpoint=sb://a.example/;{key}"), None).as_deref(),
            Ok("a.example 5671 true table")
        );
        assert_eq!(
            read(
                &format!("{key}; endpoint = sb://a ;ENTITYPATH=b/c;\r\n"),
                None
            )
            .as_deref(),
            Ok("a 5671 true b/c")
        );
        assert_eq!(
            read(
                &format!("Endpoint=sb://[::1]:9;{key};UseDevelopmentEmulator=True"),
                Some("e")
            )
            .as_deref(),
            Ok("::1 9 false e")
        );

        for text in [
            key,
            "Endpoint=sb://a",
            &format!("Endpoint=sb://a:x;{key}"),
            &format!("Endpoint=sb://a;{key};EntityPath=b"),
        ] {
            assert!(read(text, Some("e")).is_err(), "{text}");
        }
    }
}
