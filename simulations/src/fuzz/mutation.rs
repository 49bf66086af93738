//! Random changes to inputs: bytes are changed, removed, copied and moved, and lengths are
//! falsified.
//!
//! Changes of single bytes mostly break the first length field. Inputs with a known structure are
//! therefore also taken apart, changed in one part, and reassembled with correct lengths.

use super::structure::{InputPart, InputStructure};
use crate::rng::SeededRng;
use prost::encoding::encode_varint;

/// Numbers at boundaries of integer types and of common checks.
const EDGES: [u64; 19] = [
    0,
    1,
    2,
    0x10,
    0x20,
    0x7f,
    0x80,
    0xff,
    0x100,
    0x7fff,
    0x8000,
    0xffff,
    0x1_0000,
    0x7fff_ffff,
    0x8000_0000,
    0xffff_ffff,
    0x7fff_ffff_ffff_ffff,
    0x8000_0000_0000_0000,
    u64::MAX,
];

/// Decimal numbers at such boundaries, as text.
const FIGURES: [&[u8]; 12] = [
    b"0",
    b"-1",
    b"+1",
    b"00",
    b"65535",
    b"65536",
    b"4294967296",
    b"9223372036854775808",
    b"18446744073709551615",
    b"18446744073709551616",
    b"99999999999999999999999999",
    b"1e400",
];

pub(super) struct Mutator<'a> {
    pub(super) rng: &'a mut SeededRng,
    pub(super) structure: InputStructure,
    /// Byte strings that are common in the format.
    pub(super) dictionary: &'a [&'a [u8]],
    pub(super) length_max: usize,
    /// Other inputs, from which parts are copied.
    pub(super) others: &'a [Vec<u8>],
}

impl Mutator<'_> {
    /// Returns the input after one, two, four or eight changes.
    pub(super) fn mutate(&mut self, input: &[u8]) -> Vec<u8> {
        let mut input = input.to_vec();
        let times = 1 << self.rng.between(0..=3);
        for _ in 0..times {
            if self.rng.one_in(2) {
                self.structured(self.structure, &mut input);
            } else {
                self.bytes(&mut input);
            }
        }

        input.truncate(self.length_max);
        input
    }

    fn structured(&mut self, structure: InputStructure, input: &mut Vec<u8>) {
        let Some(mut parts) = structure.split(input) else {
            return self.bytes(input);
        };
        if parts.is_empty() {
            return self.bytes(input);
        }

        let at = self.below(parts.len());
        match self.below(9) {
            0 if structure.is_list() => drop(parts.remove(at)),
            1 if structure.is_list() => parts.insert(at, parts[at].clone()),
            2 if structure.is_list() => {
                let other = self.below(parts.len());
                parts.swap(at, other);
            }
            3 if structure.is_list() => {
                let copied = parts[at..self.until(at, parts.len())].to_vec();
                let room = self.length_max
                    / (copied.iter().map(|part| part.body.len() + 4).sum::<usize>());
                parts.splice(at..at, vec![copied; self.times().min(room)].concat());
            }
            // Parts without a body may take more memory when decoded than they take in the input.
            4 if structure.is_list() => {
                let mut hollow = parts[at..self.until(at, parts.len())].to_vec();
                hollow
                    .iter_mut()
                    .for_each(|part| part.body.truncate(self.below(3)));
                let times = self.times().min(self.length_max / (4 * hollow.len()));
                parts.splice(at..at, vec![hollow; times].concat());
            }
            5 if !self.others.is_empty() => {
                let other = self.below(self.others.len());
                if let Some(theirs) = structure
                    .split(&self.others[other])
                    .filter(|theirs| !theirs.is_empty())
                {
                    let part: InputPart = theirs[self.below(theirs.len())].clone();
                    if structure.is_list() {
                        parts.insert(at, part)
                    } else {
                        parts[at] = part
                    }
                }
            }
            _ => {
                let inner = structure.inner();
                let mut body = std::mem::take(&mut parts[at].body);
                match inner {
                    Some(inner) if self.rng.one_in(2) => self.structured(inner, &mut body),
                    _ => self.bytes(&mut body),
                }

                parts[at].body = body;
            }
        }

        *input = structure.join(&parts);
    }

    fn bytes(&mut self, input: &mut Vec<u8>) {
        let length = input.len();
        let at = self.below(length + 1);
        let run = self.run(length - at);
        match self.below(18) {
            0 if at < length => input[at] ^= 1 << self.below(8),
            1 if at < length => input[at] = self.rng.draw() as u8,
            2 if at < length => {
                input[at] =
                    input[at].wrapping_add((self.rng.between(0..=32) as u8).wrapping_sub(16))
            }
            3 => self.put_number(input, at),
            4 => self.put_varint(input, at),
            5 => drop(input.drain(at..at + run)),
            6 => {
                let copy = input[at..at + run].to_vec();
                let to = self.below(length + 1);
                input.splice(to..to, copy);
            }
            7 => {
                let piece = input[at..at + run.max(1).min(length - at)].to_vec();
                let room = self.length_max.saturating_sub(length) / piece.len().max(1);
                let times = self.times().min(room);
                input.splice(at..at, piece.repeat(times));
            }
            8 => input.truncate(at),
            9 | 10 if !self.others.is_empty() => {
                let other = &self.others[self.below(self.others.len())];
                let from = self.below(other.len() + 1);
                let run = self.run(other.len() - from);
                if self.rng.one_in(2) {
                    input.truncate(at);
                    input.extend(&other[from..]);
                } else {
                    input.splice(at..at, other[from..from + run].iter().copied());
                }
            }
            11 if !self.dictionary.is_empty() => {
                let word = self.dictionary[self.below(self.dictionary.len())];
                let until = if self.rng.one_in(2) {
                    at
                } else {
                    (at + word.len()).min(length)
                };
                input.splice(at..until, word.iter().copied());
            }
            12 => self.put_figure(input, at),
            13 => {
                let random = (0..self.rng.between(1..=8))
                    .map(|_| self.rng.draw() as u8)
                    .collect::<Vec<u8>>();
                input.splice(at..at, random);
            }
            14 => {
                let byte = [0, b' ', b'\n', 0x7f, 0x80, 0xff][self.below(6)];
                input[at..at + run].fill(byte);
            }
            15 => {
                let to = self.below(length - run + 1);
                let piece: Vec<u8> = input.drain(at..at + run).collect();
                input.splice(to..to, piece);
            }
            16 => {
                let tail = [
                    &b"\xff\xfe"[..],
                    b"\xc3\x28",
                    b"\xf0\x9f\x98\x80",
                    "\u{202e}".as_bytes(),
                    b"\r\n",
                    b"\x1b[31m",
                ];
                input.splice(at..at, tail[self.below(tail.len())].iter().copied());
            }
            17 if !self.dictionary.is_empty() => {
                let words: Vec<&[u8]> = (0..self.rng.between(1..=3))
                    .map(|_| self.dictionary[self.below(self.dictionary.len())])
                    .collect();
                let phrase = words.concat();
                let room = self.length_max.saturating_sub(length) / phrase.len().max(1);
                let times = self.times().min(room);
                input.splice(at..at, phrase.repeat(times));
            }
            _ => {}
        }

        input.truncate(self.length_max);
    }

    /// Overwrites bytes with a number of one, two, four or eight bytes.
    fn put_number(&mut self, input: &mut [u8], at: usize) {
        let left = (input.len() - at) as u64;
        let number = match self.below(3) {
            0 => EDGES[self.below(EDGES.len())],
            1 => left.wrapping_add(self.rng.between(0..=4)).wrapping_sub(2),
            _ => EDGES[self.below(EDGES.len())].wrapping_sub(self.rng.between(0..=2)),
        };

        let width = 1 << self.below(4);
        let bytes = if self.rng.one_in(2) {
            number.to_le_bytes()[..width].to_vec()
        } else {
            number.to_be_bytes()[8 - width..].to_vec()
        };

        for (byte, new) in input[at..].iter_mut().zip(bytes) {
            *byte = new;
        }
    }

    /// Replaces a varint by another one.
    fn put_varint(&mut self, input: &mut Vec<u8>, at: usize) {
        let until = input[at..]
            .iter()
            .position(|byte| byte & 0x80 == 0)
            .map_or(input.len(), |last| at + last + 1);
        let number = match self.below(2) {
            0 => EDGES[self.below(EDGES.len())],
            _ => (input.len() - until) as u64 + self.rng.between(0..=2),
        };

        let mut bytes = Vec::new();
        encode_varint(number, &mut bytes);
        input.splice(at..until, bytes);
    }

    /// Replaces a decimal number by another one.
    fn put_figure(&mut self, input: &mut Vec<u8>, at: usize) {
        let Some(from) = input[at..]
            .iter()
            .position(u8::is_ascii_digit)
            .map(|from| at + from)
        else {
            return;
        };

        let until = input[from..]
            .iter()
            .position(|byte| !byte.is_ascii_digit())
            .map_or(input.len(), |length| from + length);
        input.splice(
            from..until,
            FIGURES[self.below(FIGURES.len())].iter().copied(),
        );
    }

    /// The end of a run of one to three parts.
    fn until(&mut self, at: usize, count: usize) -> usize {
        (at + 1 + self.below(3)).min(count)
    }

    /// A random number of repetitions, mostly small.
    fn times(&mut self) -> usize {
        let scale = self.rng.between(1..=16);
        self.below(1 << scale)
    }

    /// A random length, mostly short.
    fn run(&mut self, most: usize) -> usize {
        let scale = self.rng.between(0..=17);
        self.below(1 << scale).min(most)
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.rng.draw() % bound.max(1) as u64) as usize
    }
}
