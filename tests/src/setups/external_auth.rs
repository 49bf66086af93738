//! The set-up of the tests in `external_auth`.

use crate::{Answer, Gateway, Origin, ask, in_front_of};

/// A node whose only route asks the service about each request. A busy machine may need longer than
/// the usual 250 ms.
pub async fn guarded(service: &str, provider: &str, route: &str) -> (Gateway, Origin) {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange
                .answer("200 OK", "set-cookie: theme=dark\r\n", "the page")
                .await
        })
    })
    .await;

    (
        Gateway::start(&text(service, provider, &origin, route)).await,
        origin,
    )
}

pub fn text(service: &str, provider: &str, origin: &Origin, route: &str) -> String {
    let timeout = if provider.contains("timeout") {
        ""
    } else {
        "timeout = \"10s\"\n"
    };

    let provider = format!(
        "[auth.sso]\ntype = \"external\"\nurl = \"{service}/oauth2/auth?allowed_groups=staff\"\n\
         {timeout}{provider}\n"
    );
    provider + &in_front_of(&origin.url(), route)
}

pub async fn get_with(gateway: &Gateway, fields: &str) -> Answer {
    ask(
        gateway.main(),
        format!("GET /orders/7?page=2 HTTP/1.1\r\nhost: shop.test:8080\r\n{fields}\r\n"),
    )
    .await
}
