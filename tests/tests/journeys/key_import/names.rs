//! Each consumer of Kong gets a client of its own, and the same one at every import.

use super::{Import, key};
use serde_json::{Value, json};
use std::collections::BTreeSet;

impl Import {
    /// Imports these consumers, with keys numbered from `first_key`, and returns the client that
    /// endpoints are told for each.
    async fn clients_of(&self, consumers: &[Value], first_key: usize) -> Vec<String> {
        let mut consumers = consumers.to_vec();
        for (at, consumer) in consumers.iter_mut().enumerate() {
            consumer["keyauth_credentials"] = json!([{ "key": key(first_key + at) }]);
        }

        assert_eq!(
            self.import(
                &json!({ "consumers": consumers }).to_string(),
                "--source kong"
            )
            .await,
            0
        );

        let mut clients = Vec::new();
        for at in 0..consumers.len() {
            assert_eq!(self.call(&key(first_key + at)).await.status, 200);
            let heard = self.origin.last();
            clients.push(
                heard
                    .fields
                    .get("x-shoal-client")
                    .expect("a client")
                    .to_string(),
            );
        }

        clients
    }
}

fn named(names: &[&str]) -> Vec<Value> {
    names
        .iter()
        .map(|name| json!({ "username": name }))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn any_name_gets_a_client_of_its_own() {
    let import = Import::new().await;
    let (long, longer) = ("n".repeat(2_000), "n".repeat(2_001));
    let mut consumers = named(&[
        "a-b",
        "a b",
        "a/b",
        "a\tb",
        "a-b ",
        "田中",
        "山田",
        "Иван 1",
        "Пётр 1",
        "..",
        &long,
        &longer,
        "43",
    ]);
    consumers.push(json!({ "custom_id": "43" }));

    let clients = import.clients_of(&consumers, 0).await;
    assert_eq!(
        (clients.iter().collect::<BTreeSet<_>>().len(), &*clients[0]),
        (consumers.len(), "a-b"),
        "{clients:?}"
    );

    let before = import.changes().await;
    assert_eq!(
        (
            import.clients_of(&consumers, 0).await,
            import.changes().await
        ),
        (clients.clone(), before)
    );

    consumers.reverse();
    assert!(
        import
            .clients_of(&consumers, 100)
            .await
            .iter()
            .rev()
            .eq(&clients),
        "with new keys and in another order"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_stays_with_its_name_when_similar_ones_come_and_go() {
    let import = Import::new().await;
    assert_eq!(import.clients_of(&named(&["a b"]), 0).await, ["a-b"]);

    import
        .order("PATCH /v1/clients/a-b", r#"{"note":"pays late"}"#)
        .await;

    let second = import.clients_of(&named(&["a-b", "a/b", "a b"]), 10).await;
    assert!(
        second[2] == "a-b" && second[0] != "a-b" && second[1] != "a-b",
        "{second:?}"
    );
    assert_eq!(
        import.clients_of(&named(&["a-b", "a/b"]), 20).await,
        second[..2]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_an_earlier_release_keeps_its_name() {
    let import = Import::new().await;

    // Such a client has only the keys of its consumer.
    let table = format!("key,client\n{},a-b\n", key(1));
    assert_eq!(import.import(&table, "--source kong").await, 0);

    let clients = import.clients_of(&named(&["a/b", "a@b", "a b"]), 0).await;
    assert!(
        clients[1] == "a-b" && clients.iter().collect::<BTreeSet<_>>().len() == 3,
        "{clients:?}"
    );
}
