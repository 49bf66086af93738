//! The set-up of the tests in `overload`.

use crate::{Origin, caller::Caller};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, task::JoinSet};

/// An endpoint that works on one request at a time, for 20 ms.
pub async fn narrow_endpoint() -> Origin {
    let place = Arc::new(Semaphore::new(1));
    Origin::start(move |exchange| {
        let place = place.clone();
        Box::pin(async move {
            let _place = place.acquire().await;
            tokio::time::sleep(Duration::from_millis(20)).await;
            exchange.answer("200 OK", "", "").await
        })
    })
    .await
}

pub fn shop(origin: &Origin, overload: &str) -> String {
    format!(
        r#"[service.shop]
        endpoints = ["{}"]
        {overload}
        [[route]]
        match = "/**"
        service = "shop"
        [[route]]
        match = "/checkout"
        service = "shop"
        importance = "critical"
        limit = ["1000/h per client_ip"]
        "#,
        origin.url()
    )
}

/// Callers that each send a request every 50 ms at most, until the set is dropped.
pub fn crowd(address: SocketAddr, callers: usize) -> JoinSet<()> {
    let call = move |_| async move {
        let mut caller = Caller::connect(address).await;
        let mut pace = tokio::time::interval(Duration::from_millis(50));
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for _ in 0..2_000 {
            pace.tick().await;
            caller.get("/browse").await;
        }
    };

    (0..callers).map(call).collect()
}
