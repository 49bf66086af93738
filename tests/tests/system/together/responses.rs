//! A body that a processor should see never passes unseen, and what was made for one caller reaches
//! no other.

use super::processor;
use serde_json::json;
use shoal_tests::{
    Origin,
    setups::together::{key, node, route, send, service, write},
};

const MASKED: &str = "x-case: masked";

/// `card 1234`, as gzip packs it.
const PACKED: &[u8] = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\x4b\x4e\x2c\x4a\x51\x30\x34\x32\x36\x01\x00\x1f\x95\x52\x0c\x09\x00\x00\x00";

#[tokio::test]
async fn a_response_that_is_compressed_or_a_part_unasked_is_masked_or_refused() {
    let (_processor, mask) = processor("response = 'body'\nfailure = 'pass'").await;
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            match &*exchange.request.target.clone() {
                "/gzip" => {
                    exchange
                        .answer("200 OK", "content-encoding: gzip\r\n", PACKED)
                        .await
                }
                "/unknown" => {
                    exchange
                        .answer("200 OK", "content-encoding: compress\r\n", "card 1234")
                        .await
                }
                _ => {
                    exchange
                        .answer(
                            "206 Partial Content",
                            "content-range: bytes 5-8/9\r\n",
                            "1234",
                        )
                        .await
                }
            }
        })
    })
    .await;

    let (node, _cluster) = node(
        &[
            mask,
            service(&origin),
            route("/**", "service = 'up'\nprocess = 'mask'"),
        ]
        .concat(),
    )
    .await;

    let unpacked = send(&node, "GET /gzip", &[MASKED, "accept-encoding: gzip"], "").await;
    assert_eq!(
        (&*unpacked.text(), unpacked.fields.get("content-encoding")),
        ("card ****", None)
    );

    for line in ["GET /unknown", "GET /part"] {
        send(&node, line, &[MASKED], "").await.refuses(502, "E5025");
    }
}

#[tokio::test]
async fn a_processor_sees_a_file_whole_whichever_range_or_compression_is_asked_for() {
    let (_processor, mask) = processor("response = 'body'").await;
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), "a.txt", "card 1234");
    write(folder.path(), "a.txt.gz", PACKED);

    let files = format!(
        "files = {{ folder = {:?}, precompressed = true }}\nprocess = 'mask'",
        folder.path()
    );
    let (node, _cluster) = node(&(mask + &route("/**", &files))).await;
    for field in ["range: bytes=5-", "accept-encoding: gzip"] {
        let answer = send(&node, "GET /a.txt", &[MASKED, field], "").await;
        assert_eq!(
            (answer.status, &*answer.text()),
            (200, "card ****"),
            "{field}"
        );
    }
}

#[tokio::test]
async fn the_tag_of_what_a_processor_has_made_for_one_caller_does_not_fit_the_next() {
    let (_processor, mask) = processor("response = 'body'").await;
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), "a.txt", "made");

    let (node, _cluster) = node(
        &(mask
            + &route(
                "/**",
                &format!("files.folder = {:?}\nprocess = 'mask'", folder.path()),
            )),
    )
    .await;

    let first = send(&node, "GET /a.txt", &["x-case: for ann"], "").await;
    assert_eq!(
        (&*first.text(), first.fields.get("last-modified")),
        ("made for ann", None)
    );

    let held = format!(
        "if-none-match: {}",
        first.fields.get("etag").expect("a tag")
    );
    assert_eq!(
        send(&node, "GET /a.txt", &["x-case: for bob", &held], "")
            .await
            .text(),
        "made for bob"
    );
    assert_eq!(
        send(&node, "GET /a.txt", &["x-case: for ann", &held], "")
            .await
            .status,
        304
    );
}

#[tokio::test]
async fn neither_a_processor_nor_a_header_of_nginx_lets_a_shared_cache_keep_the_response_to_a_known_caller()
 {
    let (_processor, mask) = processor("").await;
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .answer("200 OK", "x-accel-expires: 60\r\n", "page")
                .await
        })
    })
    .await;

    let routes = route("/**", "service = 'up'\nprocess = 'mask'");
    let (node, _cluster) = node(
        &[
            "[auth.keys]\ntype = 'api_key'\n",
            &mask,
            &service(&origin),
            &routes,
        ]
        .concat(),
    )
    .await;

    let key = key(&node, json!({ "client": "ann" })).await;
    assert_eq!(
        send(&node, "GET /", &[&key], "")
            .await
            .fields
            .get("x-accel-expires"),
        None
    );
    assert_eq!(
        send(&node, "GET /", &[&key, "x-case: exhausted"], "")
            .await
            .fields
            .all("cache-control"),
        ["private, max-age=5"]
    );
}
