//! A value gets the same verdict in a configuration file, a variable, a file to import, a command and
//! the admin API, and a key that is pasted in place of a name is stored nowhere.

use super::{Import, key};
use aws_lc_rs::digest::{SHA256, digest};
use serde_json::{Value, json};
use shoal_tests::{Answer, ask, read_with, request};
use std::{collections::HashMap, ffi::OsString};

impl Import {
    async fn post(&self, path: &str, body: &Value) -> Answer {
        let (address, token) = (self.gateway.admin(), self.gateway.admin_token());
        let body = body.to_string();
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
             content-length: {}\r\ncontent-type: application/json\r\n\r\n{body}",
            body.len()
        );
        ask(address, request).await
    }

    async fn succeeds(&self, words: &[&str]) -> bool {
        let (address, token) = (self.gateway.admin().to_string(), self.gateway.admin_token());
        let line = [&["shoal"], words, &["--admin", &address, "--token", &token]].concat();
        let arguments: Vec<OsString> = line.into_iter().map(OsString::from).collect();
        let command = tokio::task::spawn_blocking(|| {
            node::cli::main(arguments, HashMap::new(), Default::default())
        });
        command.await.expect("it does not panic") as u8 == 0
    }
}

/// Whether a configuration loads in which a plan, scopes or networks are written so.
fn loads(field: &str, written: &str, variable: &str) -> bool {
    let key = if field == "networks" {
        "allow".into()
    } else {
        format!("account.{field}")
    };
    let text = format!(
        "[auth.people]\ntype = 'jwt'\nissuer = 'https://login.test'\naudiences = 'shop'\n\
         [[route]]\nmatch = '/account/**'\naccount.expires = '1d'\n{key} = {written}\n"
    );
    read_with(&text, &[("VALUE", variable)]).is_ok()
}

fn sha256(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_way_in_gives_a_value_the_same_verdict() {
    let import = Import::new().await;
    let table = [
        ("client", "acme", true),
        ("client", "Nil", true),
        ("client", "NULL", false),
        ("client", "undefined", false),
        ("client", "#N/A", false),
        ("plan", "gold", true),
        ("plan", "#REF!", false),
        ("networks", "192.0.2.7", true),
        ("networks", "::ffff:192.0.2.0/120", true),
        ("networks", "192.0.2.0/33", false),
        ("networks", ",", false),
        ("scopes", "read", true),
        ("scopes", "re\\ad", false),
        ("scopes", "#N/A", false),
    ];

    for (number, (field, text, is_good)) in table.into_iter().enumerate() {
        let mut new = json!({ "client": "acme" });
        new[field] = if field.ends_with('s') {
            json!([text])
        } else {
            json!(text)
        };
        let by_api = import.post("/v1/apikeys", &new).await.status == 201;

        let by_command = match field {
            "client" => import.succeeds(&["keys", "create", text]).await,
            "networks" => {
                import
                    .succeeds(&["keys", "create", "acme", "--network", text])
                    .await
            }
            "scopes" => {
                import
                    .succeeds(&["keys", "create", "acme", "--scope", text])
                    .await
            }
            _ => {
                import
                    .succeeds(&["keys", "create", "acme", "--plan", text])
                    .await
            }
        };

        let mut hashed = new.clone();
        hashed["sha256"] = sha256(&key(100 + number)).into();
        let batch = json!({ "source": "api", "keys": [hashed] });
        let by_batch = import.post("/v1/apikeys/import", &batch).await.status == 200;

        new["key"] = key(number).into();
        let by_file = import
            .import(&json!([new]).to_string(), "--source file")
            .await
            == 0;

        assert_eq!(
            [by_api, by_command, by_batch, by_file],
            [is_good; 4],
            "{field} {text}"
        );

        // A configuration gives no client its name.
        if field != "client" {
            let written = if field == "plan" {
                format!("'{text}'")
            } else {
                format!("['{text}']")
            };
            let by_config = loads(field, &written, text);
            let by_variable = loads(field, "{ env = 'VALUE' }", text);
            assert_eq!([by_config, by_variable], [is_good; 2], "{field} {text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_database_writes_for_nothing_never_becomes_a_key() {
    let import = Import::new().await;
    for word in [
        "NULL",
        "null",
        "\\N",
        "#N/A",
        "None",
        "NaN",
        "Bearer undefined",
    ] {
        for (column, value) in [("key", word.to_string()), ("sha256", sha256(word))] {
            let table = format!("{column},client\n{value},acme\n");
            assert_ne!(import.import(&table, "--source old").await, 0, "{table}");
        }
        assert_eq!(import.call(word).await.status, 401, "{word}");
    }

    let joined = format!("key,client\n{},a\nKey,Client\n{},b\n", key(0), key(1));
    assert_eq!(import.import(&joined, "--source old").await, 0);
    assert_eq!(import.call("Key").await.status, 401);
    assert_eq!(import.call(&key(1)).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_is_read_as_it_is_meant_and_loses_no_restriction() {
    let import = Import::new().await;
    let table = format!(
        "key;client;plan;scopes;networks;expires\n\
         =\"{}\";\u{200b}acme;NULL;{{read,write}};::ffff:127.0.0.1;9999-12-31\n",
        key(0)
    );
    assert_eq!(import.import(&table, "--source old").await, 0);
    assert_eq!(import.call(&key(0)).await.status, 200);

    let stored = &import.get("/v1/apikeys").await["items"][0];
    assert_eq!(
        json!([
            stored["client"],
            stored["plan"],
            stored["scopes"],
            stored["networks"]
        ]),
        json!(["acme", null, ["read", "write"], ["127.0.0.1/32"]])
    );

    let expired =
        json!({ "key": key(1), "client": "bolt", "expires": null, "expires_at": "2020-01-01" });
    assert_eq!(import.import(&expired.to_string(), "--source new").await, 0);
    assert_eq!(import.call(&key(1)).await.status, 401);

    let twice = json!({ "key": key(2), "client": "bolt", "allowed_ips": ["127.0.0.1"], "networks": ["192.0.2.7"] });
    assert_ne!(import.import(&twice.to_string(), "--source new").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pasted_key_is_acted_on_or_refused_and_never_recorded() {
    let text = "[auth.k]\ntype = \"api_key\"\n[admin]\nbind = \"127.0.0.1:0\"\n\
                token = { env = \"TOKEN\" }\n[limit.each]\nrate = \"1/h\"\nkey = \"api_key\"\n\
                [[route]]\nmatch = \"/**\"\nrespond = { status = 200 }\nlimit = \"each\"\n";
    let import = Import::new().await;
    import.gateway.reload(text).await.expect("a good file");
    assert_eq!(import.import(&super::table(0..1), "--source old").await, 0);
    let made = import
        .post("/v1/apikeys", &json!({ "client": "acme" }))
        .await
        .json();

    for secret in [made["key"].as_str().expect("a key"), &key(0)] {
        assert_eq!(import.call(secret).await.status, 200);
        assert_eq!(import.call(secret).await.status, 429);
        assert!(import.succeeds(&["keys", "show", secret]).await);
        assert!(import.succeeds(&["limits", "reset", "each", secret]).await);
        assert_eq!(import.call(secret).await.status, 200);

        for line in [
            &["bans", "add", "--client", secret][..],
            &["auth", "forget", secret],
            &["keys", "create", secret],
        ] {
            assert!(!import.succeeds(line).await, "{line:?}");
        }

        for page in ["/v1/audit", "/v1/bans", "/v1/clients"] {
            assert!(
                !import.get(page).await.to_string().contains(secret),
                "{page}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restriction_holds_under_other_usual_names_and_is_not_lost_with_the_end_of_a_row() {
    let import = Import::new().await;
    let short = format!("key,client,networks\n{},acme\n{},bolt,\n", key(0), key(1));
    assert_ne!(import.import(&short, "--source old").await, 0);

    let table = format!(
        "key,client,expire_time,allowed_ip\n{},acme,1577836800.0,\n{},bolt,infinity,192.0.2.7\n",
        key(0),
        key(1)
    );
    assert_eq!(import.import(&table, "--source old").await, 0);
    assert_eq!(import.call(&key(0)).await.status, 401);
    assert_eq!(import.call(&key(1)).await.status, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_was_stored_with_its_scheme_is_accepted_in_authorization() {
    let text = "[auth.k]\ntype = 'api_key'\nheader = 'authorization'\n[admin]\nbind = '127.0.0.1:0'\n\
                token = { env = 'TOKEN' }\n[[route]]\nmatch = '/**'\nrespond = {}\n";
    let import = Import::new().await;
    import.gateway.reload(text).await.expect("a good file");

    let keys = [format!("Bearer {}", key(0)), format!("Token {}", key(1))];
    let table = format!("key,client\n{},acme\n{},bolt\n", keys[0], keys[1]);
    assert_eq!(import.import(&table, "--source old").await, 0);

    for key in keys {
        let sent = request("GET /", &[&format!("authorization: {key}")], "");
        assert_eq!(ask(import.gateway.main(), sent).await.status, 200, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_key_does_not_come_back_without_the_scheme_that_it_was_stored_with() {
    let import = Import::new().await;
    let table = |key: &str| format!("key,client\n{key},acme\n");
    let with_scheme = format!("Bearer {}", key(0));
    assert_eq!(import.import(&table(&with_scheme), "--source old").await, 0);
    assert_eq!(import.call(&key(0)).await.status, 200);

    let keys = import.get("/v1/apikeys").await;
    let id = keys["items"][0]["id"].as_str().expect("an id");
    assert!(import.succeeds(&["keys", "revoke", id]).await);
    assert_eq!(import.import(&table(&key(0)), "--source old").await, 0);
    assert_eq!(import.call(&key(0)).await.status, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_says_if_nothing_was_counted_for_its_key() {
    let text = "[admin]\nbind = '127.0.0.1:0'\ntoken = { env = 'TOKEN' }\n\
                [limit.each]\nrate = '5/h'\nkey = 'client_ip'\n\
                [[route]]\nmatch = '/**'\nrespond = {}\nlimit = 'each'\n";
    let import = Import::new().await;
    import.gateway.reload(text).await.expect("a good file");
    assert_eq!(import.call("any").await.status, 200);

    for (address, was_unused) in [("127.0.0.1", false), ("192.0.2.7", true)] {
        let reset = import
            .post("/v1/limits/each/reset", &json!({ "key": [address] }))
            .await;
        assert_eq!(reset.json()["was_unused"] == true, was_unused, "{address}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_was_stored_with_its_scheme_reaches_no_endpoint() {
    let import = Import::new().await;
    let stored = format!("Bearer {}", key(0));
    assert_eq!(
        import
            .import(&format!("key,client\n{stored},acme\n"), "--source old")
            .await,
        0
    );

    let sent = request("GET /open", &[&format!("x-api-key: {stored}")], "");
    assert_eq!(ask(import.gateway.main(), sent).await.status, 200);
    assert!(!import.origin.last().fields.has("x-api-key"));
}
