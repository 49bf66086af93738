use super::*;
use crate::credentials::api_keys::ApiKeyRegistry;
use cluster::keyring::{KeyPurpose, Keyring, SecretKey};
use config::{ClaimNames, TokenIssuer, TokenKeySource, TokenPolicy};
use serde_json::json;
use std::{iter, sync::Arc};

const NOW: u64 = 1_000_000;

fn policy(forward: bool) -> LoginPolicy {
    let tokens = TokenPolicy {
        keys: TokenKeySource::Discovery("https://id.test".into()),
        issuer: TokenIssuer::Any,
        audiences: Vec::new(),
        algorithms: Vec::new(),
        leeway: Duration::ZERO,
        is_exp_optional: true,
        is_of_login: true,
        forward,
        claims: ClaimNames {
            client: Some("sub".into()),
            ..ClaimNames::default()
        },
        ca: None,
    };

    LoginPolicy {
        issuer: "https://id.test".into(),
        client: config::ClientRegistration {
            client_id: "shop".into(),
            client_secret: None,
            client_assertion: None,
            secret_in: None,
        },
        discovery: None,
        logout: Default::default(),
        scopes: Vec::new(),
        parameters: Default::default(),
        session: Duration::from_secs(3_600),
        path: "/login".into(),
        asks_userinfo: true,
        tokens: Arc::new(tokens),
    }
}

fn session(policy: &LoginPolicy, can_refresh: bool, wanted: &[ClaimUse<'_>]) -> Session {
    let groups: Vec<_> = (0..300).map(|number| format!("group-{number}")).collect();
    let claims = json!({
        "sub": "ann",
        "email": "ann@shop.test",
        "blocked": true,
        "groups": groups,
        "realm": { "roles": ["a"] },
    });

    let refresh_token = can_refresh.then(|| "refresh".into());
    let grant = Grant {
        claims: claims.as_object().cloned(),
        access_token: "access".into(),
        refresh_token,
        issued: NOW,
        lifetime: 100,
        ..Grant::default()
    };

    Session::begin(
        7,
        grant,
        ("staff", policy),
        wanted,
        &IssuedTokens::default(),
    )
}

fn group(value: &str) -> ClaimUse<'_> {
    ClaimUse {
        name: "groups",
        value: Some(value),
    }
}

#[test]
fn a_session_holds_only_what_is_read_and_knows_what_it_has_left_out() {
    let policy = policy(false);
    let session = session(
        &policy,
        true,
        &[
            group("group-7"),
            group("others"),
            ClaimUse::whole("realm.roles"),
            ClaimUse::whole("absent"),
        ],
    );
    assert_eq!(
        json!(session.kept.claims),
        json!({ "sub": "ann", "groups": ["group-7"], "realm": { "roles": ["a"] } })
    );
    assert_eq!(session.access, None);

    let standing = |needed| session.standing((&policy, None), iter::once(needed), NOW);
    for known in [
        group("group-7"),
        group("others"),
        ClaimUse::whole("absent"),
        ClaimUse {
            name: "realm.roles",
            value: Some("b"),
        },
    ] {
        assert_eq!(standing(known), Standing::Good, "{known:?}");
    }

    for unknown in [
        group("group-8"),
        ClaimUse::whole("groups"),
        ClaimUse::whole("blocked"),
        ClaimUse::ALL,
    ] {
        assert_eq!(standing(unknown), Standing::NeedsRefresh, "{unknown:?}");
    }
}

fn members(claims: Value) -> Map<String, Value> {
    claims.as_object().cloned().expect("an object")
}

#[test]
fn a_long_list_within_an_object_is_as_short_as_one_at_the_top() {
    let roles: Vec<_> = (0..300).map(|number| format!("role-{number}")).collect();
    let named: Map<_, _> = roles.iter().map(|role| (role.clone(), json!({}))).collect();
    let claims = json!({
        "access": { "shop": { "roles": roles }, "blog": { "roles": roles } },
        "named": named,
    });

    let role = |name, value| ClaimUse {
        name,
        value: Some(value),
    };

    let kept = KeptClaims::new(
        members(claims),
        None,
        &[role("access.shop.roles", "role-7"), role("named", "role-8")],
    );
    assert_eq!(
        json!(kept.claims),
        json!({ "access": { "shop": { "roles": ["role-7"] } }, "named": { "role-8": {} } })
    );

    for unknown in [
        role("access.shop.roles", "role-9"),
        role("access.blog.roles", "role-7"),
        ClaimUse::whole("access"),
        role("named", "a"),
    ] {
        assert!(
            !kept_claims::covers(&kept.known, iter::once(unknown)),
            "{unknown:?}"
        );
    }
}

#[test]
fn a_refresh_with_one_source_renews_all_but_what_only_the_other_had() {
    let policy = policy(false);
    let wanted = ["roles", "domain", "name"].map(ClaimUse::whole);
    let grant = |age: u64| Grant {
        refresh_token: Some("refresh".into()),
        issued: NOW + age,
        lifetime: 100,
        ..Grant::default()
    };

    let first = Grant {
        claims: Some(members(
            json!({ "sub": "ann", "roles": ["admin"], "domain": "shop.test", "name": "Ann" }),
        )),
        origins: Some(ClaimOrigins {
            id_token: vec!["domain".into()],
            user_info: vec!["name".into()],
        }),
        ..grant(0)
    };
    let begun = Session::begin(
        7,
        first,
        ("staff", &policy),
        &wanted,
        &IssuedTokens::default(),
    );

    let new = ClaimUse::whole("blocked");
    let wanted = [&wanted[..], &[new]].concat();

    let mut session = begun.clone();
    session.take(
        Grant {
            part: Some(ClaimPart::UserInfo(members(json!({ "sub": "ann" })))),
            ..grant(80)
        },
        &policy,
        &wanted,
    );

    assert_eq!(
        json!(session.kept.claims),
        json!({ "sub": "ann", "domain": "shop.test" })
    );
    assert!(
        !session.knows(iter::once(new)),
        "the ID token might have it"
    );

    let mut session = begun;
    for age in [80, 110, 150] {
        let part = Some(ClaimPart::IdToken(members(json!({ "sub": "ann" }))));
        session.take(
            Grant {
                part,
                has_user_info_failed: true,
                ..grant(age)
            },
            &policy,
            &wanted,
        );
    }

    assert_eq!(
        json!(session.kept.claims),
        json!({ "sub": "ann", "name": "Ann" })
    );

    let standings = [159, 160, 180].map(|age| {
        session.standing(
            (&policy, Some(Duration::from_secs(60))),
            iter::empty(),
            NOW + age,
        )
    });
    assert_eq!(
        standings,
        [
            Standing::Good,
            Standing::Unconfirmed,
            Standing::NeedsRefresh
        ]
    );
}

#[test]
fn the_cookie_of_0_3_0_is_a_session_and_keeps_the_claims_that_a_refresh_does_not_bring() {
    let cookie = json!({
        "id": 7,
        "marks": [1],
        "began": NOW,
        "round": 1,
        "renews": NOW + 80,
        "expires": NOW + 100,
        "refresh": "r",
        "access": null,
        "kept": { "claims": { "sub": "ann", "hd": "shop.test", "roles": ["a"] }, "known": [] },
    });

    let mut session: Session = serde_json::from_value(cookie.clone()).expect("a session");
    assert_eq!(json!(session), cookie);

    let part = Some(ClaimPart::UserInfo(members(
        json!({ "sub": "ann", "roles": ["b"] }),
    )));
    session.take(
        Grant {
            part,
            ..Grant::default()
        },
        &policy(false),
        &["hd", "roles"].map(ClaimUse::whole),
    );

    assert_eq!(
        json!(session.kept.claims),
        json!({ "sub": "ann", "hd": "shop.test", "roles": ["b"] })
    );
}

#[test]
fn a_session_is_due_before_its_token_ends_and_over_when_its_time_is() {
    use Standing::{Due, Good, NeedsRefresh};

    let over = Standing::Over(SessionFault::Expired);
    let minute = Some(Duration::from_secs(60));
    for (forward, can_refresh, stale_ok, expected) in [
        (false, true, None, [Good, Due, Due, Due, over]),
        (false, true, minute, [Good, Due, Due, NeedsRefresh, over]),
        (false, false, None, [Good, Good, Good, Good, over]),
        (false, false, minute, [Good, Good, Good, over, over]),
        (true, false, None, [Good, Good, over, over, over]),
    ] {
        let policy = policy(forward);
        let session = session(&policy, can_refresh, &[]);
        assert_eq!(
            [79, 80, 100, 160, 3_600].map(|age| session.standing(
                (&policy, stale_ok),
                iter::empty(),
                NOW + age
            )),
            expected
        );
    }
}

#[test]
fn a_seal_opens_only_for_its_host_and_purpose_and_outlasts_the_change_to_another_pepper() {
    let keys = ApiKeyRegistry::default();
    let policy = policy(false);
    let mut keyring = Keyring::new([1, 2, 3].map(|bits| SecretKey::new([bits; 32])));
    keys.set_peppers(&keyring);

    let seal =
        |purpose, provider, host| SessionSeal::new(&keys, purpose, (provider, &policy), host);
    let own = seal("session", "staff", "shop.test");
    let sealed = own.close(1, &"content").expect("there is a pepper");
    let open = |seal: &SessionSeal<'_>, text: &str| {
        seal.open::<String>(text.as_bytes())
            .map(|(_, is_current)| is_current)
    };
    assert_eq!(open(&own, &sealed), Some(true));

    for other in [
        seal("state", "staff", "shop.test"),
        seal("session", "guests", "shop.test"),
        seal("session", "staff", "blog.test"),
    ] {
        assert_eq!(open(&other, &sealed), None);
    }

    assert!((0..sealed.len()).all(|length| open(&own, &sealed[..length]).is_none()));

    let old = keyring.active_key_id(KeyPurpose::Pepper);
    let new = keyring.add(KeyPurpose::Pepper, SecretKey::new([4; 32]));
    keyring
        .activate(KeyPurpose::Pepper, new.expect("there is room"))
        .expect("it is held");
    keys.set_peppers(&keyring);
    assert_eq!(open(&own, &sealed), Some(false));

    keyring
        .remove(KeyPurpose::Pepper, old)
        .expect("it is not in use");
    keys.set_peppers(&keyring);
    assert_eq!(open(&own, &sealed), None);
}

#[test]
fn a_code_is_exchanged_only_for_the_browser_that_has_begun_and_only_once() {
    let both = ["a", "b"].map(|letter| Browser::new(&letter.repeat(43)));
    let (other, own) = both.split_at(1);
    let pending = PendingLogin::new("/cart", "secret".into(), (&own[0], Some(1)), false, NOW);
    assert_eq!(pending.at_callback(own, None, NOW), CallbackStep::Exchange);
    assert_eq!(
        pending.at_callback(&both, None, NOW),
        CallbackStep::Exchange
    );
    assert_eq!(
        pending.at_callback(own, Some(1), NOW),
        CallbackStep::Exchange
    );
    assert_eq!(pending.at_callback(own, Some(2), NOW), CallbackStep::Return);

    for (browsers, age) in [(other, 0), (&[], 0), (own, 3_601)] {
        assert!(matches!(
            pending.at_callback(browsers, None, NOW + age),
            CallbackStep::BeginAgain(_)
        ));
    }
}

#[test]
fn three_logins_in_quick_succession_are_a_loop() {
    let after = |pause: u64| {
        (0..3).fold(Browser::new(&"a".repeat(43)), |browser, login| {
            browser.after_login(NOW + login * pause)
        })
    };

    let quick = Browser::parse(after(1).to_string().as_bytes()).expect("its own cookie");
    assert!(
        quick.is_in_loop(NOW + 3) && !quick.is_in_loop(NOW + 60) && !after(11).is_in_loop(NOW + 22)
    );
}
