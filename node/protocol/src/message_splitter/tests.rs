use super::*;
use proptest::prelude::*;

const NEXT: &str = "GET /next HTTP/1.1\r\n\r\n";

/// Reads a message and the one after it in pieces of this size. Returns the length of the first.
fn read(sent: &str, body: BodyLength, piece: usize) -> Result<Option<usize>, MalformedMessage> {
    let (mut messages, mut read) = (MessageSplitter::default(), 0);
    while read < sent.len() {
        let end = sent.len().min(read + piece);
        read += messages.take_message_bytes(&sent.as_bytes()[read..end])?;
        if matches!(messages, MessageSplitter::Complete) {
            messages.set_body_length(body);
        }

        if matches!(messages, MessageSplitter::Between)
            && sent.as_bytes()[..read].iter().any(|byte| *byte > b' ')
        {
            return Ok(Some(read));
        }
    }

    Ok(None)
}

fn check(message: &str, body: BodyLength, expected: Result<(), MalformedMessage>) {
    for piece in (1..40).chain([usize::MAX / 2]) {
        let expected = expected.map(|()| Some(message.len()));
        assert_eq!(
            read(&format!("{message}{NEXT}"), body, piece),
            expected,
            "{message:?} in pieces of {piece}"
        );
    }
}

#[test]
fn a_head_ends_with_its_first_empty_line() {
    let long = format!("GET /{} HTTP/1.1\r\nhost: a\r\n\r\n", "x".repeat(200));
    for head in [
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/1.1\n\n",
        "GET / HTTP/1.1\nhost: a\n\r\n",
        "\r\n\n\r\nGET / HTTP/1.1\r\na: b\r\n\r\n",
        &long,
    ] {
        check(head, BodyLength::Known(0), Ok(()));
    }
}

#[test]
fn a_body_ends_where_its_length_says() {
    check(
        "POST / HTTP/1.1\r\n\r\nfive\n",
        BodyLength::Known(5),
        Ok(()),
    );
    check(
        "POST / HTTP/1.1\r\n\r\n\r\n\r\n\n",
        BodyLength::Known(5),
        Ok(()),
    );
}

#[test]
fn a_chunked_body_ends_with_its_last_chunk_and_trailers() {
    for (body, expected) in [
        ("0\r\n\r\n", Ok(())),
        ("5\r\nhello\r\n0\r\n\r\n", Ok(())),
        (
            "1A;a=\"b\"\r\nabcdefghijklmnopqrstuvwxyz\r\n00 \t;x\r\n\r\n",
            Ok(()),
        ),
        ("5\r\n\r\n0\r\n\r\n0\r\nsum: 1\r\nx: \r\n\r\n", Ok(())),
        ("5\r\nhello\r\n0\n\r\n", Err(MalformedMessage::ChunkSize)),
        ("5\r\nhello\r\n0\r\n\n", Err(MalformedMessage::Trailers)),
        ("0\r\nsum: 1\n\r\n", Err(MalformedMessage::Trailers)),
        ("0\r\nsum: 1\r\n\n", Err(MalformedMessage::Trailers)),
        ("0\r\nsum: 1\r\r\n", Err(MalformedMessage::Trailers)),
        ("0\r\n\r\r\n", Err(MalformedMessage::Trailers)),
        ("0\r\r\n", Err(MalformedMessage::ChunkSize)),
        ("5\nhello\r\n0\r\n\r\n", Err(MalformedMessage::ChunkSize)),
        (
            "5;a\nb\r\nhello\r\n0\r\n\r\n",
            Err(MalformedMessage::ChunkSize),
        ),
        ("5\r\nhello\n0\r\n\r\n", Err(MalformedMessage::ChunkEnd)),
        ("5\r\nhello\r0\r\n\r\n", Err(MalformedMessage::ChunkEnd)),
        ("\r\n", Err(MalformedMessage::ChunkSize)),
        ("10000000000000000\r\n", Err(MalformedMessage::ChunkSize)),
    ] {
        check(
            &format!("POST / HTTP/1.1\r\n\r\n{body}"),
            BodyLength::Chunked,
            expected,
        );
    }
}

#[test]
fn a_head_that_hyper_cannot_end_is_an_error() {
    let mut messages = MessageSplitter::default();
    assert_eq!(
        messages.take_message_bytes(b"GET / HTTP/1.1\r\n\r\nmore"),
        Ok(18)
    );
    assert_eq!(
        messages.take_message_bytes(b"more"),
        Err(MalformedMessage::Head)
    );
}

proptest! {
    #[test]
    fn a_head_ends_where_a_search_byte_by_byte_finds_its_end(
        rest in "[a\r\n]{0,120}",
        piece in 1_usize..80,
    ) {
        let sent = format!("G{rest}");
        let expected = (1..=sent.len())
            .find(|end| sent[..*end].ends_with("\n\n") || sent[..*end].ends_with("\n\r\n"));
        prop_assert_eq!(read(&sent, BodyLength::Known(0), piece), Ok(expected));
    }
}
