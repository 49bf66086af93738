//! Parses the PROXY header that a load balancer sends before a connection, in version 1 or 2.
//!
//! The decoder is given bytes as they arrive, and reports how many of the last piece belong to the
//! header; the rest belongs to the connection. It never allocates, and detects any other protocol
//! at the first byte that differs.
//!
//! Extensions of version 2 (TLVs) are skipped: only the addresses are used.
//!
//! The crate `ppp` (2.3) calls a line malformed that has arrived up to its last port, so a header
//! could not be split anywhere.

use std::{
    error::Error,
    fmt,
    net::{IpAddr, SocketAddr},
};

/// The source and destination addresses in a PROXY header: those of the connection that the load
/// balancer accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProxyAddresses {
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProxyHeaderProgress {
    NeedMore,
    Done {
        /// The addresses in the header. `None` if it has none, or if the connection is the
        /// balancer's own, as for its health checks.
        header: Option<ProxyAddresses>,
        /// How many of the bytes that were last passed to the decoder belong to the PROXY header.
        /// The rest are the connection's data.
        consumed: usize,
    },
    /// The PROXY header is invalid. The connection cannot be used, because the end of the header is
    /// unknown.
    Bad(ProxyError),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProxyError {
    /// The bytes are not a PROXY header of either version.
    Missing,
    /// The text line of a version 1 PROXY header is longer than 107 bytes.
    LineLength,
    /// The text line of a version 1 PROXY header is malformed.
    Line,
    /// The PROXY header's version is unknown, or its command is neither LOCAL nor PROXY.
    Version,
    /// The PROXY header's address family or transport is unknown, or its transport is datagrams.
    Family,
    /// The length of a version 2 PROXY header is too short for the addresses of its address family.
    Short,
    /// The extensions (TLVs) of a version 2 PROXY header are longer than `EXTENSIONS_MAX`.
    Length,
}

impl fmt::Display for ProxyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Missing => "missing PROXY protocol header at the start of the connection",
            Self::LineLength => "the PROXY line is longer than 107 bytes",
            Self::Line => "the PROXY line is malformed",
            Self::Version => "the PROXY header has an unknown version or command",
            Self::Family => {
                "the PROXY header has an unsupported address family or transport protocol"
            }
            Self::Short => "the PROXY header is too short for its address family",
            Self::Length => "the PROXY header is longer than 4 KiB",
        })
    }
}

impl Error for ProxyError {}

const LINE_BEGIN: &[u8] = b"PROXY ";
/// The maximum length of a PROXY header of version 1, including CR LF.
const LINE_MAX: usize = 107;

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The length of the fixed part of a version 2 PROXY header: signature, version and command, family
/// and transport, and length.
const FIXED: usize = 16;
/// The length of the two UNIX socket paths in a version 2 PROXY header, which are skipped.
const PATHS: usize = 216;
const EXTENSIONS_MAX: usize = 4 * 1024;

/// Decodes one PROXY protocol header. It cannot be used again after it has returned anything but
/// [`ProxyHeaderProgress::NeedMore`].
#[derive(Debug)]
pub struct ProxyHeaderDecoder {
    /// The bytes of the PROXY header received so far: the line of version 1, or version 2 up to the
    /// end of its addresses.
    kept: [u8; LINE_MAX],
    length: usize,
    found: Option<ParsedProxyHeader>,
}

/// The addresses from a PROXY header, and the number of the header's remaining bytes, which are
/// skipped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ParsedProxyHeader {
    header: Option<ProxyAddresses>,
    skip: usize,
}

impl Default for ProxyHeaderDecoder {
    fn default() -> Self {
        Self {
            kept: [0; LINE_MAX],
            length: 0,
            found: None,
        }
    }
}

impl ProxyHeaderDecoder {
    /// Passes the next received bytes to the PROXY header decoder. The header may be split
    /// anywhere.
    pub fn feed(&mut self, piece: &[u8]) -> ProxyHeaderProgress {
        let mut rest = piece;
        while self.found.is_none() {
            let Some((byte, behind)) = rest.split_first() else {
                return ProxyHeaderProgress::NeedMore;
            };

            rest = behind;
            self.kept[self.length] = *byte;
            self.length += 1;
            match parse(&self.kept[..self.length]) {
                Ok(found) => self.found = found,
                Err(error) => return ProxyHeaderProgress::Bad(error),
            }
        }

        match &mut self.found {
            Some(found) if found.skip > rest.len() => {
                found.skip -= rest.len();
                ProxyHeaderProgress::NeedMore
            }
            Some(found) => ProxyHeaderProgress::Done {
                header: found.header,
                consumed: piece.len() - rest.len() + found.skip,
            },
            None => ProxyHeaderProgress::NeedMore,
        }
    }
}

/// Parses the bytes received so far; `None` if more are needed. It never asks for more than
/// [`LINE_MAX`] bytes.
fn parse(header: &[u8]) -> Result<Option<ParsedProxyHeader>, ProxyError> {
    match header.first() {
        Some(b'P') => line(header),
        _ => binary(header),
    }
}

fn line(line: &[u8]) -> Result<Option<ParsedProxyHeader>, ProxyError> {
    check_prefix(line, LINE_BEGIN)?;

    match line {
        [text @ .., b'\r', b'\n'] => {
            let text = str::from_utf8(&text[LINE_BEGIN.len()..]).map_err(|_| ProxyError::Line)?;
            Ok(Some(ParsedProxyHeader {
                header: line_addresses(text)?,
                skip: 0,
            }))
        }
        // Only LF may follow CR, and LF may stand nowhere else.
        [.., b'\r', _] | [.., b'\n'] => Err(ProxyError::Line),
        _ if line.len() == LINE_MAX => Err(ProxyError::LineLength),
        _ => Ok(None),
    }
}

/// Parses the addresses of a version 1 line, such as `TCP4 192.0.2.1 192.0.2.2 4711 443`.
fn line_addresses(text: &str) -> Result<Option<ProxyAddresses>, ProxyError> {
    let mut words = text.split(' ');
    let family = words.next();
    if family == Some("UNKNOWN") {
        return Ok(None);
    }

    let mut address = || {
        let word = words.next()?;
        match family? {
            "TCP4" => word.parse().ok().map(IpAddr::V4),
            "TCP6" => word.parse().ok().map(IpAddr::V6),
            _ => None,
        }
    };

    let (source, destination) = address().zip(address()).ok_or(ProxyError::Line)?;
    let mut port = || {
        let word = words.next()?;
        let well_formed = word == "0"
            || (word.bytes().all(|byte| byte.is_ascii_digit()) && !word.starts_with('0'));
        if well_formed {
            word.parse::<u16>().ok()
        } else {
            None
        }
    };

    let (source_port, destination_port) = port().zip(port()).ok_or(ProxyError::Line)?;
    match words.next() {
        Some(_) => Err(ProxyError::Line),
        None => Ok(Some(ProxyAddresses {
            source: (source, source_port).into(),
            destination: (destination, destination_port).into(),
        })),
    }
}

fn binary(header: &[u8]) -> Result<Option<ParsedProxyHeader>, ProxyError> {
    check_prefix(header, SIGNATURE)?;
    let Some((fixed, addresses)) = header.split_first_chunk::<FIXED>() else {
        return Ok(None);
    };

    let [.., command, family, high, low] = *fixed;
    let length = usize::from(u16::from_be_bytes([high, low]));
    let (kept, described) = match (command, family) {
        // The addresses of a LOCAL header are ignored.
        (0x20, _) | (0x21, 0x00) => (0, 0),
        (0x21, 0x11) => (12, 12),
        (0x21, 0x21) => (36, 36),
        (0x21, 0x31) => (0, PATHS),
        (0x21, _) => return Err(ProxyError::Family),
        _ => return Err(ProxyError::Version),
    };

    if length < described {
        return Err(ProxyError::Short);
    }
    if length - described > EXTENSIONS_MAX {
        return Err(ProxyError::Length);
    }
    if addresses.len() < kept {
        return Ok(None);
    }

    Ok(Some(ParsedProxyHeader {
        header: binary_addresses(addresses),
        skip: length - kept,
    }))
}

fn binary_addresses(addresses: &[u8]) -> Option<ProxyAddresses> {
    let pair = |source: IpAddr, destination: IpAddr, ports: [u8; 4]| {
        let [from_high, from_low, to_high, to_low] = ports;
        let (from, to) = (
            u16::from_be_bytes([from_high, from_low]),
            u16::from_be_bytes([to_high, to_low]),
        );
        ProxyAddresses {
            source: (source, from).into(),
            destination: (destination, to).into(),
        }
    };

    if let Ok(&[a, b, c, d, e, f, g, h, ref ports @ ..]) = <&[u8; 12]>::try_from(addresses) {
        return Some(pair([a, b, c, d].into(), [e, f, g, h].into(), *ports));
    }

    let (source, rest) = addresses.split_first_chunk::<16>()?;
    let (destination, ports) = rest.split_first_chunk::<16>()?;
    Some(pair(
        (*source).into(),
        (*destination).into(),
        ports.try_into().ok()?,
    ))
}

fn check_prefix(header: &[u8], with: &[u8]) -> Result<(), ProxyError> {
    let both = header.len().min(with.len());
    if header[..both] == with[..both] {
        Ok(())
    } else {
        Err(ProxyError::Missing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Feeds `bytes` split at every position, and compares the result:
    /// `SOURCE DESTINATION CONSUMED`, or another text.
    fn check(bytes: &[u8], expected: &str) {
        for cut in 0..=bytes.len() {
            assert_eq!(
                shown(feed_cut(bytes, cut)),
                expected,
                "{:?} cut at {cut}",
                bytes.escape_ascii().to_string()
            );
        }
    }

    /// The result for two pieces. `consumed` counts the bytes of both.
    fn feed_cut(bytes: &[u8], cut: usize) -> ProxyHeaderProgress {
        let mut decoder = ProxyHeaderDecoder::default();
        match decoder.feed(&bytes[..cut]) {
            ProxyHeaderProgress::NeedMore => match decoder.feed(&bytes[cut..]) {
                ProxyHeaderProgress::Done { header, consumed } => ProxyHeaderProgress::Done {
                    header,
                    consumed: consumed + cut,
                },
                other => other,
            },
            other => other,
        }
    }

    fn shown(progress: ProxyHeaderProgress) -> String {
        match progress {
            ProxyHeaderProgress::NeedMore => "more".to_string(),
            ProxyHeaderProgress::Done {
                header:
                    Some(ProxyAddresses {
                        source,
                        destination,
                    }),
                consumed,
            } => {
                format!("{source} {destination} {consumed}")
            }
            ProxyHeaderProgress::Done {
                header: None,
                consumed,
            } => format!("- {consumed}"),
            ProxyHeaderProgress::Bad(error) => format!("{error:?}"),
        }
    }

    /// A header of version 2 with `payload` after the fixed part.
    fn binary(command: u8, family: u8, payload: &[u8]) -> Vec<u8> {
        let length = u16::try_from(payload.len())
            .expect("a short payload")
            .to_be_bytes();
        [SIGNATURE, &[command, family], &length, payload].concat()
    }

    const IPV4: &[u8] = &[192, 0, 2, 1, 192, 0, 2, 2, 0x12, 0x67, 1, 187];

    fn ipv6() -> Vec<u8> {
        let address = |last| [&[0x20, 0x01, 0x0d, 0xb8][..], &[0; 11], &[last]].concat();
        [address(1), address(2), vec![0x12, 0x67, 1, 187]].concat()
    }

    #[test]
    fn a_line_of_version_1_is_parsed() {
        check(
            b"PROXY TCP4 192.0.2.1 192.0.2.2 4711 443\r\nGET /",
            "192.0.2.1:4711 192.0.2.2:443 41",
        );
        check(
            b"PROXY TCP6 2001:db8::1 2001:db8::2 4711 443\r\n",
            "[2001:db8::1]:4711 [2001:db8::2]:443 45",
        );
        check(
            b"PROXY TCP4 0.0.0.0 255.255.255.255 0 65535\r\n",
            "0.0.0.0:0 255.255.255.255:65535 44",
        );
        check(b"PROXY UNKNOWN\r\nGET /", "- 15");
        check(b"PROXY UNKNOWN ffff::1 whatever\r\n", "- 32");
        check(b"PROXY TCP4 192.0.2.1 192.0.2.2 4711 443\r", "more");
        check(b"", "more");
    }

    #[test]
    fn a_malformed_line_is_refused() {
        for line in [
            &b"PROXY TCP4 192.0.2.1 192.0.2.2 4711 443\n"[..],
            b"PROXY TCP4 192.0.2.1 192.0.2.2 4711 443\rx",
            b"PROXY TCP4 192.0.2.1 192.0.2.2 4711\r\n",
            b"PROXY TCP4 192.0.2.1 192.0.2.2 4711 443 1\r\n",
            b"PROXY TCP4  192.0.2.1 192.0.2.2 4711 443\r\n",
            b"PROXY TCP4 192.0.2.1 192.0.2.2 4711 65536\r\n",
            b"PROXY TCP4 192.0.2.1 192.0.2.2 04711 443\r\n",
            b"PROXY TCP4 192.0.2.1 192.0.2.2 +471 443\r\n",
            b"PROXY TCP4 192.0.2.01 192.0.2.2 4711 443\r\n",
            b"PROXY TCP4 2001:db8::1 2001:db8::2 4711 443\r\n",
            b"PROXY TCP6 192.0.2.1 192.0.2.2 4711 443\r\n",
            b"PROXY UDP4 192.0.2.1 192.0.2.2 4711 443\r\n",
            b"PROXY TCP4 \xff 192.0.2.2 4711 443\r\n",
            b"PROXY \r\n",
        ] {
            check(line, "Line");
        }

        let filled =
            |length: usize| [b"PROXY UNKNOWN ", &*vec![b'x'; length - 16], b"\r\n"].concat();
        check(&filled(107), "- 107");
        check(&filled(108), "LineLength");
        check(b"GET / HTTP/1.1\r\n", "Missing");
        check(b"PROXYTCP4", "Missing");
        check(b"\x16\x03\x01", "Missing");
    }

    #[test]
    fn a_header_of_version_2_is_parsed() {
        check(
            &[&binary(0x21, 0x11, IPV4)[..], b"GET /"].concat(),
            "192.0.2.1:4711 192.0.2.2:443 28",
        );
        check(
            &binary(0x21, 0x21, &ipv6()),
            "[2001:db8::1]:4711 [2001:db8::2]:443 52",
        );
        check(
            &binary(0x21, 0x11, &[IPV4, &[0x01, 0, 2, b'h', b'2']].concat()),
            "192.0.2.1:4711 192.0.2.2:443 33",
        );
        check(&binary(0x21, 0x31, &[0; 216]), "- 232");
        check(&binary(0x21, 0x00, &[1, 2, 3]), "- 19");
        check(&binary(0x20, 0x11, IPV4), "- 28");
        check(&binary(0x20, 0xff, &[]), "- 16");
        check(&binary(0x21, 0x11, IPV4)[..27], "more");
        check(&binary(0x21, 0x11, &[IPV4, &[0; 9]].concat())[..36], "more");
    }

    #[test]
    fn a_malformed_header_of_version_2_is_refused() {
        check(&binary(0x11, 0x11, IPV4), "Version");
        check(&binary(0x22, 0x11, IPV4), "Version");
        check(&binary(0x21, 0x12, IPV4), "Family");
        check(&binary(0x21, 0x41, IPV4), "Family");
        check(&binary(0x21, 0x11, &IPV4[..11]), "Short");
        check(&binary(0x21, 0x21, IPV4), "Short");
        check(&binary(0x21, 0x31, &[0; 215]), "Short");
        check(b"\r\n\r\n\0\r\nQUIX\n", "Missing");
    }

    #[test]
    fn extensions_are_skipped_up_to_4_kib() {
        let with = |extensions: usize| binary(0x21, 0x11, &[IPV4, &vec![0; extensions]].concat());
        assert_eq!(
            shown(feed_cut(&with(4096), 20)),
            "192.0.2.1:4711 192.0.2.2:443 4124"
        );
        assert_eq!(shown(feed_cut(&with(4097), 20)), "Length");
        assert_eq!(shown(feed_cut(&binary(0x20, 0, &[0; 4097]), 20)), "Length");
    }

    /// Valid headers, almost valid ones, and random bytes.
    fn anything() -> impl Strategy<Value = Vec<u8>> {
        let noise = || prop::collection::vec(any::<u8>(), 0..60);
        prop_oneof![
            noise(),
            noise().prop_map(|noise| [LINE_BEGIN, &noise].concat()),
            "(TCP4|TCP6|UNKNOWN)( [0-9a-f.:]{1,12}){0,5}\r\n.{0,9}".prop_map(|line| [
                LINE_BEGIN,
                line.as_bytes()
            ]
            .concat()),
            (
                0x1f..0x23u8,
                prop::sample::select(vec![0u8, 0x11, 0x12, 0x21, 0x31]),
                noise()
            )
                .prop_map(|(command, family, payload)| binary(command, family, &payload)),
        ]
    }

    proptest! {
        #[test]
        fn bytes_may_be_split_anywhere(
            bytes in anything(),
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..6),
        ) {
            let whole = ProxyHeaderDecoder::default().feed(&bytes);
            let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).collect();
            cuts.push(bytes.len());
            cuts.sort_unstable();
            let (mut decoder, mut from, mut answer) = (
                ProxyHeaderDecoder::default(),
                0,
                ProxyHeaderProgress::NeedMore,
            );

            for cut in cuts {
                answer = match decoder.feed(&bytes[from..cut]) {
                    ProxyHeaderProgress::Done { header, consumed } => ProxyHeaderProgress::Done {
                        header,
                        consumed: consumed + from,
                    },
                    other => other,
                };

                from = cut;
                if answer != ProxyHeaderProgress::NeedMore {
                    break;
                }
            }

            prop_assert_eq!(answer, whole);
        }
    }
}
