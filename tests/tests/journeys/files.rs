//! Files from a folder.

use shoal_tests::{
    Caller, Gateway, Origin, ask, get, in_front_of, request,
    setups::files::{route, site},
};
use std::{
    fs,
    os::unix::fs::{FileExt as _, symlink},
};

#[tokio::test]
async fn a_path_gets_its_file_the_index_of_its_folder_or_the_fallback() {
    let top = site(&[
        "index.html",
        "a b.JS",
        "docs/index.html",
        "bare/x",
        ".well-known/x",
    ]);
    let gateway = Gateway::start(&route(top.path(), "files.fallback = '/index.html'")).await;

    for (path, file, kind) in [
        ("/app/", "index.html", "text/html"),
        ("/app/a%20b.JS?v=1", "a b.JS", "text/javascript"),
        ("/app/docs/", "docs/index.html", "text/html"),
        (
            "/app/.well-known/x",
            ".well-known/x",
            "application/octet-stream",
        ),
        ("/app/users/ann.lee", "index.html", "text/html"),
        ("/app/bare/", "index.html", "text/html"),
        ("/app/bare/x/y", "index.html", "text/html"),
    ] {
        let answer = get(gateway.main(), path).await;
        assert_eq!((answer.status, &*answer.text()), (200, file), "{path}");
        assert!(
            answer.fields.all("content-type").concat().starts_with(kind),
            "{path}"
        );
    }

    for (path, location) in [("/app", "/app/"), ("/app/docs?a=1", "/app/docs/?a=1")] {
        assert_eq!(
            get(gateway.main(), path).await.fields.get("location"),
            Some(location)
        );
    }

    get(gateway.main(), "/app/missing.js")
        .await
        .refuses(404, "E4045");
    ask(gateway.main(), request("POST /app/", &[], "x"))
        .await
        .refuses(405, "E4053");
}

#[tokio::test]
async fn a_large_file_has_validators_and_ranges() {
    let top = site(&["big.bin"]);
    let content = (0..300_000_u32)
        .map(|at| (at % 251) as u8)
        .collect::<Vec<_>>();
    fs::write(top.path().join("public/big.bin"), &content).expect("it can be written");

    let gateway = Gateway::start(&route(top.path(), "")).await;
    let with =
        async |fields: &[&str]| ask(gateway.main(), request("GET /app/big.bin", fields, "")).await;
    let whole = with(&[]).await;
    assert!(whole.body == content);

    let [tag, modified] = ["etag", "last-modified"].map(|name| whole.fields.all(name).concat());
    assert_eq!(with(&[&format!("if-none-match: {tag}")]).await.status, 304);
    assert_eq!(
        with(&[&format!("if-modified-since: {modified}")])
            .await
            .status,
        304
    );

    let part = with(&["range: bytes=1000-200000", &format!("if-range: {tag}")]).await;
    assert_eq!(
        (part.status, part.fields.get("content-range")),
        (206, Some("bytes 1000-200000/300000"))
    );
    assert!(part.body == content[1000..=200_000]);
    assert_eq!(
        with(&["range: bytes=0-1", "if-range: \"old\""])
            .await
            .status,
        200
    );

    with(&["range: bytes=300000-"]).await.refuses(416, "E4160");
    with(&["if-match: \"old\""]).await.refuses(412, "E4120");
    let head = ask(gateway.main(), request("HEAD /app/big.bin", &[], "")).await;
    assert_eq!(
        (head.fields.get("content-length"), head.fields.get("etag")),
        (Some("300000"), Some(&*tag))
    );
}

#[tokio::test]
async fn nothing_is_served_from_outside_the_folder_or_of_the_node_itself() {
    let top = site(&[
        "a/x",
        ".env",
        "state/x",
        "password",
        "../outside",
        "../public2/x",
    ]);

    let public = top.path().join("public");
    for (link, target) in [
        ("inner", "a/x"),
        ("out", "../outside"),
        ("up", ".."),
        ("beside", "../public2"),
        ("own", "state"),
        ("o", "o"),
    ] {
        symlink(target, public.join(link)).expect("a link");
    }

    let keys = format!(
        "encoded_slash = 'keep'\ndouble_escape = 'keep'\nrequest.set.x-a.file = {:?}",
        public.join("password")
    );
    let gateway = Gateway::start(&format!(
        "[node]\nstate_dir = {:?}\n{}",
        public.join("state"),
        route(top.path(), &keys)
    ))
    .await;
    assert_eq!(get(gateway.main(), "/app/inner").await.text(), "a/x");

    for path in [
        "out",
        "up/outside",
        "beside/x",
        "state/x",
        "own/x",
        "password",
        ".env",
        "%2Eenv",
        "a%2Fx",
        "a%252Fx",
        "a/x/",
        "a",
        "o",
    ] {
        get(gateway.main(), &format!("/app/{path}"))
            .await
            .refuses(404, "E4045");
    }

    for path in [
        "../outside",
        "%2e%2e/outside",
        "..%2Foutside",
        "a%00",
        &"x".repeat(300),
    ] {
        assert!(
            matches!(
                get(gateway.main(), &format!("/app/{path}")).await.status,
                400 | 404
            ),
            "{path}"
        );
    }
}

#[tokio::test]
async fn the_service_gets_what_no_file_answers_and_the_folder_may_be_switched() {
    let top = site(&["1/a.txt", "2/a.txt"]);
    let origin = Origin::ok().await;
    let current = top.path().join("current");
    let gateway =
        Gateway::start(&in_front_of(&origin.url(), &format!("files = {current:?}"))).await;
    for version in ["1", "2"] {
        let next = top.path().join("next");
        symlink(format!("public/{version}"), &next)
            .and_then(|()| fs::rename(next, &current))
            .expect("a link");
        assert_eq!(
            get(gateway.main(), "/a.txt").await.text(),
            format!("{version}/a.txt")
        );
    }

    let lines = ["GET /", "GET /b.txt", "POST /a.txt"];
    for line in lines {
        assert_eq!(
            ask(gateway.main(), request(line, &[], "")).await.status,
            200
        );
    }

    assert_eq!(
        origin
            .requests()
            .iter()
            .map(|it| format!("{} {}", it.method, it.target))
            .collect::<Vec<_>>(),
        lines
    );
}

#[tokio::test]
async fn a_secret_is_not_served_after_its_link_has_been_switched_or_where_the_node_reads_it_anew_each_time()
 {
    let top = site(&["1/key", "2/key", "token"]);
    let public = top.path().join("public");
    symlink("1/key", public.join("key")).expect("a link");

    let identity = format!(
        "type = 'azure_workload_identity', tenant = 'a', client_id = 'b', scopes = 'c', \
         token_file = {:?}",
        public.join("token")
    );
    let service = format!(
        "[service.s]\nendpoints = ['http://127.0.0.1:1']\n\
         credentials = {{ {identity}, authority = 'http://127.0.0.1:1' }}\n"
    );

    let gateway = Gateway::start(
        &(service
            + &route(
                top.path(),
                &format!("request.set.x-a.file = {:?}", public.join("key")),
            )),
    )
    .await;

    fs::remove_file(public.join("key"))
        .and_then(|()| symlink("2/key", public.join("key")))
        .expect("another link");
    for path in ["key", "1/key", "2/key", "token"] {
        get(gateway.main(), &format!("/app/{path}"))
            .await
            .refuses(404, "E4045");
    }
}

#[tokio::test]
async fn the_tag_of_a_file_follows_its_content_and_not_its_time() {
    let top = site(&["a.bin"]);
    let gateway = Gateway::start(&route(top.path(), "")).await;
    let file = top.path().join("public/a.bin");
    let tag_of = async |byte: u8, length: usize, seconds: u64| {
        let new = top.path().join("new");
        fs::write(&new, vec![byte; length]).expect("it can be written");
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
        fs::File::open(&new)
            .and_then(|it| it.set_modified(time))
            .and_then(|()| fs::rename(new, &file))
            .expect("it can be replaced");

        ask(gateway.main(), request("HEAD /app/a.bin", &[], ""))
            .await
            .fields
            .all("etag")
            .concat()
    };

    for length in [10, 300_000] {
        let first = tag_of(1, length, 1 << 30).await;
        assert_ne!(tag_of(2, length, 1 << 30).await, first);
        assert_eq!(tag_of(1, length, 1).await, first);
    }
}

#[tokio::test]
async fn pipelined_requests_get_large_files_and_their_ranges_in_order() {
    let top = site(&["small"]);
    let content = (0..2_500_000_u32)
        .map(|at| (at % 251) as u8)
        .collect::<Vec<_>>();
    fs::write(top.path().join("public/big"), &content).expect("it can be written");

    let gateway = Gateway::start(&route(top.path(), "")).await;
    let mut caller = Caller::connect(gateway.main()).await;
    let last = request(
        "GET /app/big",
        &["range: bytes=1048570-1048580", "connection: close"],
        "",
    );
    caller
        .send(request("GET /app/big", &[], "") + &request("GET /app/small", &[], "") + &last)
        .await;

    for expected in [&content[..], b"small", &content[1_048_570..=1_048_580]] {
        assert!(caller.answer().await.body == expected);
    }
    assert!(caller.end().await.is_empty());
}

#[tokio::test]
async fn downloads_at_the_same_time_get_the_current_file_whichever_of_them_leaves() {
    let top = site(&["big.bin"]);
    let public = top.path().join("public");
    let gateway = Gateway::start(&route(top.path(), "")).await;

    for period in [251, 241] {
        let content: Vec<u8> = (0..2_500_000_u32).map(|at| (at % period) as u8).collect();
        fs::write(public.join("next.bin"), &content)
            .and_then(|()| fs::rename(public.join("next.bin"), public.join("big.bin")))
            .expect("it can be replaced");

        let mut callers = Vec::new();
        for _ in 0..6 {
            let mut caller = Caller::connect_abrupt(gateway.main()).await;
            caller.send(request("GET /app/big.bin", &[], "")).await;
            callers.push(caller);
        }

        callers.drain(..2);
        for caller in &mut callers {
            assert!(caller.answer().await.body == content);
        }
    }
}

#[tokio::test]
async fn a_file_that_is_changed_in_place_arrives_as_it_was_or_is_broken_off() {
    for (size, is_shortened) in [
        (600_000, true),
        (3_000_000, true),
        (12_000_000, true),
        (12_000_000, false),
    ] {
        let top = site(&["big.bin"]);
        let path = top.path().join("public/big.bin");
        let content = vec![b'a'; size];
        fs::write(&path, &content).expect("it can be written");

        let gateway = Gateway::start(&route(top.path(), "")).await;
        let mut caller = Caller::connect_narrow(gateway.main()).await;
        caller.send(request("GET /app/big.bin", &[], "")).await;
        let (_, mut decoder) = caller.begin().await;
        let mut body = caller
            .piece(&mut decoder)
            .await
            .expect("no error")
            .expect("a piece");

        let file = fs::File::options()
            .write(true)
            .open(&path)
            .expect("it is there");
        if is_shortened {
            file.set_len(size as u64 - 100)
                .expect("it can be shortened");
        } else {
            file.write_all_at(&vec![b'b'; size + 1], 0)
                .expect("it can be written");
        }

        while let Ok(Some(piece)) = caller.piece(&mut decoder).await {
            body.extend(piece);
        }
        assert!(
            body.len() < size || body == content,
            "{size} {is_shortened}"
        );
    }
}

#[tokio::test]
async fn a_download_goes_on_while_its_file_is_appended_to() {
    let top = site(&["big.log"]);
    let path = top.path().join("public/big.log");
    let content: Vec<u8> = (0..5_000_000_u32).map(|at| (at % 251) as u8).collect();
    fs::write(&path, &content).expect("it can be written");

    let gateway = Gateway::start(&route(top.path(), "")).await;
    let mut caller = Caller::connect_narrow(gateway.main()).await;
    caller.send(request("GET /app/big.log", &[], "")).await;
    let (_, mut decoder) = caller.begin().await;

    let file = fs::File::options()
        .write(true)
        .open(&path)
        .expect("it is there");
    file.write_all_at(b"more", content.len() as u64)
        .expect("it can be written");
    let mut body = Vec::new();
    while let Some(piece) = caller
        .piece(&mut decoder)
        .await
        .expect("it is not broken off")
    {
        body.extend(piece);
    }

    assert!(body == content);
    assert_eq!(caller.get("/app/missing.js").await.status, 404);
}
