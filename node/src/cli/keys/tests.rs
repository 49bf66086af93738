use super::{changes::replication_text, *};
use api::clients::RecordHolders;
use serde_json::json;

fn read<T: DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).expect("a reply")
}

#[test]
fn only_the_id_of_a_whole_key_is_sent() {
    for (written, expected) in [
        ("7KqXw2TnB4sP", "7KqXw2TnB4sP"),
        ("shl_live_7KqXw2TnB4sP_secret", "7KqXw2TnB4sP"),
        ("shl_live", "shl_live"),
        ("shl_live_imported", "shl_live_imported"),
    ] {
        assert_eq!(id_of(written).as_deref(), Ok(expected));
    }
}

#[test]
fn the_number_of_nodes_with_the_change_is_shown() {
    let answer = |missing: &[&str]| {
        read::<RecordHolders>(
            json!({ "nodes": 6 - missing.len(), "of": 6, "missing": missing, "took_ms": 312 }),
        )
    };

    assert_eq!(
        replication_text(Some(&answer(&[]))),
        "on 6 of 6 nodes in 0.31 s"
    );
    assert_eq!(
        replication_text(Some(&answer(&["a", "b"]))),
        "on 4 of 6 nodes in 0.31 s; still pending on a, b"
    );
}

#[test]
fn members_without_the_change_are_named_with_what_to_do() {
    let since = json!({ "a": "2026-12-17T21:45:00.000Z", "b": null });
    let answer: RecordHolders = read(json!({ "missing": ["a", "b"], "missing_since": since }));
    let expected = "\
a has been unreachable since 2026-12-17 21:45 UTC; if it is still running, it will not see this change until it reconnects. \
If it is permanently down, run `shoal force-leave a`
b did not confirm in time; it will receive the change later
";

    for (accept_missing, answer, exit, said) in [
        (false, &answer, Exit::TimedOut, expected),
        (true, &answer, Exit::Ok, expected),
        (false, &read(json!({ "missing": [] })), Exit::Ok, ""),
    ] {
        let mut out = Vec::new();
        let mut err = Vec::new();
        let judged = MissingMembersArgs { accept_missing }.exit_status(
            Some(answer),
            &mut Terminal {
                out: &mut out,
                err: &mut err,
            },
        );

        assert_eq!(
            (
                judged.expect("a vector takes everything"),
                String::from_utf8_lossy(&err).as_ref()
            ),
            (exit, said)
        );
    }
}

#[test]
fn an_invalid_key_is_shown_with_its_client() {
    let check = |verdict: Value, expected: &str| assert_eq!(verdict_text(&read(verdict)), expected);
    check(
        json!({ "result": "granted", "client": "acme", "id": "7KqXw2TnB4sP" }),
        "valid: key 7KqXw2TnB4sP of acme",
    );

    let revoked = json!({
        "result": "revoked",
        "client": "acme",
        "id": "7KqXw2TnB4sP",
        "since": "2026-12-17T21:45:00.000Z",
    });

    check(
        revoked,
        "invalid: revoked since 2026-12-17 21:45; key 7KqXw2TnB4sP of acme",
    );
    check(
        json!({ "result": "disabled", "client": "acme", "id": "7KqXw2TnB4sP", "since": null }),
        "invalid: disabled; key 7KqXw2TnB4sP of acme",
    );
    check(json!({ "result": "unknown" }), "invalid: unknown");
}

#[test]
fn a_conflict_shows_the_members_that_differ() {
    let lost = json!({ "name": "acme", "plan": "silver", "note": "old" });
    let conflict = json!({
        "about": { "client": "acme" }, "lost": lost, "won": { "name": "acme", "plan": "gold" },
        "by": "ana", "at": "eu-1", "when": "2026-12-17T21:45:00.000Z",
    });
    assert_eq!(
        conflicts_text(&[read(conflict)]),
        "when                 what         by   at    lost\n\
         2026-12-17 21:45:00  client acme  ana  eu-1  note \"old\" to none, plan \"silver\" to \
         \"gold\"\n"
    );
}

#[test]
fn keys_are_a_table() {
    let key = json!({
        "id": "7KqXw2TnB4sP",
        "client": "acme",
        "name": "",
        "state": "active",
        "scopes": ["read", "write"],
        "made": "2026-12-17T21:45:00.000Z",
        "expires": null,
        "last_used_here": null,
        "type": "secret",
    });

    assert_eq!(
        keys_table(&[read(key)]),
        "id            client  name  state   scopes      created           expires  last used  \
         type\n\
         7KqXw2TnB4sP  acme    -     active  read write  2026-12-17 21:45  -        -          \
         secret\n"
    );
}

#[test]
fn a_sorted_list_keeps_the_fields_of_a_later_release() {
    let json = json!([{ "name": "bolt", "tags": ["x"] }, { "name": "acme" }]);
    let list = sorted(
        Received {
            content: read::<Vec<ClientReport>>(json.clone()),
            json,
        },
        |client| client.name.clone(),
    );
    assert_eq!(
        list.json,
        json!([{ "name": "acme" }, { "name": "bolt", "tags": ["x"] }])
    );
    assert_eq!(&*list[0].name, "acme");
}
