//! Writes JSON without serde, for output that is generated for every request.
//!
//! Arbitrary bytes are encoded as a valid single-line JSON string that is safe to show in a
//! terminal: control characters are escaped, including Unicode control characters and those that
//! change the text direction.

/// Writes a string with its quotes. It is cut after `max` bytes and then ends with `…`. Bytes that
/// are not UTF-8 become U+FFFD.
#[inline]
pub fn write_string(out: &mut Vec<u8>, text: &[u8], max: usize) {
    out.push(b'"');
    match truncate(text, max) {
        None if is_plain(text) => out.extend_from_slice(text),
        Some(kept) => {
            write_escaped(out, kept);
            out.extend_from_slice("…".as_bytes());
        }
        None => write_escaped(out, text),
    }

    out.push(b'"');
}

/// Returns the first `max` bytes of a longer text, or a few less so that no character is cut in
/// half.
#[inline]
fn truncate(text: &[u8], max: usize) -> Option<&[u8]> {
    if text.len() <= max {
        return None;
    }

    let continues = |at: usize| text[at] & 0b1100_0000 == 0b1000_0000;
    let end = (max.saturating_sub(3)..=max)
        .rev()
        .find(|at| !continues(*at))
        .unwrap_or(max);
    Some(&text[..end])
}

/// Whether a byte is copied into a JSON string as it is: printable ASCII except `"` and `\`.
#[inline]
const fn is_plain_byte(byte: u8) -> bool {
    (byte.wrapping_sub(b' ') <= b'~' - b' ') & (byte != b'"') & (byte != b'\\')
}

/// For each byte value, whether it is plain. For a single byte, this takes fewer instructions.
const PLAIN: [bool; 256] = {
    let mut plain = [false; 256];
    let mut byte = 0;
    while byte < plain.len() {
        plain[byte] = is_plain_byte(byte as u8);
        byte += 1;
    }

    plain
};

/// Whether a string needs no JSON escapes. Most need none, and testing many bytes at once shows
/// that sooner.
#[inline]
pub fn is_plain(text: &[u8]) -> bool {
    if let Some(last) = text.last_chunk() {
        return text.as_chunks().0.iter().all(is_plain_block) && is_plain_block(last);
    }

    if let (Some(first), Some(last)) = (text.first_chunk::<8>(), text.last_chunk::<8>()) {
        let mut both = [0; 16];
        both[..8].copy_from_slice(first);
        both[8..].copy_from_slice(last);
        return is_plain_block(&both);
    }

    text.iter().all(|byte| PLAIN[usize::from(*byte)])
}

/// Written so that the compiler tests all bytes together, with vector instructions.
#[inline(always)]
fn is_plain_block(block: &[u8; 16]) -> bool {
    let mut marks = [0; 16];
    for (mark, byte) in marks.iter_mut().zip(block) {
        *mark = if is_plain_byte(*byte) { 0 } else { u8::MAX };
    }

    marks == [0; 16]
}

fn write_escaped(out: &mut Vec<u8>, mut text: &[u8]) {
    loop {
        let plain = text
            .iter()
            .position(|byte| !PLAIN[usize::from(*byte)])
            .unwrap_or(text.len());
        let (start, rest) = text.split_at(plain);
        out.extend_from_slice(start);

        let Some(byte) = rest.first() else { return };
        if byte.is_ascii() {
            write_escaped_ascii(out, *byte);
            text = &rest[1..];
        } else {
            let end = rest.iter().position(u8::is_ascii).unwrap_or(rest.len());
            write_non_ascii(out, &rest[..end]);
            text = &rest[end..];
        }
    }
}

fn write_escaped_ascii(out: &mut Vec<u8>, byte: u8) {
    match byte {
        b'"' => out.extend_from_slice(b"\\\""),
        b'\\' => out.extend_from_slice(b"\\\\"),
        b'\n' => out.extend_from_slice(b"\\n"),
        b'\r' => out.extend_from_slice(b"\\r"),
        b'\t' => out.extend_from_slice(b"\\t"),
        _ => write_unicode_escape(out, u32::from(byte)),
    }
}

fn write_non_ascii(out: &mut Vec<u8>, text: &[u8]) {
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\u{80}'..='\u{9f}'
                | '\u{200e}'
                | '\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2066}'..='\u{2069}' => {
                    write_unicode_escape(out, u32::from(character));
                }
                _ => out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }

        if !chunk.invalid().is_empty() {
            out.extend_from_slice("\u{fffd}".as_bytes());
        }
    }
}

/// Writes a JSON escape: `\u` and four hexadecimal digits.
fn write_unicode_escape(out: &mut Vec<u8>, code: u32) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    out.extend_from_slice(b"\\u");
    out.extend([12, 8, 4, 0].map(|shift| DIGITS[(code >> shift & 15) as usize]));
}

#[inline]
pub fn write_number(out: &mut Vec<u8>, number: u64) {
    if number < 10 {
        return out.push(b'0' + number as u8);
    }
    out.extend_from_slice(decimal(number, &mut [0; 20]));
}

/// The digits of a number. The longest is 18446744073709551615.
#[inline]
pub fn decimal(mut number: u64, room: &mut [u8; 20]) -> &[u8] {
    let mut start = room.len();
    loop {
        start -= 1;
        room[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return &room[start..];
        }
    }
}

/// Writes exactly `N` digits, with leading zeros. Higher digits are lost.
pub fn write_digits<const N: usize>(out: &mut Vec<u8>, number: u32) {
    let mut digits = [b'0'; N];
    fill_digits(&mut digits, number);
    out.extend_from_slice(&digits);
}

/// Fills `digits` with a decimal number, with leading zeros. Higher digits are lost.
#[inline(always)]
pub fn fill_digits(digits: &mut [u8], mut number: u32) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn written(bytes: &[u8], max: usize) -> String {
        let mut out = Vec::new();
        write_string(&mut out, bytes, max);
        String::from_utf8(out).expect("what is written is UTF-8")
    }

    #[track_caller]
    fn check(bytes: &[u8], expected: &str) {
        assert_eq!(written(bytes, 16), expected);
    }

    #[test]
    fn a_byte_that_needs_an_escape_is_found_at_any_place() {
        for (byte, other) in (0..=u8::MAX).flat_map(|byte| b" !#[]~".map(|other| (byte, other))) {
            let is_copied = matches!(byte, b' '..=b'~') && !b"\"\\".contains(&byte);
            for length in [7, 8, 15, 16, 19, 35] {
                for at in 0..length {
                    let mut text = vec![other; length];
                    text[at] = byte;
                    assert_eq!(is_plain(&text), is_copied, "{text:?}");
                }
            }
        }
    }

    #[test]
    fn characters_that_control_a_terminal_are_escaped() {
        check(b"plain", "\"plain\"");
        check(b"\"\\/", "\"\\\"\\\\/\"");
        check(b"\r\n\t", "\"\\r\\n\\t\"");
        check(b"\0\x1b[2J\x7f", "\"\\u0000\\u001b[2J\\u007f\"");
        check("ä→𝄞".as_bytes(), "\"ä→𝄞\"");
        check("\u{9b}2J".as_bytes(), "\"\\u009b2J\"");
        check("\u{202e}\u{2028}".as_bytes(), "\"\\u202e\\u2028\"");
        check(b"a\xff\xc3b", "\"a\u{fffd}\u{fffd}b\"");
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        check(b"0123456789abcdef", "\"0123456789abcdef\"");
        check(b"0123456789abcdefg", "\"0123456789abcdef…\"");
        check("0123456789abcdeä".as_bytes(), "\"0123456789abcde…\"");
        check("0123456789abc𝄞".as_bytes(), "\"0123456789abc…\"");
        check(&[0x80; 20], &format!("\"{}…\"", "\u{fffd}".repeat(16)));
    }

    proptest! {
        #[test]
        fn a_written_string_reads_as_the_same_text(text in ".{0,40}") {
            prop_assert_eq!(
                serde_json::from_str::<String>(&written(text.as_bytes(), 1_000)).expect("JSON"),
                text
            );
        }

        #[test]
        fn any_bytes_become_a_valid_string(
            bytes in prop::collection::vec(any::<u8>(), 0..60),
            max in 0usize..80,
        ) {
            let read: String = serde_json::from_str(&written(&bytes, max)).expect("JSON");
            if bytes.len() <= max {
                prop_assert_eq!(read, String::from_utf8_lossy(&bytes));
            }
        }

        #[test]
        fn written_numbers_read_as_the_same_numbers(value: u64, small in 0u32..1000) {
            let mut out = Vec::new();
            write_number(&mut out, value);
            prop_assert_eq!(out, value.to_string().into_bytes());
            let mut out = Vec::new();
            write_digits::<3>(&mut out, small);
            prop_assert_eq!(out, format!("{small:03}").into_bytes());
        }
    }
}
