//! Tests imported keys that have a record under each of two peppers.

use super::*;
use crate::records::clients::verify_key;
use cluster::replica::batches;
use config::unix_millis;

const RESTRICTIONS: [&str; 5] = ["revoke", "disable", "rotate", "expiry", "networks"];

impl Fixture {
    fn restrict(&self, text: &str, how: &str) {
        let (ana, id) = ("ana".into(), self.id_of(text));
        let wanted = match how {
            "revoke" => return self.revoke(text),
            "rotate" => {
                rotate(&self.records, &id, Duration::ZERO, &by(&ana)).expect("a new key");
                return;
            }
            "disable" => json!({ "disabled": true }),
            "expiry" => json!({ "expires_in": "1h" }),
            _ => json!({ "networks": ["192.0.2.0/24"] }),
        };

        change_key(&self.records, &id, change(wanted), &by(&ana)).expect("there is room");
    }

    /// Whether a key is accepted from any address, now and in two hours.
    fn is_unrestricted(&self, text: &str) -> bool {
        let address = [198, 51, 100, 1].into();
        [0, 7_200].into_iter().all(|seconds| {
            let wall = self.records.wall() + Duration::from_secs(seconds);
            let key = self.records.keys.authenticate(text.as_bytes(), wall);
            key.is_ok_and(|key| key.check_access(address, &http::Method::GET).is_ok())
        })
    }

    /// Waits until a change would be later than all so far, which goes by the millisecond.
    fn tick(&self) {
        let before = unix_millis(self.records.wall());
        std::iter::repeat_with(|| unix_millis(self.records.wall()))
            .take(100_000_000)
            .find(|now| *now > before);
    }

    fn move_used_keys(&self) {
        let moves = self.records.keys.take_moves(usize::MAX);
        self.records.move_keys(moves, self.records.wall());
    }

    fn receive_from(&self, other: &Self) {
        let records: Vec<_> = other.records.with_replica(|it| it.iter().collect());
        for batch in batches(&records, usize::MAX) {
            assert_eq!(self.records.merge_batch(&batch).refused, 0);
        }
    }
}

#[test]
fn a_restored_pepper_lifts_no_restriction_of_a_keys_new_record() {
    for (source, client) in [("tyk", "acme"), ("kong", "renamed")] {
        for how in RESTRICTIONS {
            let mut node = Fixture::new();
            node.import(json!([key_of("acme", "abc")]));
            node.lose_pepper();
            let keys = json!([key_of(client, "abc")]);
            node.force(source, keys.clone());
            node.restrict("abc", how);

            let second = node.restore_first_pepper();
            assert!(!node.is_unrestricted("abc"), "{source} {how}");

            if source == "kong" {
                node.import(keys);
                assert!(!node.is_unrestricted("abc"), "imported: {how}");
                node.remove_pepper(second);
                assert!(!node.is_unrestricted("abc"), "removed: {how}");
            }
        }
    }
}

#[test]
fn an_expired_record_of_a_restored_pepper_does_not_decide_about_a_renewed_key() {
    let mut node = Fixture::new();
    let mut key = key_of("acme", "abc");
    key["expires"] = 1_000.into();
    node.import(json!([key]));
    node.lose_pepper();
    node.tick();

    key["expires"] = Value::Null;
    key["scopes"] = json!(["read"]);
    node.import(json!([key]));
    node.restore_first_pepper();
    assert!(node.is_unrestricted("abc"));

    node.import(json!([key_of("acme", "abc")]));
    let found = node.records.keys.peek(b"abc", node.records.wall());
    assert_eq!(
        json!(found.expect("it is valid").terms.scopes),
        json!(["read"])
    );
}

#[test]
fn a_file_blocks_a_key_that_has_two_valid_records() {
    let mut node = Fixture::new();
    node.import(json!([key_of("acme", "abc")]));
    node.lose_pepper();
    let mut key = key_of("renamed", "abc");
    node.force("kong", json!([key]));
    node.restore_first_pepper();

    for is_blocked in [true, false] {
        key["disabled"] = is_blocked.into();
        node.import(json!([key]));
        assert_eq!(node.is_unrestricted("abc"), !is_blocked);
        assert_eq!(node.import(json!([key])), ("unchanged".into(), 0));
    }
}

#[test]
fn a_change_of_the_old_id_during_a_partition_reaches_the_new_one() {
    for how in RESTRICTIONS {
        for is_pepper_gone_first in [false, true] {
            let (mut near, mut far) = (Fixture::new(), Fixture::new());
            let keys = json!([key_of("acme", "abc"), key_of("acme", "def")]);
            near.import(keys.clone());
            far.receive_from(&near);
            let old = near.add_pepper();
            far.add_pepper();

            near.import(keys);
            assert!(near.is_unrestricted("abc"));
            far.tick();
            far.restrict("abc", how);

            if is_pepper_gone_first {
                near.remove_pepper(old);
            }
            near.receive_from(&far);
            far.receive_from(&near);
            assert_eq!(near.records.root(), far.records.root(), "{how}");
            assert!(!near.is_unrestricted("abc"), "{how}");

            far.remove_pepper(old);
            assert!(!far.is_unrestricted("abc"), "{how}");
            assert!(far.is_unrestricted("def"), "{how}");
        }
    }
}

/// Returns a node that has rotated its pepper and then imported `abc` and `def`, and one that has
/// imported them before, has restricted `abc`, and has just received the new pepper. Also returns
/// the old pepper.
fn two_sides(how: &str) -> (Fixture, Fixture, KeyId) {
    let (mut near, mut far) = (Fixture::new(), Fixture::new());
    let keys = json!([key_of("acme", "abc"), key_of("acme", "def")]);
    far.import(keys.clone());
    far.restrict("abc", how);
    far.tick();
    near.add_pepper();
    near.import(keys);

    let (old, wall) = (far.add_pepper(), far.records.wall());
    let rotated = far.keyring.after_step(KeyPurpose::Pepper, wall, |_| Ok(()));
    far.records.keys.set_peppers(&rotated.expect("a keyring"));
    (near, far, old)
}

#[test]
fn the_use_of_a_key_that_two_sides_have_imported_keeps_its_restriction_past_the_old_pepper() {
    let orders = [
        ["meet", "use", "move"],
        ["use", "meet", "move"],
        ["use", "move", "meet"],
    ];

    for how in RESTRICTIONS {
        for order in orders {
            let (near, mut far, old) = two_sides(how);
            for step in order {
                match step {
                    "meet" => far.receive_from(&near),
                    "use" => assert!(!far.is_unrestricted("abc")),
                    _ => far.move_used_keys(),
                }
            }

            far.remove_pepper(old);
            near.receive_from(&far);
            far.receive_from(&near);
            assert_eq!(near.records.root(), far.records.root(), "{how} {order:?}");
            for node in [near, far] {
                assert!(!node.is_unrestricted("abc"), "{how} {order:?}");
                assert!(node.is_unrestricted("def"), "{how} {order:?}");
            }
        }
    }
}

#[test]
fn two_ids_that_are_merged_while_their_client_is_disabled_keep_the_keys_own_restriction() {
    for is_imported in [true, false] {
        let (near, mut far, old) = two_sides("networks");
        far.receive_from(&near);
        let other_ids = verify_key(&far.records, b"abc").other_ids;
        assert_eq!(other_ids, [near.id_of("abc")]);

        let ana = "ana".into();
        let set_disabled = |disabled: bool| {
            let wanted = change(json!({ "disabled": disabled }));
            change_client(&far.records, "acme", wanted, &by(&ana)).expect("there is room");
        };
        set_disabled(true);
        if is_imported {
            far.import(json!([key_of("acme", "abc")]));
        } else {
            far.move_used_keys();
        }
        set_disabled(false);

        far.remove_pepper(old);
        assert!(far.client_of("abc").is_some() && !far.is_unrestricted("abc"));
    }
}

#[test]
fn a_key_that_is_stored_with_bearer_is_not_another_id_of_the_key_without() {
    let node = Fixture::new();
    node.import(json!([key_of("acme", "abc"), key_of("bolt", "Bearer abc")]));
    assert!(verify_key(&node.records, b"abc").other_ids.is_empty());
}
