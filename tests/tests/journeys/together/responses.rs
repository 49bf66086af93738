//! A body that a processor should see never passes unseen, and what was made for one caller reaches no other.

use super::{key, node, processor, route, send, service, write};
use serde_json::json;
use shoal_tests::{Answer, Gateway, Origin, ask, get, request};
use std::{collections::BTreeSet, time::Duration};

const MASKED: &str = "x-case: masked";

/// `card 1234`, as gzip packs it.
const PACKED: &[u8] =
    b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\x4b\x4e\x2c\x4a\x51\x30\x34\x32\x36\x01\x00\x1f\x95\x52\x0c\x09\x00\x00\x00";

fn cookie_of(answer: &Answer) -> Option<String> {
    answer.fields.get("set-cookie").and_then(|cookie| cookie.split(';').next()).map(|pair| format!("cookie: {pair}"))
}

#[tokio::test]
async fn a_response_that_is_compressed_or_a_part_unasked_is_masked_or_refused() {
    let Some((_processor, mask)) = processor("response = 'body'\nfailure = 'pass'").await else { return };
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            match &*exchange.request.target.clone() {
                "/gzip" => exchange.answer("200 OK", "content-encoding: gzip\r\n", PACKED).await,
                "/unknown" => exchange.answer("200 OK", "content-encoding: compress\r\n", "card 1234").await,
                _ => exchange.answer("206 Partial Content", "content-range: bytes 5-8/9\r\n", "1234").await,
            }
        })
    })
    .await;
    let (node, _cluster) = node(&[mask, service(&origin), route("/**", "service = 'up'\nprocess = 'mask'")].concat()).await;
    let unpacked = send(&node, "GET /gzip", &[MASKED, "accept-encoding: gzip"], "").await;
    assert_eq!((&*unpacked.text(), unpacked.fields.get("content-encoding")), ("card ****", None));
    for line in ["GET /unknown", "GET /part"] {
        send(&node, line, &[MASKED], "").await.refuses(502, "E5025");
    }
}

#[tokio::test]
async fn a_processor_sees_a_file_whole_whichever_range_or_compression_is_asked_for() {
    let Some((_processor, mask)) = processor("response = 'body'").await else { return };
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), "a.txt", "card 1234");
    write(folder.path(), "a.txt.gz", PACKED);
    let files = format!("files = {{ folder = {:?}, precompressed = true }}\nprocess = 'mask'", folder.path());
    let (node, _cluster) = node(&(mask + &route("/**", &files))).await;
    for field in ["range: bytes=5-", "accept-encoding: gzip"] {
        let answer = send(&node, "GET /a.txt", &[MASKED, field], "").await;
        assert_eq!((answer.status, &*answer.text()), (200, "card ****"), "{field}");
    }
}

#[tokio::test]
async fn the_tag_of_what_a_processor_has_made_for_one_caller_does_not_fit_the_next() {
    let Some((_processor, mask)) = processor("response = 'body'").await else { return };
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), "a.txt", "made");
    let (node, _cluster) = node(&(mask + &route("/**", &format!("files.folder = {:?}\nprocess = 'mask'", folder.path())))).await;
    let first = send(&node, "GET /a.txt", &["x-case: for ann"], "").await;
    assert_eq!((&*first.text(), first.fields.get("last-modified")), ("made for ann", None));
    let held = format!("if-none-match: {}", first.fields.get("etag").expect("a tag"));
    assert_eq!(send(&node, "GET /a.txt", &["x-case: for bob", &held], "").await.text(), "made for bob");
    assert_eq!(send(&node, "GET /a.txt", &["x-case: for ann", &held], "").await.status, 304);
}

#[tokio::test(start_paused = true)]
async fn a_response_for_a_known_caller_is_private_unless_the_route_or_the_endpoint_calls_it_public() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            let said = exchange.request.fields.get("x-say").map(|it| format!("cache-control: {it}\r\n"));
            exchange.answer("200 OK", &said.unwrap_or_default(), "page").await
        })
    })
    .await;
    let routes = [("/own", ""), ("/open", "auth = 'none'"), ("/shared", "response.set.cache-control = 'public, max-age=5'")];
    let routes = routes.map(|(path, keys)| route(path, &format!("service = 'up'\n{keys}")));
    let (node, _cluster) = node(&["[auth.keys]\ntype = 'api_key'\n", &service(&origin), &routes.concat()].concat()).await;
    let key = key(&node, json!({ "client": "ann" })).await;
    for (path, field, expected) in [
        ("/own", "x-other: 1", "private"),
        ("/own", "x-say: max-age=60", "private, max-age=60"),
        ("/own", "x-say: public, max-age=60", "public, max-age=60"),
        ("/own", "x-say: no-store", "no-store"),
        ("/open", "x-say: max-age=60", "max-age=60"),
        ("/shared", "x-other: 1", "public, max-age=5"),
    ] {
        assert_eq!(send(&node, &format!("GET {path}"), &[&key, field], "").await.fields.all("cache-control"), [expected], "{path} {field}");
    }
}

#[tokio::test]
async fn another_list_of_kept_headers_empties_the_cache_of_its_route() {
    let origin = Origin::ok().await;
    let text = |kept: &str| service(&origin) + &route("/**", &format!("service = 'up'\ncache.ttl = '1h'\nrequest.keep = ['{kept}']"));
    let gateway = Gateway::start(&text("x-a")).await;
    for (kept, asked) in [("x-a", 1), ("x-a", 1), ("x-b", 2)] {
        gateway.reload(&text(kept)).await.expect("it is valid");
        assert_eq!((get(gateway.main(), "/").await.status, origin.count()), (200, asked), "{kept}");
    }
}

#[tokio::test]
async fn a_caller_keeps_its_endpoint_beside_a_cache_and_after_a_restart_with_more_endpoints() {
    let mut origins = Vec::new();
    for name in ["a", "b", "c", "d"] {
        origins.push(Origin::saying("200 OK", name).await);
    }
    let folder = tempfile::tempdir().expect("a folder");
    let text = |origins: &[Origin]| {
        let urls: Vec<_> = origins.iter().map(Origin::url).collect();
        let service = format!("[service.up]\nendpoints = {urls:?}\nbalance.cookie = 'at'\n");
        format!("[node]\nstate_dir = {:?}\n{service}{}", folder.path(), route("/**", "service = 'up'\ncache = true"))
    };
    let (first_run, mut callers) = (Gateway::start(&text(&origins[..2])).await, Vec::new());
    for _ in 0..30 {
        let first = get(first_run.main(), "/").await;
        callers.push((cookie_of(&first).expect("a cookie"), first.text()));
    }
    assert_eq!(callers.iter().map(|(_, name)| name).collect::<BTreeSet<_>>().len(), 2);
    first_run.drain(Duration::ZERO, Duration::ZERO).await;
    drop(first_run);
    let gateway = Gateway::start(&text(&origins)).await;
    for (cookie, name) in &callers {
        assert_eq!(&ask(gateway.main(), request("GET /", &[cookie], "")).await.text(), name);
    }
}

#[tokio::test]
async fn neither_a_processor_nor_a_header_of_nginx_lets_a_shared_cache_keep_the_response_to_a_known_caller() {
    let Some((_processor, mask)) = processor("").await else { return };
    let origin =
        Origin::start(|exchange| Box::pin(async move { exchange.answer("200 OK", "x-accel-expires: 60\r\n", "page").await })).await;
    let routes = route("/**", "service = 'up'\nprocess = 'mask'");
    let (node, _cluster) = node(&["[auth.keys]\ntype = 'api_key'\n", &mask, &service(&origin), &routes].concat()).await;
    let key = key(&node, json!({ "client": "ann" })).await;
    assert_eq!(send(&node, "GET /", &[&key], "").await.fields.get("x-accel-expires"), None);
    assert_eq!(send(&node, "GET /", &[&key, "x-case: exhausted"], "").await.fields.all("cache-control"), ["private, max-age=5"]);
}
