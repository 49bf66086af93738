//! Reads the server name from the first bytes of a connection, without consuming them.

use rustls::server::Acceptor;

/// The most bytes that a ClientHello may take with its records. One with post-quantum keys has
/// about two thousand.
pub(crate) const HELLO_MAX: usize = 64 << 10;

/// The content type of a TLS record with handshake messages (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;

#[derive(PartialEq, Eq, Debug)]
pub enum Hello {
    /// The server name in lower case, without a trailing dot. Empty if the caller has sent none.
    Tls(String),
    NoTls,
}

#[derive(Debug, thiserror::Error)]
pub enum HelloError {
    #[error("the ClientHello is larger than 64 KiB")]
    TooLarge,
    #[error("invalid ClientHello: {0}")]
    Invalid(rustls::Error),
}

/// Parses a ClientHello, however it is split into packets and records.
#[derive(Default)]
pub struct HelloReader {
    acceptor: Acceptor,
    /// How many bytes the acceptor has got.
    fed: usize,
}

impl HelloReader {
    /// Looks at all bytes that the connection has brought so far. `None` if more are needed.
    pub fn read(&mut self, received: &[u8]) -> Result<Option<Hello>, HelloError> {
        if received.first().is_some_and(|first| *first != HANDSHAKE) {
            return Ok(Some(Hello::NoTls));
        }

        while self.fed < received.len() {
            // From a slice, reading fails only if the acceptor's buffer is full.
            let Ok(count @ 1..) = self.acceptor.read_tls(&mut &received[self.fed..]) else {
                return Err(HelloError::TooLarge);
            };
            self.fed += count;

            match self.acceptor.accept() {
                Ok(Some(accepted)) => {
                    let name = normal_name(accepted.client_hello().server_name());
                    return Ok(Some(Hello::Tls(name)));
                }
                Ok(None) => {}
                Err((error, _alert)) => return Err(HelloError::Invalid(error)),
            }
        }

        if received.len() >= HELLO_MAX {
            return Err(HelloError::TooLarge);
        }
        Ok(None)
    }
}

/// Returns a server name in the form in which tunnels are looked up.
pub fn normal_name(server_name: Option<&str>) -> String {
    let name = server_name.unwrap_or_default();
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}
