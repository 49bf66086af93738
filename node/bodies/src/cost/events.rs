//! Finds the JSON in a response body. The body may be one JSON document, a sequence of values as in
//! NDJSON, or server-sent events with JSON in their `data` fields.
//!
//! The format is detected from the first byte, because LLM servers often send the wrong
//! `Content-Type`.

use super::{Reported, fields::FieldReader};
use config::ReportedCost;
use std::sync::Arc;

const DATA: &[u8] = b"data:";

pub(super) struct EventReader {
    fields: FieldReader,
    place: Place,
    /// Whether the last line has ended with CR, to which a LF may belong.
    is_after_cr: bool,
}

#[derive(Clone, Copy)]
enum Place {
    Start,
    Json,
    /// The reader is at the field name of a line of a server-sent event, and has matched this many
    /// bytes of [`DATA`].
    Name(usize),
    Data,
    OtherLine,
}

impl EventReader {
    pub(super) fn new(settings: Arc<ReportedCost>) -> Self {
        Self {
            fields: FieldReader::new(settings),
            place: Place::Start,
            is_after_cr: false,
        }
    }

    pub(super) fn reported(&self) -> Reported {
        self.fields.reported()
    }

    pub(super) fn read(&mut self, mut bytes: &[u8]) {
        while let [first, rest @ ..] = bytes {
            let is_after_cr = std::mem::take(&mut self.is_after_cr);
            match (self.place, *first) {
                (Place::Json, _) => return self.fields.read(bytes),
                // Spaces, a byte order mark, and the separator of RFC 7464.
                (Place::Start, b' ' | b'\t' | b'\r' | b'\n' | 0xef | 0xbb | 0xbf | 0x1e) => {
                    bytes = rest
                }
                (Place::Start, b'{' | b'[') => self.place = Place::Json,
                (Place::Start, _) => self.place = Place::Name(0),
                (_, b'\n') if is_after_cr => bytes = rest,
                (place, b'\r' | b'\n') => {
                    match place {
                        Place::Name(0) => self.fields.start_over(),
                        Place::Data => self.fields.read(b"\n"),
                        _ => {}
                    }
                    (self.place, self.is_after_cr, bytes) = (Place::Name(0), *first == b'\r', rest);
                }
                (Place::Name(at), byte) if byte == DATA[at] => {
                    (self.place, bytes) = (
                        if at + 1 == DATA.len() {
                            Place::Data
                        } else {
                            Place::Name(at + 1)
                        },
                        rest,
                    );
                }
                (Place::Name(_), _) => self.place = Place::OtherLine,
                (Place::Data | Place::OtherLine, _) => {
                    let (line, rest) =
                        bytes.split_at(memchr::memchr2(b'\r', b'\n', bytes).unwrap_or(bytes.len()));
                    if matches!(self.place, Place::Data) {
                        self.fields.read(line);
                    }
                    bytes = rest;
                }
            }
        }
    }
}
