//! Builds a header's value on the stack, so that it costs one allocation rather than one for each
//! piece.

use http::HeaderValue;
use std::{
    fmt::{self, Write},
    net::IpAddr,
};

/// Up to `N` bytes of visible ASCII. A longer text panics, so callers choose `N` for the longest
/// value.
pub struct HeaderText<const N: usize> {
    bytes: [u8; N],
    length: usize,
}

impl<const N: usize> HeaderText<N> {
    pub(super) fn new() -> Self {
        Self {
            bytes: [0; N],
            length: 0,
        }
    }

    pub(super) fn push(&mut self, text: &str) {
        self.bytes[self.length..][..text.len()].copy_from_slice(text.as_bytes());
        self.length += text.len();
    }

    /// Appends `separator` unless the text is empty.
    pub(super) fn separate(&mut self, separator: &str) {
        if self.length > 0 {
            self.push(separator);
        }
    }

    pub(super) fn push_address(&mut self, address: IpAddr) {
        match address {
            // Written by hand, because every request needs it and `fmt` takes five times as long.
            IpAddr::V4(address) => {
                for (at, octet) in address.octets().into_iter().enumerate() {
                    if at > 0 {
                        self.push_byte(b'.');
                    }

                    if octet >= 100 {
                        self.push_byte(b'0' + octet / 100);
                    }
                    if octet >= 10 {
                        self.push_byte(b'0' + octet / 10 % 10);
                    }
                    self.push_byte(b'0' + octet % 10);
                }
            }
            IpAddr::V6(address) => {
                write!(self, "{address}").expect("the buffer holds the longest value")
            }
        }
    }

    fn push_byte(&mut self, byte: u8) {
        self.bytes[self.length] = byte;
        self.length += 1;
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    pub(super) fn value(&self) -> HeaderValue {
        HeaderValue::from_bytes(self.as_bytes())
            .expect("addresses, schemes and hosts are visible ASCII")
    }
}

impl<const N: usize> Write for HeaderText<N> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push(text);
        Ok(())
    }
}
