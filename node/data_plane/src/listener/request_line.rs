//! Escapes bytes in a request's target that callers send unescaped and `http::Uri` refuses: `"`,
//! `<`, `>`, `` ` `` and bytes beyond ASCII.
//!
//! It changes the request line before hyper reads it, and nothing else. Nearly all lines need no
//! change, and are read once.

use crate::request::connection::timer::ConnectionTimer;
use protocol::message_splitter::MalformedMessage;

/// For each byte, whether the fast scan of a request line stops there: at the line feed, at bytes
/// that have to be percent-encoded in the request target, and at `#`, which is refused there.
static ENDS_SEARCH: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        table[byte] = is_escaped(byte as u8) || matches!(byte as u8, b'#' | b'\n');
        byte += 1;
    }

    table
};

const fn is_escaped(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)
}

/// Percent-encodes the bytes that `http::Uri` refuses in the request lines of a connection. It
/// keeps the state of an incomplete line.
#[derive(Debug, Default)]
pub(super) struct RequestLineEscaper(Option<Box<PartialRequestLine>>);

impl RequestLineEscaper {
    /// Returns these bytes with their request line escaped, or `None` if they need no change.
    /// `begins` says whether a message begins here.
    pub(super) fn escape(
        &mut self,
        bytes: &[u8],
        begins: bool,
        timer: &ConnectionTimer,
    ) -> Result<Option<Vec<u8>>, MalformedMessage> {
        if self.0.is_none() && (!begins || !needs_change(bytes)) {
            return Ok(None);
        }

        let mut line = self.0.take().unwrap_or_default();
        let changed = line.read(bytes)?;
        if line.at != RequestLinePart::End {
            self.0 = Some(line);
        } else if line.changed {
            timer.set_sent_target(line.target);
        }

        Ok(changed)
    }
}

/// Whether [`PartialRequestLine::read`] has to process the request line at the start of `bytes`: it
/// has a byte to escape, or is incomplete.
fn needs_change(bytes: &[u8]) -> bool {
    // The search below would take an empty line before the request line for its end.
    if matches!(bytes.first(), Some(b'\r' | b'\n')) {
        return true;
    }
    let ends_search = |byte: &u8| ENDS_SEARCH[usize::from(*byte)];

    // One branch for eight bytes.
    let plain = bytes
        .as_chunks::<8>()
        .0
        .iter()
        .take_while(|chunk| {
            !chunk
                .iter()
                .fold(false, |ends, byte| ends | ends_search(byte))
        })
        .count();

    bytes[8 * plain..]
        .iter()
        .find(|byte| ends_search(byte))
        .is_none_or(|byte| *byte != b'\n')
}

/// A request line that needs escaping or arrives in pieces.
#[derive(Debug, Default)]
struct PartialRequestLine {
    at: RequestLinePart,
    /// The request target as it was received, before any percent-encoding.
    target: Vec<u8>,
    changed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum RequestLinePart {
    /// The parser is in the method of the request line, or in the empty lines that may precede it.
    #[default]
    Method,
    Target,
    Version,
    End,
}

impl PartialRequestLine {
    /// Processes the next bytes of a request line. Returns them with the target's disallowed bytes
    /// percent-encoded, or `None` if they need no change.
    fn read(&mut self, bytes: &[u8]) -> Result<Option<Vec<u8>>, MalformedMessage> {
        let mut escaped: Option<Vec<u8>> = None;
        let mut begun = self.at != RequestLinePart::Method;
        for (at, byte) in bytes.iter().copied().enumerate() {
            match (self.at, byte) {
                (RequestLinePart::Method, b'\r' | b'\n') if !begun => {}
                (_, b'\n') => {
                    self.at = RequestLinePart::End;
                    if let Some(escaped) = &mut escaped {
                        escaped.extend_from_slice(&bytes[at..]);
                    }
                    return Ok(escaped);
                }
                (RequestLinePart::Method, b' ') => self.at = RequestLinePart::Target,
                (RequestLinePart::Method, _) => begun = true,
                (RequestLinePart::Target, b' ') => self.at = RequestLinePart::Version,
                (RequestLinePart::Target, b'#') => return Err(MalformedMessage::Fragment),
                (RequestLinePart::Target, byte) => {
                    self.target.push(byte);
                    if is_escaped(byte) {
                        self.changed = true;
                        let escaped = escaped.get_or_insert_with(|| {
                            let mut room = Vec::with_capacity(bytes.len() + 64);
                            room.extend_from_slice(&bytes[..at]);
                            room
                        });
                        const DIGITS: &[u8; 16] = b"0123456789ABCDEF";

                        escaped.extend_from_slice(&[
                            b'%',
                            DIGITS[usize::from(byte >> 4)],
                            DIGITS[usize::from(byte & 15)],
                        ]);
                        continue;
                    }
                }
                (RequestLinePart::Version | RequestLinePart::End, _) => {}
            }

            if let Some(escaped) = &mut escaped {
                escaped.push(byte);
            }
        }

        Ok(escaped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Checks what hyper reads, and the original target if it was changed, for bytes that arrive in
    /// one piece and in small ones.
    fn check(sent: &[u8], expected: Result<(&str, Option<&[u8]>), MalformedMessage>) {
        for piece in [1, 7, sent.len()] {
            let (mut line, mut read) = (PartialRequestLine::default(), Vec::new());
            let done = sent.chunks(piece).try_for_each(|bytes| {
                let changed = if line.at == RequestLinePart::End {
                    None
                } else {
                    line.read(bytes)?
                };
                read.extend(changed.unwrap_or_else(|| bytes.to_vec()));
                Ok(())
            });

            let found = done.map(|()| {
                (
                    String::from_utf8_lossy(&read).into_owned(),
                    line.changed.then_some(line.target),
                )
            });
            assert_eq!(
                found,
                expected.map(|(read, original)| (read.to_owned(), original.map(<[u8]>::to_vec)))
            );
        }

        let as_it_is = matches!(expected, Ok((_, None)));
        assert!(as_it_is || needs_change(sent));
    }

    #[test]
    fn bytes_that_a_uri_may_not_have_are_escaped_in_the_target_only() {
        check(
            b"GET /?a={\"b\":1}&c<d HTTP/1.1\r\nx: \"<#>\"\r\n\r\n",
            Ok((
                "GET /?a={%22b%22:1}&c%3Cd HTTP/1.1\r\nx: \"<#>\"\r\n\r\n",
                Some(b"/?a={\"b\":1}&c<d"),
            )),
        );

        check(
            b"\r\nGET /caf\xe9?\xc3\xa9>` HTTP/1.1\n\n",
            Ok((
                "\r\nGET /caf%E9?%C3%A9%3E%60 HTTP/1.1\n\n",
                Some(b"/caf\xe9?\xc3\xa9>`"),
            )),
        );
        check(
            b"GET /?a=%zz[1]|{} HTTP/1.1\r\nx: \"<#>\"\r\n\r\n",
            Ok(("GET /?a=%zz[1]|{} HTTP/1.1\r\nx: \"<#>\"\r\n\r\n", None)),
        );
        check(
            b"G\"T / HTTP/1.1\r\n\r\n",
            Ok(("G\"T / HTTP/1.1\r\n\r\n", None)),
        );
    }

    #[test]
    fn a_fragment_is_refused() {
        check(
            b"GET /a#b HTTP/1.1\r\n\r\n",
            Err(MalformedMessage::Fragment),
        );
    }

    proptest! {
        #[test]
        fn a_line_that_needs_no_change_would_not_be_changed(
            target in "[ -~é]{0,60}",
            field in "[ -~]{0,40}",
        ) {
            let sent = format!("GET /{target} HTTP/1.1\r\nx: {field}\r\n\r\n");
            if !needs_change(sent.as_bytes()) {
                prop_assert_eq!(
                    PartialRequestLine::default().read(sent.as_bytes()),
                    Ok(None)
                );
            }
        }
    }
}
