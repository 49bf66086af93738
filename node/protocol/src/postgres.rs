//! The start of a PostgreSQL connection, in which the client asks for TLS before its ClientHello
//! ("SSL Session Encryption" in the chapter on the protocol).

use cluster::BoxStream;
use std::io;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Each request is its length, and a code in place of the protocol's version.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
const GSSENC_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];

/// Agrees to a client's request for TLS, and takes it out of `received`. Returns whether there was
/// one. A client that has Kerberos tickets asks for GSSAPI first, which is declined.
pub async fn accept_tls(stream: &mut BoxStream, received: &mut Vec<u8>) -> io::Result<bool> {
    answer(stream, received, GSSENC_REQUEST, b'N').await?;
    answer(stream, received, SSL_REQUEST, b'S').await
}

/// Sends `reply` if the connection goes on with `request`. Reads no more than needed to see that.
async fn answer(
    stream: &mut BoxStream,
    received: &mut Vec<u8>,
    request: [u8; 8],
    reply: u8,
) -> io::Result<bool> {
    while received.len() < request.len() && request.starts_with(received) {
        if stream.read_buf(received).await? == 0 {
            return Ok(false);
        }
    }
    if !received.starts_with(&request) {
        return Ok(false);
    }

    received.drain(..request.len());
    stream.write_all(&[reply]).await?;
    Ok(true)
}

/// Asks a server for TLS. It reads only the one byte of the reply, so that whatever follows has to
/// pass as TLS.
pub async fn request_tls(stream: &mut BoxStream) -> io::Result<()> {
    stream.write_all(&SSL_REQUEST).await?;
    match stream.read_u8().await? {
        b'S' => Ok(()),
        _ => Err(io::Error::other(
            "the endpoint is no PostgreSQL server with `ssl = on`",
        )),
    }
}
