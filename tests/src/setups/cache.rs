//! The set-up of the tests in `cache`.

use crate::{Answer, Caller, Origin, request};
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

/// A route's `cache` for which the headers that steer a [`counter`] make no variants.
pub const CACHE: &str = "cache.ignore_headers = ['say', 'status', 'pad']";

pub const MINUTE: &str = "say: cache-control: max-age=60";

/// An endpoint whose bodies are `1`, `2` and so on. A request says the headers of its response in
/// `say`, its status in `status`, and in `pad` how many dots follow the number.
pub async fn counter() -> Origin {
    let count = AtomicUsize::new(0);
    Origin::start(move |exchange| {
        let number = count.fetch_add(1, SeqCst) + 1;
        Box::pin(async move {
            let asked = exchange.request.fields.clone();
            let fields: String = asked
                .all("say")
                .iter()
                .map(|line| format!("{line}\r\n"))
                .collect();

            let status = asked.get("status").unwrap_or("200");
            let pad = asked
                .get("pad")
                .map_or(0, |pad| pad.parse().expect("a number"));
            let body = if status == "304" {
                String::new()
            } else {
                format!("{number}{}", ".".repeat(pad))
            };

            exchange
                .answer(&format!("{status} Said"), &fields, body)
                .await
        })
    })
    .await
}

pub async fn send(address: SocketAddr, line: &str, fields: &[&str]) -> Answer {
    let mut caller = Caller::connect(address).await;
    caller.send(request(line, fields, "")).await;
    caller
        .answer_to(line.split(' ').next().expect("a method"))
        .await
}

/// The body of the response to a GET, which says which fetch it is of.
pub async fn body(address: SocketAddr, path: &str, fields: &[&str]) -> String {
    send(address, &format!("GET {path}"), fields).await.text()
}
