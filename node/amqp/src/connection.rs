//! Opens an AMQP connection with one session, authenticates, and attaches links.

use crate::{
    AmqpClient,
    failure::{AmqpFailure, ENDED, LibraryError},
    load_tls,
    service_bus::Authorization,
};
use actors::service::endpoint_list::LocatedEndpoint;
use config::{AmqpSignIn, Endpoint, EndpointProtocol};
use fe2o3_amqp::{
    Receiver, Sender, Session,
    connection::ConnectionHandle,
    link::receiver::CreditMode,
    sasl_profile::SaslProfile,
    session::SessionHandle,
    types::definitions::{ReceiverSettleMode, SenderSettleMode},
};
use outbound::upstream::{ConnectTarget, ConnectionPurpose};
use std::{fmt::Display, future::pending, time::Duration};
use tokio::{io, task::JoinSet, time::timeout};

/// The timeout of each AMQP operation for which no caller waits, such as connecting or signing in.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The AMQP idle timeout: the broker has to send something within this time, in milliseconds.
const SILENCE_MAX: u32 = 60_000;

const BUFFER: usize = 64 << 10;

/// An AMQP connection with its session. Dropping it closes the socket, also if the broker hangs.
pub(super) struct Connection {
    pub(super) transport: Transport,
    pub(super) session: SessionHandle<()>,
}

pub(super) struct Transport {
    /// Copies bytes between the socket and the AMQP library, whose tasks would otherwise keep the
    /// socket open.
    copying: JoinSet<()>,
    handle: ConnectionHandle<()>,
    authorization: Option<Authorization>,
}

impl AmqpClient<'_> {
    pub(super) async fn connect(&self) -> Result<Connection, AmqpFailure> {
        let settings = self.settings;
        let world = &*self.outbound.world;
        let tls = load_tls(settings, &self.outbound.system_roots, world)
            .map_err(|error| error.to_string())?;
        let located = LocatedEndpoint::from_configuration(Endpoint::new(
            tls.is_some(),
            settings.host.clone(),
            settings.port,
        ));

        let target = ConnectTarget::new(&located, EndpointProtocol::H1, self.name_servers());
        let mut dialed = target
            .dial(
                world,
                tls.as_ref(),
                ConnectionPurpose::Requests,
                STEP_TIMEOUT,
            )
            .await
            .map_err(|it| it.to_string())?;

        let (near, mut far) = io::duplex(BUFFER);
        let mut copying = JoinSet::new();
        copying.spawn(async move {
            _ = io::copy_bidirectional_with_sizes(&mut dialed.stream, &mut far, BUFFER, BUFFER)
                .await
        });

        let sasl = match &settings.sign_in {
            AmqpSignIn::Password { user, password } => SaslProfile::Plain {
                username: user.to_string(),
                password: password.reveal().into(),
            },
            AmqpSignIn::Anonymous | AmqpSignIn::SharedKey { .. } | AmqpSignIn::Token(_) => {
                SaslProfile::Anonymous
            }
        };

        let hostname = settings
            .virtual_host
            .as_ref()
            .map_or_else(|| settings.host.to_string(), |name| format!("vhost:{name}"));

        let container = format!("shoal-{}-{:08x}", self.node, world.random_u64() as u32);
        let builder = fe2o3_amqp::Connection::builder()
            .container_id(container)
            .hostname(&*hostname)
            .sasl_profile(sasl);
        let mut handle = step(
            "authenticating",
            builder
                .idle_time_out(SILENCE_MAX)
                .max_frame_size(BUFFER as u32)
                .open_with_stream(near),
        )
        .await?;

        let mut session = step("opening a session", Session::begin(&mut handle)).await?;
        let authorization = if self.is_service_bus {
            Some(self.authorize(&mut session).await?)
        } else {
            None
        };

        Ok(Connection {
            transport: Transport {
                copying,
                handle,
                authorization,
            },
            session,
        })
    }

    pub(super) async fn attach_sender(
        &self,
        connection: &mut Connection,
    ) -> Result<Sender, AmqpFailure> {
        let address = &*self.settings.address;
        let builder = Sender::builder()
            .name("shoal-sender")
            .target(address)
            .sender_settle_mode(SenderSettleMode::Unsettled);
        step(
            format!("sending to `{address}`"),
            builder.attach(&mut connection.session),
        )
        .await
    }

    /// Attaches a receiving link to `address`. It gets messages only after it has given credit.
    pub(super) async fn attach_receiver(
        &self,
        connection: &mut Connection,
        address: &str,
    ) -> Result<Receiver, AmqpFailure> {
        let mode = if self.is_service_bus {
            ReceiverSettleMode::Second
        } else {
            ReceiverSettleMode::First
        };

        let name = format!("shoal-receiver-{:016x}", self.outbound.world.random_u64());
        let builder = Receiver::builder()
            .name(name)
            .source(address)
            .credit_mode(CreditMode::Manual)
            .auto_accept(false);
        let builder = builder
            .sender_settle_mode(SenderSettleMode::Unsettled)
            .receiver_settle_mode(mode);

        step(
            format!("receiving from `{address}`"),
            builder.attach(&mut connection.session),
        )
        .await
    }

    /// Keeps renewing the AMQP connection's access token, if it has one, until the connection ends.
    /// Returns why it has ended.
    pub(super) async fn maintain(&self, connection: &mut Transport) -> AmqpFailure {
        let renewing = async {
            match &mut connection.authorization {
                Some(authorization) => self.stay_authorized(authorization).await,
                None => pending().await,
            }
        };

        tokio::select! {
            biased;
            closed = connection.handle.on_close() => match closed {
                Ok(()) => ENDED.to_string().into(),
                Err(error) => AmqpFailure::new(ENDED, &error),
            },
            _ = connection.copying.join_next() => ENDED.to_string().into(),
            why = renewing => why,
        }
    }
}

impl Connection {
    /// Closes the session and the connection. Returns once the broker has all that was sent.
    pub(super) async fn close(mut self) -> Result<(), AmqpFailure> {
        step("closing", self.session.end()).await?;
        step("closing", self.transport.handle.close()).await
    }
}

/// Runs an AMQP operation within `STEP_TIMEOUT`. A timeout or an error becomes a failure that names
/// the operation as `what`.
pub(super) async fn step<T, E: LibraryError>(
    what: impl Display,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, AmqpFailure> {
    let what = what.to_string();
    in_time(&what, work)
        .await?
        .map_err(|error| AmqpFailure::new(what, &error))
}

/// Runs an AMQP operation within `STEP_TIMEOUT`, and returns its result unexamined. Fails only on a
/// timeout.
pub(super) async fn in_time<T>(
    what: &str,
    work: impl Future<Output = T>,
) -> Result<T, AmqpFailure> {
    timeout(STEP_TIMEOUT, work)
        .await
        .map_err(|_| format!("{what}: timed out after {STEP_TIMEOUT:?}").into())
}
