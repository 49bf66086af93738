//! The program with several workers: each serves its own connections, and all share the node's
//! pools.

use futures_util::future::join_all;
use http::Method;
use shoal_tests::{
    Caller, Origin,
    http2::{self, H2Caller, H2Origin},
    processes::{ProcessNode, Release},
    request,
};

const CALLERS: usize = 8;
const REQUESTS: usize = 50;

#[tokio::test]
async fn workers_share_a_pool_within_its_bound_and_each_caller_gets_its_own_answers() {
    let release = Release::current();
    let (folder, h1, h2) = (
        tempfile::tempdir().expect("a folder"),
        Origin::echo().await,
        H2Origin::start().await,
    );
    let text = format!(
        "[service.h1]\nendpoints = [\"{}\"]\npool.max_connections = 2\n\
         deadlines.connect = \"20s\"\n\
         [service.h2]\nendpoints = [\"http://{}\"]\nprotocol = \"h2\"\n\
         [[route]]\nmatch = \"/h1\"\nservice = \"h1\"\n[[route]]\nmatch = \"/h2\"\n\
         service = \"h2\"\n",
        h1.url(),
        h2.address
    );

    let mut node = ProcessNode::new(folder.path(), 241, "a", &text);
    node.run(&release, &["cluster", "init"]).await;
    node.start(&release, None).await;

    let main = node.main();
    let call = async |caller: usize| {
        let (mut plain, mut streams) = (Caller::connect(main).await, H2Caller::connect(main).await);
        for (number, path) in ["/h1", "/h2"]
            .into_iter()
            .cycle()
            .take(REQUESTS)
            .enumerate()
        {
            let body = format!("{caller} {number}");
            let length = format!("content-length: {}", body.len());
            let answer = plain
                .ask(request(&format!("POST {path}"), &[&length], &body))
                .await;
            assert_eq!((answer.status, answer.text()), (200, body.clone()));

            let reply = streams
                .send(
                    http2::request(Method::POST, path)
                        .body(http2::full(body.clone()))
                        .expect("a request"),
                )
                .await;
            assert_eq!(reply.text(), body);
        }
    };

    join_all((0..CALLERS).map(call)).await;
    assert_eq!(h1.count(), CALLERS * REQUESTS, "none was sent twice");
    assert!(h1.connections() <= 2, "{} connections", h1.connections());
}
