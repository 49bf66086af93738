//! The deadline for a connection that the kernel does not answer.

use shoal_tests::{Gateway, get, in_front_of};
use std::time::Duration;

#[tokio::test]
async fn an_address_that_swallows_connections_is_given_up_in_time() {
    // The backlog of a listener that never accepts fills up; the next connection gets no answer at
    // all.
    let listener = {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket
            .bind("127.0.0.1:0".parse().expect("an address"))
            .expect("a free port");
        socket.listen(1).expect("a listener")
    };

    let address = listener.local_addr().expect("an address");
    let mut waiting = Vec::new();
    loop {
        let connecting = tokio::net::TcpStream::connect(address);
        match tokio::time::timeout(Duration::from_millis(150), connecting).await {
            Ok(Ok(stream)) => waiting.push(stream),
            _ => break,
        }
        assert!(waiting.len() < 100, "a backlog of one has an end");
    }

    let gateway = Gateway::start(&in_front_of(
        &format!("http://{address}"),
        "deadlines = { connect = \"200ms\" }",
    ))
    .await;
    get(gateway.main(), "/").await.refuses(502, "E5020");
}
