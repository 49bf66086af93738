use super::{network::Network, world};
use crate::{
    net::{TcpListener, TcpStream},
    ports::listen,
    wait::within,
};
use std::{io::ErrorKind, time::Duration};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// What both kinds of sockets have to agree on.
async fn check_ends_of_connections() {
    let listener = listen();
    let address = listener.local_addr().unwrap();
    assert_eq!(
        TcpListener::bind(address)
            .await
            .err()
            .map(|error| error.kind()),
        Some(ErrorKind::AddrInUse)
    );

    let mut near = TcpStream::connect(address).await.unwrap();
    let (mut far, from) = listener.accept().await.unwrap();
    assert_eq!(from, near.local_addr().unwrap());

    near.shutdown().await.unwrap();
    assert_eq!(far.read(&mut [0]).await.unwrap(), 0);

    far.write_all(b"late").await.unwrap();
    drop(far);
    assert_eq!(
        near.read_to_end(&mut Vec::new()).await.unwrap(),
        4,
        "a half-closed connection still receives"
    );

    let mut near = TcpStream::connect(address).await.unwrap();
    let (mut far, _) = listener.accept().await.unwrap();
    near.write_all(b"ab").await.unwrap();
    far.read_u8().await.unwrap();
    drop(far);
    assert_eq!(
        near.read_u8().await.unwrap_err().kind(),
        ErrorKind::ConnectionReset,
        "a byte was left unread"
    );

    let near = TcpStream::connect_abrupt(address).await.unwrap();
    let (mut far, _) = listener.accept().await.unwrap();
    drop(near);
    assert_eq!(
        far.read_u8().await.unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );

    let mut near = TcpStream::connect(address).await.unwrap();
    drop(listener.accept().await.unwrap());
    near.write_all(b"a")
        .await
        .expect("the first write to a closed socket succeeds");
    within("a write that fails", async {
        while near.write_all(b"a").await.is_ok() {}
    })
    .await;
}

#[tokio::test]
async fn connections_of_the_kernel_end_as_expected() {
    assert!(Network::for_test().is_none());
    check_ends_of_connections().await;
}

#[tokio::test(start_paused = true)]
async fn connections_in_memory_end_like_those_of_the_kernel() {
    assert!(Network::for_test().is_some());
    check_ends_of_connections().await;
}

#[tokio::test(start_paused = true)]
async fn a_timer_fires_beside_traffic_that_never_pauses() {
    let listener = listen();
    let mut near = TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let (mut far, _) = listener.accept().await.unwrap();
    let traffic = async {
        for _ in 0..10_000 {
            near.write_u8(1).await.unwrap();
            far.read_u8().await.unwrap();
        }
    };

    assert!(
        tokio::time::timeout(Duration::from_secs(1), traffic)
            .await
            .is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_loses_its_port_its_connections_and_its_locks() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("locked");
    let killed = world();
    let file = killed.disk().open(&path).unwrap();
    let listener = killed.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let endpoint = listen();
    let _connection = killed
        .connect(endpoint.local_addr().unwrap())
        .await
        .unwrap();

    Network::for_test()
        .unwrap()
        .host_at(listener.address())
        .unwrap()
        .kill();

    assert_eq!(
        endpoint
            .accept()
            .await
            .unwrap()
            .0
            .read(&mut [0])
            .await
            .unwrap(),
        0
    );
    assert_eq!(
        TcpStream::connect(listener.address())
            .await
            .err()
            .map(|error| error.kind()),
        Some(ErrorKind::ConnectionRefused)
    );
    assert!(
        tokio::time::timeout(
            Duration::from_secs(60),
            killed.connect(endpoint.local_addr().unwrap())
        )
        .await
        .is_err()
    );
    assert!(file.write_at(0, b"late").is_err());
    world().disk().open(&path).expect("the lock is free");
}
