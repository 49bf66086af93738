//! An endpoint that records requests and responds as a test tells it to.
//!
//! Every request is checked by a strict parser of RFC 9112; if the gateway forwarded anything that
//! it refuses, the test fails when its origin is dropped.

use crate::{
    h1::{Decoder, Fields, Framing, Head, Io, Wire, request_faults},
    net::TcpListener,
    ports::{keep, listen},
    wait::until_some,
};
use std::{
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// How a request is answered. An error closes the connection.
type Script = dyn for<'a> Fn(&'a mut Exchange) -> BoxFuture<'a, io::Result<()>> + Send + Sync;

pub struct Origin {
    pub address: SocketAddr,
    log: Arc<Log>,
    accepting: JoinHandle<()>,
}

#[derive(Default)]
struct Log {
    requests: Mutex<Vec<Recorded>>,
    faults: Mutex<Vec<String>>,
    connections: AtomicUsize,
    open: AtomicUsize,
}

/// A request as it arrived.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    pub method: String,
    pub target: String,
    pub fields: Fields,
    pub raw_head: String,
    /// The bytes read so far.
    pub body: Vec<u8>,
    /// The number of body bytes read so far. They are counted even if the body is not kept.
    pub body_size: u64,
    pub trailers: Fields,
    /// Whether the request has been read to its end.
    pub complete: bool,
    /// The connection that it came on, counted from 0.
    pub connection: usize,
}

impl Recorded {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

impl Origin {
    /// Answers every request by `script`, then reads what the script left of the body.
    pub async fn start<F>(script: F) -> Self
    where
        F: for<'a> Fn(&'a mut Exchange) -> BoxFuture<'a, io::Result<()>> + Send + Sync + 'static,
    {
        Self::bound(None, Arc::new(script)).await
    }

    /// Like `start`, but over TLS.
    pub async fn start_tls<F>(tls: TlsAcceptor, script: F) -> Self
    where
        F: for<'a> Fn(&'a mut Exchange) -> BoxFuture<'a, io::Result<()>> + Send + Sync + 'static,
    {
        Self::bound(Some(tls), Arc::new(script)).await
    }

    /// Reads each body whole and answers with `status` and `body`.
    pub async fn saying(status: &'static str, body: &'static str) -> Self {
        Self::start(move |exchange| {
            Box::pin(async move {
                exchange.body().await?;
                exchange.answer(status, "", body).await
            })
        })
        .await
    }

    /// Starts an endpoint that answers 200 with the body `ok`, for tests that inspect the received
    /// requests.
    pub async fn ok() -> Self {
        Self::saying("200 OK", "ok").await
    }

    /// Answers 200 at an address that can be bound again afterwards.
    pub async fn at(address: SocketAddr) -> Self {
        let listener = until_some("the address to be free", || TcpListener::at(address).ok()).await;
        Self::listening(
            listener,
            None,
            Arc::new(|exchange: &mut Exchange| {
                Box::pin(async move {
                    exchange.body().await?;
                    exchange.answer("200 OK", "", "ok").await
                })
            }),
        )
    }

    /// Starts endpoints that answer 200 on the same port of 127.0.0.1, 127.0.0.2 and so on, like
    /// the hosts behind one DNS name.
    pub async fn siblings<const COUNT: usize>() -> [Self; COUNT] {
        let script: Arc<Script> = Arc::new(|exchange: &mut Exchange| {
            Box::pin(async move {
                exchange.body().await?;
                exchange.answer("200 OK", "", "ok").await
            })
        });

        loop {
            let first = listen();
            let port = first
                .local_addr()
                .expect("a bound listener has an address")
                .port();
            let mut listeners = vec![first];

            // Another process may use the port at one of the addresses.
            listeners.extend((2..=COUNT as u8).map_while(|host| {
                keep(([127, 0, 0, host], port).into())
                    .and_then(TcpListener::at)
                    .ok()
            }));

            if let Ok(listeners) = <[TcpListener; COUNT]>::try_from(listeners) {
                return listeners.map(|listener| Self::listening(listener, None, script.clone()));
            }
        }
    }

    /// Reads each body whole and sends it back.
    pub async fn echo() -> Self {
        Self::start(|exchange| {
            Box::pin(async move {
                let body = exchange.body().await?;
                exchange.answer("200 OK", "", &body).await
            })
        })
        .await
    }

    async fn bound(tls: Option<TlsAcceptor>, script: Arc<Script>) -> Self {
        Self::listening(listen(), tls, script)
    }

    fn listening(listener: TcpListener, tls: Option<TlsAcceptor>, script: Arc<Script>) -> Self {
        let address = listener
            .local_addr()
            .expect("a bound listener has an address");
        let log = Arc::new(Log::default());
        let accepting = tokio::spawn(accept(listener, tls, script, log.clone()));
        Self {
            address,
            log,
            accepting,
        }
    }

    /// `http://address`, as in a configuration.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn requests(&self) -> Vec<Recorded> {
        self.log.requests().clone()
    }

    pub fn count(&self) -> usize {
        self.log.requests().len()
    }

    pub fn last(&self) -> Recorded {
        self.log
            .requests()
            .last()
            .cloned()
            .expect("the origin was asked")
    }

    /// The only request so far.
    pub fn request(&self) -> Recorded {
        let requests = self.log.requests();
        assert_eq!(requests.len(), 1, "the origin was asked once: {requests:?}");
        requests[0].clone()
    }

    /// Waits until a recorded request satisfies `wanted`, and returns it.
    pub async fn until(&self, what: &str, wanted: impl Fn(&Recorded) -> bool) -> Recorded {
        until_some(what, || {
            self.log
                .requests()
                .iter()
                .find(|request| wanted(request))
                .cloned()
        })
        .await
    }

    /// Connections that were ever accepted.
    pub fn connections(&self) -> usize {
        self.log.connections.load(SeqCst)
    }

    /// Connections that are open.
    pub fn open(&self) -> usize {
        self.log.open.load(SeqCst)
    }

    /// What the strict parser refused. Reading this clears it.
    pub fn take_faults(&self) -> Vec<String> {
        std::mem::take(&mut *self.log.faults())
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        self.accepting.abort();
        let faults = self.take_faults();
        if !faults.is_empty() && !std::thread::panicking() {
            panic!("the gateway forwarded what a strict reader refuses: {faults:#?}");
        }
    }
}

impl Log {
    fn requests(&self) -> MutexGuard<'_, Vec<Recorded>> {
        self.requests
            .lock()
            .expect("no test panics while it holds the record")
    }

    fn faults(&self) -> MutexGuard<'_, Vec<String>> {
        self.faults
            .lock()
            .expect("no test panics while it holds the record")
    }

    fn fault(&self, what: impl Into<String>) {
        self.faults().push(what.into());
    }
}

async fn accept(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    script: Arc<Script>,
    log: Arc<Log>,
) {
    // Connections end with their origin.
    let mut serving = tokio::task::JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let connection = log.connections.fetch_add(1, SeqCst);
        let script = script.clone();
        let log = log.clone();
        let tls = tls.clone();
        serving.spawn(async move {
            log.open.fetch_add(1, SeqCst);
            let io: Option<Box<dyn Io>> = match tls {
                None => Some(Box::new(stream)),
                Some(tls) => tls
                    .accept(stream)
                    .await
                    .ok()
                    .map(|stream| Box::new(stream) as Box<dyn Io>),
            };

            if let Some(io) = io {
                // The gateway may close the connection in any way.
                let _ = serve(Wire::new(io), &*script, &log, connection).await;
            }

            log.open.fetch_sub(1, SeqCst);
        });
    }
}

async fn serve(
    mut wire: Wire,
    script: &Script,
    log: &Arc<Log>,
    connection: usize,
) -> io::Result<()> {
    while let Some(raw) = wire.head().await? {
        let head = match Head::parse(&raw) {
            Ok(head) => head,
            Err(fault) => {
                log.fault(fault);
                return Ok(());
            }
        };

        for fault in request_faults(&head) {
            log.fault(fault);
        }

        let mut words = head.start.split(' ').map(str::to_string);
        let recorded = Recorded {
            method: words.next().unwrap_or_default(),
            target: words.next().unwrap_or_default(),
            fields: head.fields.clone(),
            raw_head: String::from_utf8_lossy(&raw).into_owned(),
            connection,
            ..Recorded::default()
        };

        let decoder = Decoder::new(head.framing().ok().flatten().unwrap_or(Framing::Length(0)));
        let index = {
            let mut requests = log.requests();
            requests.push(Recorded {
                complete: decoder.is_done(),
                ..recorded.clone()
            });
            requests.len() - 1
        };

        let mut exchange = Exchange {
            request: recorded,
            wire,
            decoder,
            log: log.clone(),
            index,
            keep: true,
            keep_body: true,
        };
        script(&mut exchange).await?;
        if !exchange.keep {
            return exchange.wire.finish().await;
        }

        exchange.body().await?;
        wire = exchange.wire;
    }

    Ok(())
}

/// One request, and the connection to answer it on.
pub struct Exchange {
    pub request: Recorded,
    pub wire: Wire,
    decoder: Decoder,
    log: Arc<Log>,
    index: usize,
    /// Whether the connection carries another request afterwards.
    pub keep: bool,
    /// Whether the record holds the bytes of the body, and not only their number.
    pub keep_body: bool,
}

impl Exchange {
    /// The next piece of the request's body, as soon as it is there.
    pub async fn piece(&mut self) -> io::Result<Option<Vec<u8>>> {
        let read = self.wire.piece(&mut self.decoder).await;
        let mut requests = self.log.requests();
        let recorded = &mut requests[self.index];
        match &read {
            Ok(Some(piece)) => {
                recorded.body_size += piece.len() as u64;
                if self.keep_body {
                    recorded.body.extend(piece);
                }
                recorded.complete = self.decoder.is_done();
            }
            Ok(None) => {
                recorded.complete = true;
                recorded.trailers = self.decoder.trailers.clone();
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.log.fault(error.to_string())
            }
            // A truncated body is not a malformed one.
            Err(_) => {}
        }

        read
    }

    /// What is left of the request's body.
    pub async fn body(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        while let Some(piece) = self.piece().await? {
            if self.keep_body {
                body.extend(piece);
            }
        }

        Ok(body)
    }

    /// Sends bytes as they are.
    pub async fn say(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.wire.send(bytes).await
    }

    /// Sends a complete response with `Content-Length`. `fields` are header lines, including their
    /// line endings.
    pub async fn answer(
        &mut self,
        status: &str,
        fields: &str,
        body: impl AsRef<[u8]>,
    ) -> io::Result<()> {
        let body = body.as_ref();
        let mut answer = format!(
            "HTTP/1.1 {status}\r\n{fields}content-length: {}\r\n\r\n",
            body.len()
        )
        .into_bytes();
        if self.request.method != "HEAD" {
            answer.extend(body);
        }

        self.say(answer).await
    }

    /// One chunk of an answer that has said it would be chunked.
    pub async fn chunk(&mut self, data: impl AsRef<[u8]>) -> io::Result<()> {
        let data = data.as_ref();
        let mut chunk = format!("{:x}\r\n", data.len()).into_bytes();
        chunk.extend(data);
        chunk.extend(b"\r\n");
        self.say(chunk).await
    }

    /// Sends no response and waits until the gateway closes the connection.
    pub async fn silence(&mut self) -> io::Result<()> {
        while self.wire.fill().await? > 0 {}
        self.keep = false;
        Ok(())
    }

    /// Closes the connection after the bytes sent so far.
    pub fn hang_up(&mut self) {
        self.keep = false;
    }
}
