//! Sends a queue's messages to an AMQP 1.0 broker, and receives them from the broker.
//!
//! Sending and receiving each use a separate connection with one AMQP link. When the link ends for
//! any reason, the connection is closed and a new connection is opened.
//!
//! It takes the messages from `queues`, and its connections and credentials from `outbound`.

mod connection;
mod dead_letters;
mod failure;
mod messages;
mod receiving;
mod sending;
mod service_bus;

use cluster::{World, backoff::Backoff};
use config::{AmqpQueue, AmqpSignIn, EndpointProtocol, QueueConfig, QueueStore};
use failure::AmqpFailure;
use outbound::{
    Outbound,
    upstream_credentials::{TokenFetcher, TokenKeeper},
};
use queues::{BrokerStatus, Queue};
use real_world::{address_guard::ConnectingPart, resolve::NameServers};
use std::{
    future::pending,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};
use tls::{ReadFile, SystemRoots, TlsError, UpstreamTls};
use tokio::time::sleep;

/// The first wait between two attempts to connect to the broker. It doubles with each.
const RETRY_WAIT_MIN: Duration = Duration::from_millis(100);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(2);

/// An AMQP connection that ends after at least this long is reopened without backoff, and callers
/// wait for the new one.
const STABLE_AFTER: Duration = Duration::from_millis(500);

pub struct AmqpClient<'a> {
    outbound: &'a Outbound,
    queue: &'a Arc<Queue>,
    settings: &'a AmqpQueue,
    is_service_bus: bool,
    wait: Duration,
    /// The name by which the broker shows the connection.
    node: &'a str,
    tokens: Option<Arc<TokenKeeper>>,
}

/// Why an AMQP connection has ended, or why it could not be opened.
struct Ended {
    /// When the connection's link was attached, if it ever was.
    attached: Option<Instant>,
    why: AmqpFailure,
}

impl<'a> AmqpClient<'a> {
    /// Creates the AMQP client of a queue. Returns `None` for a queue of another type.
    pub fn new(
        outbound: &'a Outbound,
        queue: &'a Arc<Queue>,
        config: &'a QueueConfig,
        node: &'a str,
    ) -> Option<Self> {
        let (settings, is_service_bus) = (
            config.store.amqp()?,
            matches!(config.store, QueueStore::Servicebus(_)),
        );

        Some(Self {
            outbound,
            queue,
            settings,
            is_service_bus,
            wait: config.wait,
            node,
            tokens: token_keeper(settings, &*outbound.world),
        })
    }

    pub async fn run(&self, receives: bool) -> ! {
        // These futures are so large that their copies fill the stack of an unoptimised build.
        let sending = self.keep_connected(
            |status| &mut status.cannot_send,
            || Box::pin(self.send_messages()),
            || self.refuse_messages(),
        );

        let receiving = self.keep_connected(
            |status| &mut status.cannot_receive,
            || Box::pin(self.receive_messages()),
            pending,
        );

        tokio::select! {
            biased;
            never = self.fetch_tokens() => never,
            never = sending => never,
            never = receiving, if receives => never,
        }
    }

    async fn keep_connected<C: Future<Output = Ended>, W: Future<Output = !>>(
        &self,
        is_down: fn(&mut BrokerStatus) -> &mut bool,
        connect: impl Fn() -> C,
        while_down: impl Fn() -> W,
    ) -> ! {
        let (mut retries, world) = (
            Backoff::new(RETRY_WAIT_MIN, RETRY_WAIT_MAX),
            &self.outbound.world,
        );

        loop {
            let Ended { attached, why } = connect().await;

            // Service Bus ends a link that has been idle for ten minutes.
            if !why.is_forced_detach {
                self.queue.report(format!(
                    "broker {}:{}: {}",
                    self.settings.host, self.settings.port, why.message
                ));
            }

            if attached.is_some_and(|since| world.now() - since >= STABLE_AFTER) {
                retries.reset();
                continue;
            }

            self.queue.update_broker(|status| *is_down(status) = true);
            tokio::select! {
                biased;
                () = sleep(retries.next_delay_with_jitter(world.random_u64())) => {}
                never = while_down() => return never,
            }
        }
    }

    async fn fetch_tokens(&self) -> ! {
        let Some(tokens) = &self.tokens else {
            pending::<!>().await
        };

        let (
            Outbound {
                world,
                system_roots,
                proxy,
                ..
            },
            holder,
        ) = (self.outbound, format!("queue {}", self.queue.name));
        let fetcher = TokenFetcher {
            holder: &holder,
            tokens,
            world: &**world,
            name_servers: &self.name_servers(),
            proxy,
        };

        fetcher
            .run(|| {
                tokens.load_tls(
                    system_roots,
                    &|path| read_file(self.settings, &**world, path),
                    world.wall_time(),
                )
            })
            .await
    }

    fn name_servers(&self) -> NameServers {
        self.outbound
            .upstreams
            .name_servers
            .for_part(ConnectingPart::Queue(self.queue.name.clone()))
    }
}

impl From<AmqpFailure> for Ended {
    fn from(why: AmqpFailure) -> Self {
        Self {
            attached: None,
            why,
        }
    }
}

/// Checks that the TLS certificates and keys in an AMQP queue's settings can be loaded. Blocks.
pub fn check_files(
    settings: &AmqpQueue,
    roots: &SystemRoots,
    world: &dyn World,
) -> Result<(), TlsError> {
    load_tls(settings, roots, world)?;
    let read: ReadFile<'_> = &|path| read_file(settings, world, path);
    token_keeper(settings, world).map_or(Ok(()), |tokens| {
        tokens.load_tls(roots, read, world.wall_time()).map(drop)
    })
}

fn token_keeper(settings: &AmqpQueue, world: &dyn World) -> Option<Arc<TokenKeeper>> {
    let AmqpSignIn::Token(credentials) = &settings.sign_in else {
        return None;
    };
    TokenKeeper::new(credentials, None, world.now())
}

fn load_tls(
    settings: &AmqpQueue,
    roots: &SystemRoots,
    world: &dyn World,
) -> Result<Option<UpstreamTls>, TlsError> {
    let load = |tls| {
        UpstreamTls::load(
            tls,
            EndpointProtocol::H1,
            roots,
            &|path| read_file(settings, world, path),
            world.wall_time(),
        )
    };

    settings.tls.as_ref().map(load).transpose()
}

fn read_file(settings: &AmqpQueue, world: &dyn World, path: &Path) -> std::io::Result<Vec<u8>> {
    settings
        .carried
        .read(path)
        .unwrap_or_else(|| world.disk().read(path))
}
