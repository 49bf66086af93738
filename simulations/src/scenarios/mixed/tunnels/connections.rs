//! The callers and endpoints of tunnels. Both ends of a connection follow one script, compare each
//! byte that they read with what the other end has to write, and record the outcome.

use super::{
    super::{
        NODES,
        calls::Place,
        ledger::{NEVER, SharedLedger},
        promises::Promise,
    },
    NAMES_PORT, RAW_PORT, RETIRED_NAME, SERVER_NAMES, Target,
};
use crate::{rng::SeededRng, shim};
use std::{
    fmt, io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
        BufReader, split,
    },
    sync::Notify,
    task::spawn_local,
    time::{sleep, timeout},
};
use turmoil::net::{TcpListener, TcpStream};

/// How long both ends of a quiet connection are silent after their first piece.
const SILENCE: Duration = Duration::from_secs(4);

/// How long an end waits beyond the time that its script takes.
const PATIENCE: Duration = Duration::from_secs(5);

/// The size of a piece that a node cannot relay at once.
const LARGE_PIECE: usize = 70_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Party {
    Caller,
    Endpoint,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// This end half-closes, and the other writes its last piece once it has seen that.
    CallerFirst,
    EndpointFirst,
    /// The caller drops the connection in place of its last piece.
    Abandoned,
}

/// What both ends do: each writes a piece, one more after each pause, and a last one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Script {
    pub(crate) piece: usize,
    pub(crate) pauses: u32,
    pub(crate) pause: Duration,
    pub(crate) is_quiet: bool,
    pub(crate) ending: Ending,
}

/// What one end has seen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leg {
    pub(crate) from: Duration,
    pub(crate) until: Duration,
    pub(crate) outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// It has read all bytes and then the end, and has written all of its own.
    Complete,
    /// The connection has ended early.
    Cut,
    /// It has read a byte that the other end has not written there.
    Garbled,
    /// Neither the next byte nor the end has come.
    Stalled,
}

#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) number: usize,
    pub(crate) node: usize,
    pub(crate) from: Place,
    pub(crate) server_name: &'static str,
    pub(crate) script: Script,
    /// Whether the tunnel's limits must have room for it.
    pub(crate) is_within_limits: bool,
    /// The caller's address, once a node has accepted the connection.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) caller: Leg,
    pub(crate) endpoint: Option<(Target, Leg)>,
}

impl Script {
    fn draw(rng: &mut SeededRng) -> Self {
        let is_large = rng.one_in(40);
        let endings = [
            Ending::CallerFirst,
            Ending::CallerFirst,
            Ending::EndpointFirst,
            Ending::EndpointFirst,
            Ending::Abandoned,
        ];

        Self {
            piece: if is_large {
                LARGE_PIECE
            } else {
                1 + rng.below(200)
            },
            pauses: rng.between(0..=if is_large { 1 } else { 12 }) as u32,
            pause: rng.millis(100..=1_200),
            is_quiet: rng.one_in(6),
            ending: *rng.pick(&endings),
        }
    }

    pub(crate) fn lasts(&self) -> Duration {
        self.pause * self.pauses + SILENCE * u32::from(self.is_quiet)
    }
}

impl Leg {
    fn begin() -> Self {
        Self {
            from: shim::elapsed(),
            until: NEVER,
            outcome: Outcome::Stalled,
        }
    }
}

impl Connection {
    pub(crate) fn new(node: usize, server_name: &'static str, script: Script) -> Self {
        Self {
            number: 0,
            node,
            from: Place::Office,
            server_name,
            script,
            is_within_limits: false,
            address: None,
            caller: Leg::begin(),
            endpoint: None,
        }
    }

    /// Returns all that one end writes. No two connections or directions have the same bytes.
    fn bytes_of(&self, party: Party) -> Vec<u8> {
        let mut rng = SeededRng::named(self.number as u64, &format!("{party:?}"));
        let length = self.script.piece * (self.script.pauses as usize + 2);
        let mut bytes = Vec::with_capacity(length + 8);
        while bytes.len() < length {
            bytes.extend_from_slice(&rng.draw().to_le_bytes());
        }

        bytes.truncate(length);
        bytes
    }

    /// Returns what one end writes before its pieces.
    fn opening_of(&self, party: Party) -> Vec<u8> {
        if party == Party::Caller && !self.server_name.is_empty() {
            client_hello(self.server_name)
        } else {
            Vec::new()
        }
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "t{} from {:?} for `{}` at {}",
            self.number, self.from, self.server_name, NODES[self.node]
        )
    }
}

/// Returns a ClientHello of TLS 1.2. A TLS library would put keys into it that do not come from the
/// seed.
fn client_hello(server_name: &str) -> Vec<u8> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let name = [&[0][..], &sized(server_name.as_bytes())].concat();
    let server_name = [&[0, 0][..], &sized(&sized(&name))].concat();
    let signature_algorithms = [&[0, 13][..], &sized(&sized(&[4, 3]))].concat();

    let (version, random, no_session, no_compression) = ([3, 3], [7; 32], [0], [1, 0]);
    let body = [
        &version[..],
        &random,
        &no_session,
        &sized(&[0xc0, 0x2b]),
        &no_compression,
        &sized(&[server_name, signature_algorithms].concat()),
    ];

    let message = [&[1, 0][..], &sized(&body.concat())].concat();
    [&[22, 3, 1][..], &sized(&message)].concat()
}

/// Opens connections to the nodes that are ready, for as long as the ledger says.
pub(crate) async fn keep_connecting(ledger: SharedLedger, seed: u64, from: Place) {
    let mut rng = SeededRng::named(seed, &format!("connections from {from:?}"));
    let [raw, db, apps] = SERVER_NAMES;
    loop {
        sleep(match from {
            Place::Office => rng.millis(100..=400),
            Place::Street => rng.millis(200..=800),
        })
        .await;

        let ready = ledger.lock().ready_nodes();
        if !ledger.lock().are_tunnels_used || ready.is_empty() {
            continue;
        }

        let server_name = *rng.pick(&[raw, raw, db, db, apps, RETIRED_NAME]);
        let connection = Connection::new(*rng.pick(&ready), server_name, Script::draw(&mut rng));
        spawn_local(hold(ledger.clone(), Connection { from, ..connection }));
    }
}

/// Opens a connection from the host that runs this, and plays the caller's part.
pub(crate) async fn hold(ledger: SharedLedger, mut connection: Connection) {
    let trace = ledger.lock().trace.clone();
    connection.number = ledger.lock().connections.len();
    ledger.lock().connections.push(connection.clone());
    trace.line(
        "caller",
        format_args!("{connection}: {:?}", connection.script),
    );

    let port = match connection.server_name {
        "" => RAW_PORT,
        _ => NAMES_PORT,
    };
    let connecting = TcpStream::connect((NODES[connection.node], port));
    let outcome = match timeout(PATIENCE, connecting).await {
        Ok(Ok(stream)) => {
            ledger.lock().connections[connection.number].address = stream.local_addr().ok();
            play(stream, &connection, Party::Caller).await
        }
        _ => Outcome::Cut,
    };

    trace.line("caller", format_args!("t{} {outcome:?}", connection.number));
    let leg = &mut ledger.lock().connections[connection.number].caller;
    (leg.until, leg.outcome) = (shim::elapsed(), outcome);
}

/// Starts the endpoints of all tunnels on the host that runs this.
pub(crate) async fn start_endpoints(ledger: &SharedLedger) -> io::Result<()> {
    for target in Target::all() {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, target.port())).await?;
        let ledger = ledger.clone();
        spawn_local(async move {
            while let Ok((stream, _)) = listener.accept().await {
                spawn_local(answer(ledger.clone(), target, stream));
            }
        });
    }

    Ok(())
}

async fn answer(ledger: SharedLedger, target: Target, stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    let mut header = Vec::new();

    // A node that is killed while it connects sends nothing.
    if !matches!(stream.read_until(b'\n', &mut header).await, Ok(1..)) {
        return;
    }

    let header = String::from_utf8_lossy(&header);
    let Some(connection) = arrive(&ledger, target, &header) else {
        let evidence = format!("{target:?} gets {header:?}, and no caller waits for that");
        return ledger
            .lock()
            .note(Promise::Relay, "connection without a caller", evidence);
    };

    let outcome = play(stream, &connection, Party::Endpoint).await;
    let mut ledger = ledger.lock();
    ledger.trace.line(
        "store",
        format_args!("t{} at {target:?} {outcome:?}", connection.number),
    );
    if let Some((_, leg)) = &mut ledger.connections[connection.number].endpoint {
        (leg.until, leg.outcome) = (shim::elapsed(), outcome);
    }
}

/// Records that the caller in a PROXY header has reached an endpoint. `None` if there is no such
/// caller, or it has reached one before.
fn arrive(ledger: &SharedLedger, target: Target, header: &str) -> Option<Connection> {
    let ["PROXY", "TCP4", ip, _, port, _] = header.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let address = SocketAddr::new(ip.parse().ok()?, port.parse().ok()?);

    let mut ledger = ledger.lock();
    let mut connections = ledger.connections.iter_mut();
    let connection = connections
        .rfind(|connection| connection.address == Some(address))
        .filter(|connection| connection.endpoint.is_none())?;
    connection.endpoint = Some((target, Leg::begin()));
    Some(connection.clone())
}

/// Plays one end's part of the script.
async fn play(
    stream: impl AsyncRead + AsyncWrite,
    connection: &Connection,
    party: Party,
) -> Outcome {
    let (reader, writer) = split(stream);
    let heard = Heard::default();
    let both = async {
        tokio::try_join!(
            biased;
            read(reader, connection, party, &heard),
            write(writer, connection, party, &heard)
        )
    };

    match timeout(connection.script.lasts() + PATIENCE, both).await {
        Ok(Ok(_)) => Outcome::Complete,
        Ok(Err(outcome)) => outcome,
        Err(_elapsed) => Outcome::Stalled,
    }
}

/// What the reading half of an end tells the writing half.
#[derive(Default)]
struct Heard {
    bytes: Notify,
    end: Notify,
}

async fn read(
    mut reader: impl AsyncRead + Unpin,
    connection: &Connection,
    party: Party,
    heard: &Heard,
) -> Result<(), Outcome> {
    let other = match party {
        Party::Caller => Party::Endpoint,
        Party::Endpoint => Party::Caller,
    };
    let expected = [connection.opening_of(other), connection.bytes_of(other)].concat();
    let mut rest = &expected[..];
    let mut buffer = vec![0; 16 << 10];

    loop {
        match reader.read(&mut buffer).await {
            Ok(0) if rest.is_empty() => break,
            Ok(0) | Err(_) => return Err(Outcome::Cut),
            Ok(count) => {
                let after = rest.strip_prefix(&buffer[..count]);
                rest = after.ok_or(Outcome::Garbled)?;
                heard.bytes.notify_one();
            }
        }
    }

    heard.end.notify_one();
    Ok(())
}

async fn write(
    mut writer: impl AsyncWrite + Unpin,
    connection: &Connection,
    party: Party,
    heard: &Heard,
) -> Result<(), Outcome> {
    let script = connection.script;
    let bytes = connection.bytes_of(party);
    let mut pieces = bytes.chunks(script.piece);
    let mut next_piece = || pieces.next().expect("there is one for each write");
    let mut send = async |bytes: &[u8]| writer.write_all(bytes).await.map_err(|_| Outcome::Cut);

    // Without TLS, the endpoint speaks first.
    if party == Party::Caller && connection.server_name.is_empty() {
        heard.bytes.notified().await;
    }
    send(&[&connection.opening_of(party), next_piece()].concat()).await?;

    if script.is_quiet {
        sleep(SILENCE).await;
    }

    for _ in 0..script.pauses {
        sleep(script.pause).await;
        send(next_piece()).await?;
    }

    match (script.ending, party) {
        (Ending::Abandoned, Party::Caller) => return Err(Outcome::Cut),
        (Ending::CallerFirst, Party::Caller) | (Ending::EndpointFirst, Party::Endpoint) => {}
        _ => heard.end.notified().await,
    }

    send(next_piece()).await?;
    writer.shutdown().await.map_err(|_| Outcome::Cut)
}
