//! The structure of inputs, so that one part can be changed while the lengths around it stay
//! correct.

use cluster::gossip::fuzzing::{blocks, split_delta};
use prost::encoding::{decode_varint, encode_varint};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InputStructure {
    /// Bytes without a known structure.
    Plain,
    /// Protobuf fields.
    Fields,
    /// One byte, then protobuf fields.
    Tagged,
    /// The header of a frame, then protobuf fields.
    Framed,
    /// Parts separated by a byte.
    Split(u8),
    /// Parts with a length of two bytes before each.
    Pieces,
    /// A gossip message: the part before the delta, and the unpacked delta.
    Message,
    /// A delta without a message around it.
    Delta,
    /// [`InputStructure::Pieces`], where each piece is a byte and a gossip message.
    Messages,
}

#[derive(Clone, Debug)]
pub(super) struct InputPart {
    head: Vec<u8>,
    pub(super) body: Vec<u8>,
}

impl InputStructure {
    /// Whether any number of parts is allowed, in any order.
    pub(super) fn is_list(self) -> bool {
        !matches!(self, Self::Plain | Self::Message | Self::Delta)
    }

    /// The structure inside a part.
    pub(super) fn inner(self) -> Option<Self> {
        match self {
            Self::Messages => Some(Self::Message),
            Self::Fields | Self::Tagged | Self::Framed => Some(Self::Fields),
            _ => None,
        }
    }

    pub(super) fn split(self, input: &[u8]) -> Option<Vec<InputPart>> {
        let part = |head: &[u8], body: &[u8]| InputPart {
            head: head.to_vec(),
            body: body.to_vec(),
        };

        match self {
            Self::Plain => None,
            Self::Fields => fields(input, Vec::new()),
            Self::Tagged => fields(input.get(1..)?, input[..1].to_vec()),
            Self::Framed => fields(input.get(4..)?, input[..4].to_vec()),
            Self::Split(at) => Some(
                input
                    .split(|byte| *byte == at)
                    .map(|word| part(&[], word))
                    .collect(),
            ),
            Self::Pieces => Some(
                split_pieces(input)
                    .into_iter()
                    .map(|piece| part(&[], piece))
                    .collect(),
            ),
            Self::Messages => Some(
                split_pieces(input)
                    .into_iter()
                    .map(|piece| {
                        let (head, body) = piece.split_at(piece.len().min(1));
                        part(head, body)
                    })
                    .collect(),
            ),
            Self::Message => {
                let (head, operations) = split_delta(input)?;
                Some(vec![part(&[], &head), part(&[], &operations)])
            }
            Self::Delta => Some(vec![part(
                &[],
                &cluster::gossip::fuzzing::operations(input)?,
            )]),
        }
    }

    pub(super) fn join(self, parts: &[InputPart]) -> Vec<u8> {
        match self {
            Self::Plain => parts.iter().flat_map(|part| part.body.clone()).collect(),
            Self::Fields | Self::Tagged | Self::Framed => {
                let mut input = Vec::new();
                for InputPart { head, body } in parts {
                    input.extend(head);
                    if is_delimited(head) {
                        encode_varint(body.len() as u64, &mut input);
                    }
                    input.extend(body);
                }

                input
            }
            Self::Split(at) => parts
                .iter()
                .map(|part| &part.body[..])
                .collect::<Vec<&[u8]>>()
                .join(&at),
            Self::Pieces | Self::Messages => join_pieces(
                parts
                    .iter()
                    .map(|part| [&part.head[..], &part.body[..]].concat()),
            ),
            Self::Message => match parts {
                [head, operations] => [&head.body[..], &blocks(&operations.body)[..]].concat(),
                _ => Vec::new(),
            },
            Self::Delta => parts.iter().flat_map(|part| blocks(&part.body)).collect(),
        }
    }
}

/// Splits protobuf fields. The head has the tag, the body has the value without its length.
/// `before` becomes the first part.
fn fields(mut rest: &[u8], before: Vec<u8>) -> Option<Vec<InputPart>> {
    let mut parts = Vec::new();
    if !before.is_empty() {
        parts.push(InputPart {
            head: Vec::new(),
            body: before,
        });
    }

    while !rest.is_empty() {
        let (tag, after) = varint(rest)?;
        let head = rest[..rest.len() - after.len()].to_vec();
        let (body, after) = match tag & 7 {
            0 => {
                let (_, beyond) = varint(after)?;
                after.split_at(after.len() - beyond.len())
            }
            1 => after.split_at_checked(8)?,
            5 => after.split_at_checked(4)?,
            2 => {
                let (length, content) = varint(after)?;
                content.split_at_checked(usize::try_from(length).ok()?)?
            }
            _ => return None,
        };

        parts.push(InputPart {
            head,
            body: body.to_vec(),
        });
        rest = after;
    }

    Some(parts)
}

/// Whether a length follows this tag.
fn is_delimited(head: &[u8]) -> bool {
    head.first().is_some_and(|tag| tag & 7 == 2)
}

fn varint(mut bytes: &[u8]) -> Option<(u64, &[u8])> {
    let number = decode_varint(&mut bytes).ok()?;
    Some((number, bytes))
}

/// Splits an input into pieces. The last piece may be shorter than its length says.
pub(super) fn split_pieces(mut rest: &[u8]) -> Vec<&[u8]> {
    let mut split_pieces = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk() {
        let (piece, after) =
            after.split_at(usize::from(u16::from_le_bytes(*length)).min(after.len()));
        split_pieces.push(piece);
        rest = after;
    }

    split_pieces
}

/// The inverse of [`split_pieces`]. Pieces longer than 65,535 bytes are cut.
pub(super) fn join_pieces(split_pieces: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut input = Vec::new();
    for piece in split_pieces {
        let piece = piece.as_ref();
        let length = u16::try_from(piece.len()).unwrap_or(u16::MAX);
        input.extend(length.to_le_bytes());
        input.extend(&piece[..usize::from(length)]);
    }

    input
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_inputs_are_joined_unchanged() {
        let inputs: [(InputStructure, &[u8], usize); 9] = [
            (
                InputStructure::Fields,
                &[
                    0x0a, 1, b'a', 0x10, 0x96, 1, 0x51, 1, 2, 3, 4, 5, 6, 7, 8, 0x5d, 1, 2, 3, 4,
                ],
                4,
            ),
            (InputStructure::Fields, &[], 0),
            (InputStructure::Tagged, &[9, 0x0a, 0], 2),
            (InputStructure::Framed, &[1, 0, 1, 0, 0x0a, 1, b'a'], 2),
            (InputStructure::Split(b' '), b"a b  c", 4),
            (InputStructure::Pieces, &[1, 0, 7, 0, 0, 2, 0, 8, 9], 3),
            (InputStructure::Messages, &[3, 0, 1, 2, 3], 1),
            (InputStructure::Delta, &[2, 2, 0, 1, 2, 0], 1),
            (
                InputStructure::Message,
                &[1, 1, 9, 9, 9, 9, 0, 0, 2, 2, 0, 1, 2, 0],
                2,
            ),
        ];

        for (structure, input, count) in inputs {
            let parts = structure
                .split(input)
                .unwrap_or_else(|| panic!("{structure:?} of {input:?}"));
            assert_eq!(
                (parts.len(), structure.join(&parts)),
                (count, input.to_vec()),
                "{structure:?}"
            );
        }
    }

    #[test]
    fn inputs_without_the_structure_are_not_split() {
        for (structure, input) in [
            (InputStructure::Plain, &b"a"[..]),
            (InputStructure::Fields, &[0x0a, 9]),
            (InputStructure::Fields, &[0x0b]),
            (InputStructure::Framed, &[1]),
            (InputStructure::Delta, &[7]),
        ] {
            assert!(
                structure.split(input).is_none(),
                "{structure:?} of {input:?}"
            );
        }
    }
}
