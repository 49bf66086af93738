//! A minimal WebSocket implementation (RFC 6455): the handshake and short text messages.

use crate::{Caller, Gateway, Origin, h1::Wire, wait::within};
use std::{io, net::SocketAddr};

/// The key and the answer to it that RFC 6455 1.3 gives as an example.
pub const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
pub const ACCEPT: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

/// Returns a client's WebSocket handshake request.
pub fn hello(path: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nhost: shop.test\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: {KEY}\r\n\r\n"
    )
}

/// Returns an endpoint's WebSocket handshake response.
pub fn welcome() -> String {
    format!(
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-accept: {ACCEPT}\r\n\r\n"
    )
}

/// Sends a text message of at most 125 bytes. A client must set `masked`.
pub async fn send(wire: &mut Wire, text: &str, masked: bool) -> io::Result<()> {
    let mut frame = vec![0x81, u8::try_from(text.len()).expect("a short text")];
    if masked {
        let mask = [0x12, 0x34, 0x56, 0x78];
        frame[1] |= 0x80;
        frame.extend(mask);
        frame.extend(
            text.bytes()
                .zip(mask.iter().cycle())
                .map(|(byte, mask)| byte ^ mask),
        );
    } else {
        frame.extend(text.as_bytes());
    }

    wire.send(frame).await
}

/// The next text; `None` where the other end is gone.
pub async fn receive(wire: &mut Wire) -> io::Result<Option<String>> {
    loop {
        let buffer = &mut wire.buffer;
        if let [_, length, ..] = buffer[..] {
            let masked = length & 0x80 != 0;
            let (length, head) = (usize::from(length & 0x7f), if masked { 6 } else { 2 });
            if buffer.len() >= head + length {
                let frame: Vec<u8> = buffer.drain(..head + length).collect();
                let mask = if masked {
                    [frame[2], frame[3], frame[4], frame[5]]
                } else {
                    [0; 4]
                };

                let text = frame[head..]
                    .iter()
                    .zip(mask.iter().cycle())
                    .map(|(byte, mask)| byte ^ mask)
                    .collect();
                return String::from_utf8(text).map(Some).map_err(io::Error::other);
            }
        }

        if wire.fill().await? == 0 {
            return Ok(None);
        }
    }
}

/// Greets, and sends every text back until the other side is gone.
pub async fn echoing() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            if !exchange.request.fields.has("upgrade") {
                return exchange.answer("200 OK", "", "ok").await;
            }

            exchange.hang_up();
            exchange.say(welcome()).await?;
            while let Some(text) = receive(&mut exchange.wire).await? {
                send(&mut exchange.wire, &text, false).await?;
            }
            Ok(())
        })
    })
    .await
}

pub async fn echo(caller: &mut Caller, text: &str) {
    within("room to send", send(&mut caller.wire, text, true))
        .await
        .expect("the socket stands");
    let echoed = within("an echo", receive(&mut caller.wire))
        .await
        .expect("the socket stands");
    assert_eq!(echoed.as_deref(), Some(text));
}

pub async fn open(gateway: &Gateway, path: &str) -> Caller {
    open_at(gateway.main(), path).await
}

pub async fn open_at(address: SocketAddr, path: &str) -> Caller {
    let mut caller = Caller::connect(address).await;
    caller.send(hello(path)).await;
    let head = caller.head().await;
    assert!(head.start.starts_with("HTTP/1.1 101 "), "{}", head.start);
    assert_eq!(head.fields.get("sec-websocket-accept"), Some(ACCEPT));
    assert_eq!(head.fields.get("upgrade"), Some("websocket"));
    caller
}
