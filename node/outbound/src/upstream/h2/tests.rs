//! Tests of a connection whose endpoint is slow or silent, on a paused clock.

use super::*;
use crate::upstream::SuspectEndpoints;
use real_world::RealWorld;
use std::time::Duration;
use tokio::{io::DuplexStream, time::timeout};

struct Fixture {
    connection: UpstreamH2,
    endpoint: h2::server::Connection<DuplexStream, Bytes>,
    suspects: Arc<SuspectEndpoints>,
}

impl Fixture {
    async fn new() -> Self {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (counts, suspects) = (
            Arc::<PoolState>::default(),
            Arc::<SuspectEndpoints>::default(),
        );

        let world: Arc<dyn World> = Arc::new(RealWorld::new());
        let reporter = suspects.reporter("shop".into(), "a:1".into());
        let silence = SilenceWatch::new(
            reporter,
            Arc::new(actors::service::EndpointState::new(world.now())),
            world.clone(),
        );

        let connection = UpstreamH2::open(
            Box::new(near),
            counts.acquire(1).expect("room"),
            &counts,
            &world,
            &Arc::default(),
            silence,
        )
        .await;

        let mut fixture = Self {
            connection: connection.expect("a handshake"),
            endpoint: h2::server::handshake(far).await.expect("a handshake"),
            suspects,
        };
        fixture.run_endpoint(100).await;
        fixture
    }

    /// Lets the endpoint process frames for so many milliseconds. It responds to no request.
    async fn run_endpoint(&mut self, millis: u64) {
        let ended = timeout(
            Duration::from_millis(millis),
            poll_fn(|cx| self.endpoint.poll_closed(cx)),
        )
        .await;
        assert!(ended.is_err(), "{ended:?}");
    }

    async fn request(&self) -> (UpstreamStream, PendingResponse) {
        let mut stream = self.connection.open_stream().expect("room");
        let Ok(response) = stream
            .send(
                Request::get("http://a/").body(()).expect("a request"),
                UploadBody::Empty,
            )
            .await
        else {
            panic!("it is not sent")
        };

        (stream, response)
    }

    async fn takes_requests_after_silence(&self, millis: u64) -> bool {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        self.connection.open_stream().is_some()
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_endpoint_gets_no_requests_from_three_seconds_on_until_it_responds() {
    let mut fixture = Fixture::new().await;
    let _request = fixture.request().await;
    assert!(fixture.takes_requests_after_silence(2_900).await);
    assert_eq!(fixture.suspects.take().len(), 1);
    assert!(!fixture.takes_requests_after_silence(200).await);

    fixture.run_endpoint(10).await;
    assert!(fixture.takes_requests_after_silence(0).await);
}

#[tokio::test(start_paused = true)]
async fn a_slow_endpoint_is_asked_once_and_keeps_getting_requests() {
    let mut fixture = Fixture::new().await;
    let reads = fixture.connection.state.reads.load(Relaxed);
    let _request = fixture.request().await;
    fixture.run_endpoint(600_000).await;
    assert_eq!(fixture.connection.state.reads.load(Relaxed), reads + 1);
    assert!(
        fixture.takes_requests_after_silence(60_000).await && fixture.suspects.take().is_empty()
    );
}

#[tokio::test(start_paused = true)]
async fn the_report_of_another_member_ends_only_a_connection_that_is_silent_here_too() {
    let mut fixture = Fixture::new().await;
    fixture.connection.suspect();
    fixture.run_endpoint(10).await;
    assert!(fixture.takes_requests_after_silence(10_000).await);

    fixture.connection.suspect();
    assert!(!fixture.takes_requests_after_silence(1_100).await && !fixture.connection.is_open());
    assert!(fixture.suspects.take().is_empty());
}
