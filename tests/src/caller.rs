//! A test client that sends arbitrary bytes at any pace and parses responses strictly.

use crate::{
    h1::{Decoder, Fields, Framing, Head, Io, Wire},
    net::TcpStream,
    wait::within,
};
use std::{io, net::SocketAddr};

pub struct Caller {
    pub wire: Wire,
    local: SocketAddr,
}

/// A complete response.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    pub status: u16,
    pub fields: Fields,
    pub body: Vec<u8>,
    pub trailers: Fields,
}

impl Answer {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    /// The error code of a problem document.
    pub fn code(&self) -> String {
        assert_eq!(
            self.fields.get("content-type"),
            Some("application/problem+json"),
            "{self:?}"
        );

        self.json()["code"]
            .as_str()
            .expect("a problem has a code")
            .to_string()
    }

    /// Asserts that the gateway refused the request with this status and code.
    pub fn refuses(&self, status: u16, code: &str) {
        assert_eq!(self.status, status, "{self:?}\n{}", self.text());
        let problem = self.json();
        assert_eq!(self.code(), code, "{problem}");
        assert_eq!(problem["status"], status, "{problem}");
        assert_eq!(
            problem["request_id"].as_str(),
            self.fields.get("x-request-id"),
            "{problem}"
        );
    }
}

impl Caller {
    pub async fn connect(address: SocketAddr) -> Self {
        let stream = within("a connection", TcpStream::connect(address)).await;
        Self::from_stream(stream.unwrap_or_else(|error| panic!("{address}: {error}")))
    }

    /// Connects with a small receive buffer, so that a sender soon blocks when nothing is read.
    pub async fn connect_narrow(address: SocketAddr) -> Self {
        Self::from_stream(
            within("a connection", TcpStream::connect_narrow(address))
                .await
                .expect("the address is listened at"),
        )
    }

    /// Connects so that dropping this resets the connection, as when a program is killed.
    pub async fn connect_abrupt(address: SocketAddr) -> Self {
        Self::from_stream(
            within("a connection", TcpStream::connect_abrupt(address))
                .await
                .expect("the address is listened at"),
        )
    }

    /// Connects to `address`. Returns `None` if nothing listens there.
    pub async fn try_connect(address: SocketAddr) -> Option<Self> {
        within("a connection or its refusal", TcpStream::connect(address))
            .await
            .ok()
            .map(Self::from_stream)
    }

    fn from_stream(stream: TcpStream) -> Self {
        let local = stream
            .local_addr()
            .expect("a connected socket has an address");
        Self {
            wire: Wire::new(Box::new(stream)),
            local,
        }
    }

    pub fn over(io: Box<dyn Io>, local: SocketAddr) -> Self {
        Self {
            wire: Wire::new(io),
            local,
        }
    }

    /// The client's own address.
    pub fn local(&self) -> SocketAddr {
        self.local
    }

    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        within("room to send", self.wire.send(bytes))
            .await
            .expect("the gateway still reads");
    }

    /// Sends bytes that the other end may refuse half-way.
    pub async fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        within("room to send", self.wire.send(bytes)).await
    }

    /// The head of the next response, including 1xx responses.
    pub async fn head(&mut self) -> Head {
        let raw = within("the head of an answer", self.wire.head()).await;
        let raw = raw
            .expect("the connection still stands")
            .expect("an answer instead of the end of the connection");
        Head::parse(&raw).unwrap_or_else(|fault| {
            panic!("the gateway answered what a strict reader refuses: {fault}")
        })
    }

    /// The next complete response to a request with `method`.
    pub async fn answer_to(&mut self, method: &str) -> Answer {
        let head = self.head().await;
        let mut decoder = Decoder::new(framing(&head, method));
        let body = within("the body of an answer", self.wire.body(&mut decoder)).await;
        let body = body.unwrap_or_else(|error| panic!("the answer broke off: {error}; {head:?}"));
        Answer {
            status: status(&head),
            fields: head.fields,
            body,
            trailers: decoder.trailers,
        }
    }

    pub async fn answer(&mut self) -> Answer {
        self.answer_to("GET").await
    }

    /// The head of the next response, and the decoder for its body.
    pub async fn begin(&mut self) -> (Head, Decoder) {
        let head = self.head().await;
        let decoder = Decoder::new(framing(&head, "GET"));
        (head, decoder)
    }

    /// The next piece of a body; `None` at its end.
    pub async fn piece(&mut self, decoder: &mut Decoder) -> io::Result<Option<Vec<u8>>> {
        within("a piece of the answer", self.wire.piece(decoder)).await
    }

    /// Sends a request and reads its response.
    pub async fn ask(&mut self, request: impl AsRef<[u8]>) -> Answer {
        let request = request.as_ref();
        self.send(request).await;

        let method = String::from_utf8_lossy(
            request
                .split(|byte| *byte == b' ')
                .next()
                .unwrap_or_default(),
        )
        .into_owned();
        self.answer_to(&method).await
    }

    pub async fn get(&mut self, path: &str) -> Answer {
        self.ask(format!("GET {path} HTTP/1.1\r\nhost: shop.test\r\n\r\n"))
            .await
    }

    /// Waits until the other end closes the connection, and returns the remaining bytes.
    pub async fn end(&mut self) -> Vec<u8> {
        within("the end of the connection", async {
            while matches!(self.wire.fill().await, Ok(1..)) {}
        })
        .await;
        std::mem::take(&mut self.wire.buffer)
    }
}

/// One request on a connection of its own.
pub async fn ask(address: SocketAddr, request: impl AsRef<[u8]>) -> Answer {
    let answer = Caller::connect(address).await.ask(request.as_ref()).await;
    crate::admin_schemas::check(address, request.as_ref(), &answer);
    answer
}

pub async fn get(address: SocketAddr, path: &str) -> Answer {
    Caller::connect(address).await.get(path).await
}

/// Builds a raw HTTP request. `fields` are additional header lines, without line endings.
pub fn request(line: &str, fields: &[&str], body: &str) -> String {
    let mut request = format!("{line} HTTP/1.1\r\nhost: shop.test\r\n");
    for field in fields {
        request.push_str(field);
        request.push_str("\r\n");
    }

    request.push_str("\r\n");
    request.push_str(body);
    request
}

pub fn status(head: &Head) -> u16 {
    let mut words = head.start.splitn(3, ' ');
    assert!(
        matches!(words.next(), Some("HTTP/1.1" | "HTTP/1.0")),
        "{}",
        head.start
    );

    words
        .next()
        .and_then(|status| status.parse().ok())
        .unwrap_or_else(|| panic!("no status in {:?}", head.start))
}

/// RFC 9112 6.3: responses to HEAD and with some statuses have no body, whatever they declare.
fn framing(head: &Head, method: &str) -> Framing {
    let declared = head
        .framing()
        .unwrap_or_else(|fault| panic!("the gateway answered with {fault}"));
    match status(head) {
        100..200 | 204 | 304 => Framing::Length(0),
        _ if method == "HEAD" => Framing::Length(0),
        _ => declared.unwrap_or(Framing::UntilClose),
    }
}
