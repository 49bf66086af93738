//! Keys that do not work at the other gateway do not work here, and each import follows what has
//! changed there.

use super::{Import, key, table};

/// What decK writes for one consumer with this plugin.
fn dump(plugin: &str) -> String {
    format!(
        "_format_version: \"3.0\"\nconsumers:\n\
         - username: acme\n  keyauth_credentials:\n  - key: {}\n  plugins: [{plugin}]\n",
        key(0)
    )
}

impl Import {
    /// The status of a request with the first key after an import of this file.
    async fn status_after(&self, content: &str) -> u16 {
        assert_eq!(self.import(content, "--source old").await, 0, "{content}");
        self.call(&key(0)).await.status
    }

    async fn change_key(&self, body: &str) {
        let keys = self.get("/v1/apikeys?source=old").await;
        self.order(
            &format!(
                "PATCH /v1/apikeys/{}",
                keys["items"][0]["id"].as_str().expect("an imported key")
            ),
            body,
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_works_only_while_its_table_says_so() {
    let import = Import::new().await;
    let row = |enabled: &str| format!("key,client,enabled\n{},client-0,{enabled}\n", key(0));
    assert_eq!(import.status_after(&row("false")).await, 401);

    let before = import.changes().await;
    assert_eq!(
        (
            import.status_after(&row("false")).await,
            import.changes().await
        ),
        (401, before)
    );
    assert_eq!(
        import.status_after(&table(0..1)).await,
        401,
        "a file without the column does not decide"
    );
    assert_eq!(import.status_after(&row("true")).await, 200);
    assert_eq!(import.status_after(&row("false")).await, 401);

    import.change_key(r#"{"disabled":false}"#).await;
    assert_eq!(
        import.status_after(&row("false")).await,
        200,
        "an operator has enabled it"
    );
    assert_eq!(import.status_after(&row("true")).await, 200);
    assert_eq!(
        import.status_after(&row("false")).await,
        401,
        "it is shut off anew"
    );

    import.change_key(r#"{"disabled":true}"#).await;
    assert_eq!(
        import.status_after(&row("true")).await,
        401,
        "an operator has disabled it"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_follows_the_plugins_of_its_consumer() {
    let import = Import::new().await;
    let only_from =
        |network: &str| format!("{{ name: ip-restriction, config: {{ allow: [{network}] }} }}");
    for (plugin, status) in [
        ("{ name: request-termination }", 401),
        ("", 200),
        (&only_from("192.0.2.0/24"), 403),
        (&only_from("127.0.0.0/8"), 200),
        (
            "{ name: ip-restriction, config: { deny: [127.0.0.1] } }",
            403,
        ),
        ("", 200),
    ] {
        assert_eq!(import.status_after(&dump(plugin)).await, status, "{plugin}");
    }

    import.change_key(r#"{"networks":["192.0.2.0/24"]}"#).await;
    assert_eq!(
        import.status_after(&dump("")).await,
        403,
        "an operator has set these networks"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_may_enable_a_key_whose_restriction_is_not_carried_over() {
    let import = Import::new().await;
    let on_one_route = dump("{ name: request-termination, route: reports }");
    assert_eq!(import.status_after(&on_one_route).await, 401);

    import.change_key(r#"{"disabled":false}"#).await;
    assert_eq!(import.status_after(&on_one_route).await, 200);
    assert_eq!(
        import
            .status_after(&dump("{ name: request-termination }"))
            .await,
        401
    );
}
