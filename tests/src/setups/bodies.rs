//! The set-up of the tests in `bodies`.

use crate::{Answer, Caller, Gateway, Origin, ask, in_front_of, request};
use std::net::SocketAddr;
use tempfile::TempDir;

pub const JSON: &str = "content-type: application/json";
pub const SAYS_JSON: &str = "say: content-type: application/json";
pub const ADMIN: &str = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";

/// An endpoint that responds with the body of the request, or with `body` of its head. `say` has
/// the headers of the response, and `status` its status.
pub async fn mirror() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let asked = exchange.request.fields.clone();
            let sent = exchange.body().await?;
            let fields: String = asked
                .all("say")
                .iter()
                .map(|line| format!("{line}\r\n"))
                .collect();

            let body = asked.get("body").map_or(sent, |body| body.into());
            exchange
                .answer(
                    &format!("{} Said", asked.get("status").unwrap_or("200")),
                    &fields,
                    body,
                )
                .await
        })
    })
    .await
}

/// Writes these files into a folder, which stands for `DIR` in the keys of the only route.
pub async fn serving(keys: &str, files: &[(&str, &str)]) -> (Gateway, Origin, TempDir) {
    let origin = mirror().await;
    let folder = tempfile::tempdir().expect("a folder");
    files
        .iter()
        .for_each(|(name, text)| std::fs::write(folder.path().join(name), text).expect("a file"));

    let keys = keys.replace("DIR", &folder.path().display().to_string());
    (
        Gateway::start(&format!("{ADMIN}{}", in_front_of(&origin.url(), &keys))).await,
        origin,
        folder,
    )
}

pub async fn send(
    address: SocketAddr,
    line: &str,
    fields: &[&str],
    body: impl AsRef<[u8]>,
) -> Answer {
    let mut caller = Caller::connect(address).await;
    let length = format!("content-length: {}", body.as_ref().len());

    // A body that is refused by its head may not be read.
    let _ = caller
        .try_send(
            [
                request(line, &[fields, &[&length]].concat(), "").as_bytes(),
                body.as_ref(),
            ]
            .concat(),
        )
        .await;

    caller
        .answer_to(line.split(' ').next().expect("a method"))
        .await
}

pub async fn admin(gateway: &Gateway, line: &str, body: &str) -> Answer {
    let address = gateway.admin();
    let token = gateway.admin_token();
    let head = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
         content-length: {}\r\n",
        body.len()
    );
    ask(address, format!("{head}{JSON}\r\n\r\n{body}")).await
}

pub fn last_body(origin: &Origin) -> String {
    origin.requests().last().expect("a request").text()
}
