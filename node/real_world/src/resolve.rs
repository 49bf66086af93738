//! A DNS stub resolver: sends one query over UDP, and again over TCP if the response was truncated.
//!
//! As with the C library's resolver, recursion is left to the servers, and an alias (CNAME) arrives
//! together with the records that it leads to. Nothing is cached here; callers decide how long they
//! use a response. A response is accepted only if it comes from the server's address and has the
//! query's ID and question. ID and port are random.
//!
//! `hickory-resolver` 0.26 would remove endpoints in an outage: if a name of the search list gets
//! SERVFAIL and the last one does not exist, it reports "no such name". It also looks in the hosts
//! file only for the first name of that list.

mod resolver_config;

use self::resolver_config::ResolverConfig;
use crate::address_guard::{AddressGuard, ConnectingPart};
use arc_swap::ArcSwap;
use cluster::{
    LOOKUP_TIMEOUT, World,
    dns::{DnsNotFound, DnsQuery, DnsRecord, DnsRecordType, DnsResponse},
    offload,
};
use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, RData, RecordType},
};
use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UdpSocket,
    time::timeout,
};

/// The query is sent again after this time, because datagrams may be lost.
const SEND_AGAIN: Duration = Duration::from_millis(400);

/// The maximum wait for one server, even if the system's configuration allows more. Other servers
/// may respond, and requests do not wait long.
const TRY_MAX: Duration = Duration::from_secs(2);

/// The maximum size of a response over UDP, in bytes. Without EDNS it is 512 (RFC 1035), but some
/// servers send more.
const DATAGRAM_MAX: usize = 4096;

/// The maximum number of aliases that are followed in one response.
const ALIASES_MAX: usize = 16;

/// The DNS servers that the served configuration names. If it names none, those of the system are
/// used.
#[derive(Clone, Default)]
pub struct NameServers {
    servers: Arc<ArcSwap<Vec<SocketAddr>>>,
    /// Decides which of the addresses that DNS returns may be connected to.
    pub guard: AddressGuard,
}

impl NameServers {
    /// Returns the same DNS servers, with the address restrictions for one service, provider, queue
    /// or Redis of the configuration.
    pub fn for_part(&self, part: ConnectingPart) -> Self {
        Self {
            servers: self.servers.clone(),
            guard: self.guard.for_part(Some(part)),
        }
    }

    /// Returns the same DNS servers, with the address restrictions for a part of a draft
    /// configuration that is not served yet.
    pub fn for_draft(&self, draft: &Arc<config::GatewayConfig>, part: ConnectingPart) -> Self {
        let guard = AddressGuard::default();
        guard.follow(draft);
        Self {
            guard,
            ..self.clone()
        }
        .for_part(part)
    }

    /// Returns the same DNS servers without address restrictions, for connecting to an address that
    /// no configuration document has chosen.
    pub fn unguarded(&self) -> Self {
        Self {
            servers: self.servers.clone(),
            guard: self.guard.for_part(None),
        }
    }

    pub fn set(&self, servers: &[SocketAddr]) {
        self.servers.store(Arc::new(servers.to_vec()));
    }

    pub fn get(&self) -> Arc<Vec<SocketAddr>> {
        self.servers.load_full()
    }
}

/// Sends a query to these servers, or to those of the system if the list is empty.
pub(crate) async fn lookup(
    world: &dyn World,
    servers: &[SocketAddr],
    question: &DnsQuery,
) -> DnsResponse {
    let disk = world.disk();
    let system = match offload(world, move || ResolverConfig::read(&*disk)).await {
        Ok(system) => system,
        Err(error) => return failed(error.to_string()),
    };

    match timeout(LOOKUP_TIMEOUT, search(world, &system, servers, question)).await {
        Ok(answer) => answer,
        Err(_elapsed) => failed("DNS lookup timed out"),
    }
}

fn failed(why: impl AsRef<str>) -> DnsResponse {
    DnsResponse::Failed(why.as_ref().into())
}

/// Tries each name that the search list yields until one has records. The result is "not found"
/// only if no name has records and no query failed.
async fn search(
    world: &dyn World,
    system: &ResolverConfig,
    servers: &[SocketAddr],
    question: &DnsQuery,
) -> DnsResponse {
    if let Some(known) = system.local_answer(question) {
        return known;
    }

    let servers = if servers.is_empty() {
        &system.servers
    } else {
        servers
    };

    let mut servers = servers.to_vec();
    let mut failure = None;
    let mut absence = DnsNotFound::NoName;
    let mut candidates = system.candidates(&question.name).into_iter().peekable();
    while let Some(name) = candidates.next() {
        let Ok(name) = Name::from_ascii(&name) else {
            failure.get_or_insert_with(|| failed("the name is too long for DNS"));
            continue;
        };

        match ask_all(world, system, &mut servers, &name, question.kind).await {
            records @ DnsResponse::Records { .. } => return records,
            DnsResponse::NotFound(DnsNotFound::NoRecord) => {
                absence = DnsNotFound::NoRecord;

                // If this name has addresses of the other family, it is the right one, and later
                // candidates must not replace it.
                if let (Some(other), Some(_)) = (other_family(question.kind), candidates.peek())
                    && let DnsResponse::Records { .. } =
                        ask_all(world, system, &mut servers, &name, other).await
                {
                    break;
                }
            }
            DnsResponse::NotFound(DnsNotFound::NoName) => {}
            failed @ DnsResponse::Failed(_) => {
                failure.get_or_insert(failed);
            }
        }
    }

    failure.unwrap_or(DnsResponse::NotFound(absence))
}

fn other_family(kind: DnsRecordType) -> Option<DnsRecordType> {
    match kind {
        DnsRecordType::A => Some(DnsRecordType::Aaaa),
        DnsRecordType::Aaaa => Some(DnsRecordType::A),
        DnsRecordType::Srv => None,
    }
}

/// Queries the servers in order until one responds, and repeats that up to `attempts` times. A
/// server that does not respond moves to the end of the list, so that the next name does not wait
/// for it.
async fn ask_all(
    world: &dyn World,
    system: &ResolverConfig,
    servers: &mut Vec<SocketAddr>,
    name: &Name,
    kind: DnsRecordType,
) -> DnsResponse {
    let mut silent = String::new();
    for _ in 0..system.attempts {
        let mut refused = None;
        for server in servers.clone() {
            match DnsExchange::new(world, server, name, kind)
                .run(system.timeout.min(TRY_MAX))
                .await
            {
                Ok(DnsResponse::Failed(why)) => {
                    refused = Some(failed(format!("{server} returned {why}")))
                }
                Ok(answer) => return answer,
                Err(error) => {
                    silent = format!("{server}: {error}");
                    servers.retain(|other| *other != server);
                    servers.push(server);
                }
            }
        }

        if let Some(refused) = refused {
            return refused;
        }
    }

    failed(silent)
}

/// A DNS response that has arrived over UDP.
enum Datagram {
    Whole(Message),
    /// The DNS response was truncated, so the query has to be repeated over TCP.
    Truncated,
}

/// A query to one server.
struct DnsExchange<'a> {
    world: &'a dyn World,
    server: SocketAddr,
    question: Message,
}

impl<'a> DnsExchange<'a> {
    fn new(world: &'a dyn World, server: SocketAddr, name: &Name, kind: DnsRecordType) -> Self {
        let id = (world.random_u64() >> 48) as u16;
        let mut question = Message::new(id, MessageType::Query, OpCode::Query);
        question.metadata.recursion_desired = true;
        question.add_query(Query::query(name.clone(), record_type(kind)));
        Self {
            world,
            server,
            question,
        }
    }

    /// Returns the server's response. `Err` means that the server did not respond.
    async fn run(&self, within: Duration) -> io::Result<DnsResponse> {
        let bytes = self.question.to_vec().map_err(io::Error::other)?;
        let reply = match bounded(within, self.over_udp(&bytes)).await? {
            Datagram::Whole(reply) => reply,
            Datagram::Truncated => bounded(within, self.over_tcp(&bytes)).await?,
        };
        Ok(read(&reply, &self.question.queries[0]))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "this is how the real world looks names up"
    )]
    async fn over_udp(&self, question: &[u8]) -> io::Result<Datagram> {
        let any = if self.server.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };

        // The system picks a random port. The socket is connected, so that datagrams from other
        // addresses are dropped and an unreachable server is reported.
        let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
        socket.connect(self.server).await?;
        let mut datagram = [0; DATAGRAM_MAX];
        loop {
            socket.send(question).await?;
            let received = timeout(SEND_AGAIN, async {
                loop {
                    let length = socket.recv(&mut datagram).await?;
                    if is_truncated(&datagram[..length], question) {
                        return Ok(Datagram::Truncated);
                    }
                    if let Some(reply) = self.parse_response(&datagram[..length]) {
                        return Ok(Datagram::Whole(reply));
                    }
                }
            });

            if let Ok(reply) = received.await {
                return reply;
            }
        }
    }

    async fn over_tcp(&self, question: &[u8]) -> io::Result<Message> {
        let mut stream = self.world.connect(self.server).await?;
        let length = u16::try_from(question.len()).map_err(io::Error::other)?;
        stream
            .write_all(&[&length.to_be_bytes(), question].concat())
            .await?;
        let length = stream.read_u16().await?;
        let mut reply = vec![0; usize::from(length)];
        stream.read_exact(&mut reply).await?;

        self.parse_response(&reply).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the response does not match the query",
            )
        })
    }

    /// Parses a message if it is a response to this query.
    fn parse_response(&self, bytes: &[u8]) -> Option<Message> {
        // Most foreign messages have another ID and need not be parsed.
        if bytes.get(..2)? != self.question.metadata.id.to_be_bytes() {
            return None;
        }

        let reply = Message::from_vec(bytes).ok()?;
        (reply.metadata.message_type == MessageType::Response
            && reply.queries == self.question.queries)
            .then_some(reply)
    }
}

/// Whether a datagram is a truncated response to this query. It may end anywhere, even within the
/// question, so only the header is parsed and the question is compared as far as it is present.
fn is_truncated(datagram: &[u8], question: &[u8]) -> bool {
    const RESPONSE: u8 = 1 << 7;
    const TRUNCATED: u8 = 1 << 1;

    let (Some((header, rest)), Some((asked, section))) =
        (datagram.split_at_checked(12), question.split_at_checked(12))
    else {
        return false;
    };

    let fits = header[..2] == asked[..2]
        && rest
            .iter()
            .zip(section)
            .all(|(one, other)| one.eq_ignore_ascii_case(other));

    fits && header[2] & RESPONSE != 0
        && (header[2] & TRUNCATED != 0 || datagram.len() == DATAGRAM_MAX)
}

async fn bounded<T>(within: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match timeout(within, work).await {
        Ok(done) => done,
        Err(_elapsed) => Err(io::Error::new(io::ErrorKind::TimedOut, "query timed out")),
    }
}

fn record_type(kind: DnsRecordType) -> RecordType {
    match kind {
        DnsRecordType::A => RecordType::A,
        DnsRecordType::Aaaa => RecordType::AAAA,
        DnsRecordType::Srv => RecordType::SRV,
    }
}

/// Extracts the records that answer the question, following aliases from its name.
fn read(reply: &Message, question: &Query) -> DnsResponse {
    let code = reply.metadata.response_code;
    if !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
        return failed(format!("\"{code}\""));
    }

    let answers = || {
        reply
            .answers
            .iter()
            .filter(|record| record.dns_class == DNSClass::IN)
    };

    let mut owner = question.name();
    let mut ttls = Vec::new();
    for _ in 0..ALIASES_MAX {
        let alias =
            answers()
                .filter(|record| record.name == *owner)
                .find_map(|record| match &record.data {
                    RData::CNAME(target) => Some((record.ttl, &target.0)),
                    _ => None,
                });
        let Some((ttl, target)) = alias else { break };
        ttls.push(ttl);
        owner = target;
    }

    let mut records = Vec::new();
    for record in answers()
        .filter(|record| record.name == *owner && record.record_type() == question.query_type())
    {
        ttls.push(record.ttl);
        records.extend(parse_record(&record.data));
    }

    if !records.is_empty() {
        let ttl = ttls.into_iter().map(ttl).min().unwrap_or_default();
        return DnsResponse::Records { records, ttl };
    }

    let names = |kind| {
        reply
            .authorities
            .iter()
            .any(|record| record.record_type() == kind)
    };

    if code == ResponseCode::NXDomain {
        DnsResponse::NotFound(DnsNotFound::NoName)
    } else if names(RecordType::NS) && !names(RecordType::SOA) {
        failed("a referral to other DNS servers")
    } else {
        DnsResponse::NotFound(DnsNotFound::NoRecord)
    }
}

fn parse_record(data: &RData) -> Option<DnsRecord> {
    match data {
        RData::A(ip) => Some(DnsRecord::Address(ip.0.into())),
        RData::AAAA(ip) => Some(DnsRecord::Address(ip.0.into())),
        RData::SRV(srv) => Some(DnsRecord::Srv {
            priority: srv.priority,
            weight: srv.weight,
            port: srv.port,
            target: srv.target.to_ascii().to_ascii_lowercase().into(),
        }),
        _ => None,
    }
}

/// A TTL with the highest bit set counts as 0 (RFC 2181).
fn ttl(ttl: u32) -> Duration {
    Duration::from_secs(if ttl > i32::MAX as u32 {
        0
    } else {
        u64::from(ttl)
    })
}

#[cfg(test)]
mod tests;
