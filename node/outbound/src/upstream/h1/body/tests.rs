use super::*;
use proptest::prelude::*;

/// Data, trailers, and the bytes that are left over.
type DecodedBody = (Vec<u8>, Option<HeaderMap>, Vec<u8>);

/// Decodes a body that arrives in these pieces; `Err` has the error's text.
fn read(mut remaining: BodyDecoder, pieces: &[&[u8]]) -> Result<DecodedBody, String> {
    let (mut data, mut trailers, mut left_over) = (Vec::new(), None, Vec::new());
    for piece in pieces {
        let mut bytes = Bytes::copy_from_slice(piece);
        while let Some(frame) = remaining
            .decode(&mut bytes)
            .map_err(|error| error.to_string())?
        {
            match frame.into_data() {
                Ok(piece) => data.extend_from_slice(&piece),
                Err(frame) => trailers = frame.into_trailers().ok(),
            }
        }

        left_over.extend_from_slice(&bytes);
    }

    remaining
        .connection_closed()
        .map_err(|error| error.to_string())?;

    Ok((data, trailers, left_over))
}

#[test]
fn chunks_are_parsed_strictly() {
    for (body, expected) in [
        ("5\r\nhello\r\n0\r\n\r\n", Ok("hello")),
        ("005\r\nhello\r\n000\r\n\r\n", Ok("hello")),
        ("A\r\n0123456789\r\n1\r\nx\r\n0\r\n\r\n", Ok("0123456789x")),
        ("5;name=value\r\nhello\r\n0 ;last\r\n\r\n", Ok("hello")),
        ("0\r\n\r\n", Ok("")),
        (
            "5\r\nhello\r\n",
            Err("connection closed before the body was complete"),
        ),
        (
            "5\r\nhel",
            Err("connection closed before the body was complete"),
        ),
        (
            "0\r\n",
            Err("connection closed before the body was complete"),
        ),
        (
            "\r\nhello\r\n0\r\n\r\n",
            Err("invalid chunked encoding: missing chunk size"),
        ),
        (
            ";x\r\nhello\r\n0\r\n\r\n",
            Err("invalid chunked encoding: missing chunk size"),
        ),
        (
            "0x5\r\nhello\r\n0\r\n\r\n",
            Err("invalid chunked encoding: chunk size is not a hexadecimal number"),
        ),
        (
            "-5\r\nhello\r\n0\r\n\r\n",
            Err("invalid chunked encoding: chunk size is not a hexadecimal number"),
        ),
        (
            "5\nhello\r\n0\r\n\r\n",
            Err("invalid chunked encoding: chunk size is not a hexadecimal number"),
        ),
        (
            "00000000000000005\r\nhello\r\n0\r\n\r\n",
            Err("invalid chunked encoding: chunk size has too many digits"),
        ),
        (
            "5\r\nhelloXX0\r\n\r\n",
            Err("invalid chunked encoding: missing CRLF after the chunk size or data"),
        ),
        (
            "5\r\nhello\n0\r\n\r\n",
            Err("invalid chunked encoding: missing CRLF after the chunk size or data"),
        ),
        (
            "5\rXhello\r\n0\r\n\r\n",
            Err("invalid chunked encoding: missing CRLF after the chunk size or data"),
        ),
        (
            "5;a\nhello\r\n0\r\n\r\n",
            Err("invalid chunked encoding: control character in a chunk extension"),
        ),
        (
            "3 5\r\nhel\r\n0\r\n\r\n",
            Err("invalid chunked encoding: chunk size is not a hexadecimal number"),
        ),
        (
            "5;a=\0\r\nhello\r\n0\r\n\r\n",
            Err("invalid chunked encoding: control character in a chunk extension"),
        ),
        (
            "0\r\na: b\n\nHTTP/1.1 200 OK\r\n\r\n",
            Err("invalid chunked encoding: malformed trailers"),
        ),
        (
            "0\r\n\n",
            Err("invalid chunked encoding: malformed trailers"),
        ),
        (
            "0\r\nbad trailer\r\n\r\n",
            Err("invalid chunked encoding: malformed trailers"),
        ),
    ] {
        let read = read(BodyDecoder::chunked(), &[body.as_bytes()]);
        let read = read
            .as_ref()
            .map(|(data, _, _)| std::str::from_utf8(data).expect("it is ASCII"))
            .map_err(String::as_str);
        assert_eq!(read, expected, "{body:?}");
    }
}

#[test]
fn extensions_and_trailers_are_bounded() {
    let extensions = format!("1;{}\r\nx\r\n", "a".repeat(1000)).repeat(20);
    assert_eq!(
        read(BodyDecoder::chunked(), &[extensions.as_bytes()]),
        Err("invalid chunked encoding: chunk extensions are too long".to_owned())
    );

    let trailers = format!("0\r\n{}", "x: y\r\n".repeat(4000));
    assert_eq!(
        read(BodyDecoder::chunked(), &[trailers.as_bytes()]),
        Err("invalid chunked encoding: trailers are too large".to_owned())
    );

    let many = format!("0\r\n{}\r\n", "x: y\r\n".repeat(TRAILER_FIELDS_MAX + 1));
    assert_eq!(
        read(BodyDecoder::chunked(), &[many.as_bytes()]),
        Err("invalid chunked encoding: malformed trailers".to_owned())
    );
}

#[test]
fn trailers_that_concern_the_message_are_skipped() {
    let body = "0\r\ngrpc-status: 0\r\nContent-Length: 5\r\ntransfer-encoding: chunked\r\n\
                host: a\r\nconnection: close\r\n\r\n";
    let (_, trailers, _) = read(BodyDecoder::chunked(), &[body.as_bytes()]).expect("it is whole");
    let trailers = trailers.expect("one of them is end to end");
    assert_eq!(trailers.len(), 1);
    assert_eq!(trailers["grpc-status"], "0");
}

#[test]
fn the_last_data_frame_is_marked_as_the_last() {
    let mut remaining = BodyDecoder::chunked();
    let mut bytes = Bytes::from_static(b"5\r\nhello\r\n0\r\n\r\n");
    remaining
        .decode(&mut bytes)
        .expect("it is whole")
        .expect("there is data");
    assert!(remaining.is_done());

    let mut remaining = BodyDecoder::length(5);
    remaining
        .decode(&mut Bytes::from_static(b"hello"))
        .expect("it is whole")
        .expect("there is data");
    assert!(remaining.is_done());
}

#[test]
fn bytes_after_a_body_are_left_over() {
    for (remaining, body) in [
        (BodyDecoder::length(5), "helloHTTP/1.1"),
        (BodyDecoder::chunked(), "5\r\nhello\r\n0\r\n\r\nHTTP/1.1"),
    ] {
        let (data, _, left_over) = read(remaining, &[body.as_bytes()]).expect("it is whole");
        assert_eq!((&*data, &*left_over), (&b"hello"[..], &b"HTTP/1.1"[..]));
    }

    assert_eq!(
        read(BodyDecoder::length(5), &[b"hell"]),
        Err("connection closed before the body was complete".to_owned())
    );
    assert_eq!(
        read(BodyDecoder::UntilClose, &[b"he", b"llo"]),
        Ok((b"hello".to_vec(), None, Vec::new()))
    );
}

/// Splits `body` at `cuts`.
fn cut<'a>(body: &'a [u8], cuts: &[usize]) -> Vec<&'a [u8]> {
    let mut places: Vec<usize> = cuts
        .iter()
        .map(|cut| cut % (body.len() + 1))
        .chain([0, body.len()])
        .collect();
    places.sort_unstable();
    places
        .windows(2)
        .map(|pair| &body[pair[0]..pair[1]])
        .collect()
}

proptest! {
    #[test]
    fn a_body_may_be_split_anywhere(
        chunks in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..40), 0..8),
        trailer in any::<bool>(),
        cuts in proptest::collection::vec(any::<usize>(), 0..20),
    ) {
        let mut body = Vec::new();
        for chunk in &chunks {
            body.extend_from_slice(format!("{:X};e\r\n", chunk.len()).as_bytes());
            body.extend_from_slice(chunk);
            body.extend_from_slice(b"\r\n");
        }

        body.extend_from_slice(if trailer {
            b"0\r\nx: y\r\n\r\n"
        } else {
            b"0\r\n\r\n"
        });

        let (data, trailers, left_over) =
            read(BodyDecoder::chunked(), &cut(&body, &cuts)).expect("it is whole");
        prop_assert_eq!(data, chunks.concat());
        prop_assert_eq!(trailers.is_some(), trailer);
        prop_assert!(left_over.is_empty());
    }

    #[test]
    fn no_bytes_make_it_panic(
        bytes in proptest::collection::vec(
            prop_oneof![
                Just(b'\r'),
                Just(b'\n'),
                Just(b'0'),
                Just(b'5'),
                any::<u8>()
            ],
            0..100,
        ),
        cuts in proptest::collection::vec(any::<usize>(), 0..9),
    ) {
        let _ = read(BodyDecoder::chunked(), &cut(&bytes, &cuts));
    }
}
