//! curl, which has none of our code, decodes compressed responses.

use shoal_tests::{
    Gateway, Origin, in_front_of,
    peers::{printed, read_lines, run},
    setups::compression::{PLAIN, numbers},
    wait::within,
};
use std::sync::Arc;
use tokio::sync::Notify;

#[tokio::test]
async fn curl_decodes_what_it_asked_for() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .answer(
                    "200 OK",
                    "content-type: text/plain\r\netag: \"v1\"\r\n",
                    numbers(),
                )
                .await
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(&origin.url(), "compress = true")).await;
    let url = format!("http://{}/", gateway.main());
    for version in ["--http1.1", "--http2-prior-knowledge", "--http1.0"] {
        for coding in ["zstd", "br", "gzip"] {
            let accepted = format!("accept-encoding: {coding}");
            let written = "\n%{size_download} %header{content-encoding} %header{etag}";
            let output = run(
                "curl",
                &[
                    "-sS",
                    "-m",
                    "20",
                    version,
                    "--compressed",
                    "-H",
                    &accepted,
                    "-w",
                    written,
                    &url,
                ],
            )
            .await;

            let (body, about) = printed(&output)
                .rsplit_once('\n')
                .map(|(body, about)| (body.to_string(), about.to_string()))
                .expect("lines");
            assert!(
                body == numbers(),
                "{version} {coding}: {} bytes",
                body.len()
            );

            let (size, about) = about.split_once(' ').expect("words");
            assert_eq!(about, format!("{coding} \"v1~{coding}\""), "{version}");
            assert!(
                size.parse::<usize>().expect("a size") < numbers().len() / 2,
                "{version} {coding}: {size}"
            );
        }
    }
}

#[tokio::test]
async fn a_compressed_line_arrives_before_the_next_one_is_sent() {
    let next = Arc::new(Notify::new());
    let origin = Origin::start({
        let next = next.clone();
        move |exchange| {
            let next = next.clone();
            Box::pin(async move {
                exchange
                    .say(format!(
                        "HTTP/1.1 200 OK\r\n{PLAIN}transfer-encoding: chunked\r\n\r\n"
                    ))
                    .await?;

                for line in 0..5 {
                    next.notified().await;
                    exchange.chunk(format!("line {line}\n")).await?;
                }

                exchange.chunk("").await
            })
        }
    })
    .await;

    let gateway = Gateway::start(&in_front_of(&origin.url(), "compress = true")).await;
    let url = format!("http://{}/", gateway.main());
    for coding in ["zstd", "br", "gzip"] {
        let accepted = format!("accept-encoding: {coding}");
        let (curl, mut lines) = read_lines(
            "curl",
            &["-sSN", "-m", "20", "--compressed", "-H", &accepted, &url],
        )
        .await;

        for line in 0..5 {
            next.notify_one();
            let read = within("a line", lines.next_line())
                .await
                .expect("text")
                .expect("a line");
            assert_eq!(read, format!("line {line}"), "{coding}");
        }

        assert_eq!(
            within("the end", lines.next_line()).await.expect("text"),
            None
        );

        curl.ended().await;
    }
}
