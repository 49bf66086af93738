//! Tests of how an import decides whether API keys are enabled, and of its YAML parsing.

use super::{key_file::KeyFile, key_state::KeyState, row::KeyRow};
use std::time::Duration;

const KEY: &str = "kkkkkkkkkkkkkkkk";

fn read(text: &str) -> KeyFile {
    KeyFile::read(text.as_bytes(), Duration::ZERO, Default::default())
        .unwrap_or_else(|why| panic!("{why}: {text}"))
}

/// Formats an imported key's state as `on`, `off`, `held` (a restriction that cannot be imported),
/// or its allowed networks. Returns `-` if the file gives no state.
fn access(row: &KeyRow) -> String {
    match (&row.state, row.networks.as_deref().unwrap_or_default()) {
        (None, _) => "-".into(),
        (Some(KeyState::ShutOff(_)), _) => "off".into(),
        (Some(KeyState::Restricted(_)), _) => "held".into(),
        (Some(KeyState::Enabled), []) => "on".into(),
        (Some(KeyState::Enabled), networks) => networks
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("+"),
    }
}

#[track_caller]
fn check(text: &str, expected: &str) {
    let file = read(text);
    assert_eq!(file.problems, [], "{text}");
    assert_eq!(
        file.rows.iter().map(access).collect::<Vec<_>>().join(" "),
        expected,
        "{text}"
    );

    for row in file
        .rows
        .iter()
        .filter(|row| matches!(&*access(row), "off" | "held"))
    {
        let name = format!("`{}`", row.name.written);
        assert!(
            file.warnings
                .iter()
                .any(|warning| warning.contains(&name) && warning.contains("disabled")),
            "{text}"
        );
    }
}

#[test]
fn a_key_that_a_table_calls_shut_off_is_disabled_and_named() {
    for (column, values, expected) in [
        (
            "enabled",
            "true FALSE t f 1 0 yes No WAHR FALSCH x",
            "on off on off on off on off on off on",
        ),
        ("Is Active", "Y N  NULL inactive", "on off held held off"),
        (
            "disabled",
            "false true  \\N -1 perhaps",
            "on off on on off held",
        ),
        ("is_revoked", "0 1 2026-01-31", "on off off"),
        (
            "deletedAt",
            " NULL 2026-01-31T12:00:00Z 1801396800",
            "on on off off",
        ),
        ("revoked_at", " 31.01.2026", "on off"),
        (
            "status",
            "ACTIVE approved revoked Suspended pending 1 0 -1",
            "on on off off held on off held",
        ),
        ("State", "enabled blocked", "on off"),
        ("created_at", "2026-01-31", "-"),
    ] {
        let rows: String = values
            .split(' ')
            .enumerate()
            .map(|(at, value)| format!("{KEY}{at},c{at},{value}\n"))
            .collect();
        check(&format!("key,client,{column}\n{rows}"), expected);
    }

    check(
        &format!("key,client,enabled,revoked\n{KEY}1,a,true,true\n{KEY}2,b,true,false\n"),
        "off on",
    );
    check(
        &format!("key,client,active,allowed_ips\n{KEY}1,a,1,10.0.0.0/8 192.0.2.7\n{KEY}2,b,1,\n"),
        "10.0.0.0/8+192.0.2.7/32 on",
    );
    check(
        &format!(
            r#"[{{"key":"{KEY}1","client":"a","isEnabled":false}},{{"key":"{KEY}2","client":"b"}}]"#
        ),
        "off on",
    );
}

/// Builds a decK dump with the consumers `a` and `b`. `own` is added to the fields of `a`, and
/// `rest` is appended to the dump.
fn dump(own: &str, rest: &str) -> String {
    let consumer = |name, own| {
        format!(
            "- {{ username: {name}, id: id-{name}, keyauth_credentials: [{{ key: {KEY}{name} }}], \
             {own} }}\n"
        )
    };

    format!(
        "_format_version: \"3.0\"\nconsumers:\n{}{}{rest}\n",
        consumer("a", own),
        consumer("b", "")
    )
}

#[test]
fn a_plugin_of_kong_is_found_wherever_it_is_written() {
    let end = "name: request-termination";
    for (own, rest, expected) in [
        (format!("plugins: [{{ {end} }}]"), String::new(), "off on"),
        (
            format!("plugins: [{{ {end}, enabled: false }}]"),
            String::new(),
            "on on",
        ),
        (
            format!("plugins: [{{ {end}, config: {{ trigger: x-debug }} }}]"),
            String::new(),
            "on on",
        ),
        (
            String::new(),
            format!("plugins: [{{ {end}, consumer: b }}]"),
            "on off",
        ),
        (
            String::new(),
            format!("plugins: [{{ {end}, consumer: {{ id: id-a }} }}]"),
            "off on",
        ),
        (
            String::new(),
            format!("plugins: [{{ {end}, consumer: a, route: orders }}]"),
            "held on",
        ),
        (
            String::new(),
            format!(
                "services: [{{ name: s, routes: [{{ plugins: [{{ {end}, consumer: a }}] }}] }}]"
            ),
            "held on",
        ),
        (
            "groups: [{ name: g }]".into(),
            format!("consumer_groups: [{{ name: g, plugins: [{{ {end} }}] }}]"),
            "off on",
        ),
        (
            "groups: [{ name: g }]".into(),
            format!(
                "consumer_groups: [{{ name: g, id: i }}]\nplugins: [{{ {end}, consumer_group: i }}]"
            ),
            "off on",
        ),
        (
            String::new(),
            format!(
                "consumer_groups: [{{ name: g, consumers: [{{ username: b }}], plugins: \
                 [{{ {end} }}] }}]"
            ),
            "on off",
        ),
        (
            String::new(),
            format!(
                "consumer_group_consumers: [{{ consumer: b, consumer_group: g }}]\n\
                 plugins: [{{ {end}, consumer_group: g }}]"
            ),
            "on off",
        ),
        (
            "acls: [{ group: banned }]".into(),
            "plugins: [{ name: acl, config: { deny: [banned] } }]".into(),
            "held on",
        ),
        (
            "acls: [{ group: banned }]".into(),
            "plugins: [{ name: acl, route: r, config: { deny: [banned] } }]".into(),
            "held on",
        ),
        (
            "plugins: [{ name: geo-restriction }]".into(),
            String::new(),
            "held on",
        ),
        (
            "plugins: [{ name: rate-limiting }, { name: request-transformer }]".into(),
            "plugins: [{ name: key-auth }]".into(),
            "on on",
        ),
    ] {
        check(&dump(&own, &rest), expected);
    }
}

#[test]
fn addresses_that_kong_allows_become_the_networks_of_the_key() {
    let many: Vec<String> = (0..100).map(|at| format!("10.{at}.0.1")).collect();
    for (config, expected) in [
        (
            "allow: [192.0.2.0/24, 10.1.2.3]",
            "10.1.2.3/32+192.0.2.0/24",
        ),
        ("whitelist: [\"2001:db8::/32\"]", "2001:db8::/32"),
        (
            "allow: [10.0.0.0/8], deny: [10.0.0.0/10]",
            "10.64.0.0/10+10.128.0.0/9",
        ),
        ("allow: null, deny: [128.0.0.0/1]", "0.0.0.0/1+::/0"),
        ("allow: [10.0.0.1], deny: [10.0.0.0/8]", "off"),
        ("allow: [office]", "held"),
        ("", "held"),
        (&format!("deny: [{}]", many.join(", ")), "held"),
    ] {
        check(
            &dump(
                &format!("plugins: [{{ name: ip-restriction, config: {{ {config} }} }}]"),
                "",
            ),
            &format!("{expected} on"),
        );
    }

    let group = "consumer_groups: [{ name: g, consumers: [{ username: a }, { username: b }], plugins: [{ name: ip-restriction, _config: c }] }]
_plugin_configs: { c: { allow: [10.0.0.0/8] } }";
    check(
        &dump(
            "plugins: [{ name: ip-restriction, config: { allow: [192.0.2.7] } }]",
            group,
        ),
        "192.0.2.7/32 10.0.0.0/8",
    );
}

#[test]
fn replies_of_the_admin_api_say_who_is_shut_out_only_with_the_plugins() {
    let page = |item: &str| format!(r#"{{"data":[{item}],"next":null}}"#);
    let both = page(&format!(r#"{{"key":"{KEY}","consumer":{{"id":"c"}}}}"#))
        + &page(r#"{"id":"c","username":"a"}"#);
    check(&both, "-");
    assert!(read(&both).warnings[0].contains("$KONG/plugins"));

    let with = |scope: &str| {
        both.clone()
            + &page(&format!(
                r#"{{"name":"request-termination","config":{{}},"route":null,{scope}}}"#
            ))
    };

    check(&with(r#""consumer":{"id":"c"}"#), "off");
    let of_group = with(r#""consumer":null,"consumer_group":{"id":"g"}"#);
    assert!(
        read(&of_group).problems[0]
            .why
            .contains("$KONG/consumer_groups/g")
    );

    check(
        &(of_group
            + r#"{"consumer_group":{"id":"g","name":"unpaid"},"consumers":[{"id":"c","username":"a"}]}"#),
        "off",
    );
}

#[test]
fn keys_and_names_in_yaml_stay_as_they_are_written() {
    let file = read(
        "# Ours\n---\nconsumers:\n\
         - username: no\n  custom_id: 007\n  keyauth_credentials: &keys\n  - key: \
         00123456789012345678901234\n\
         ---\nconsumers:\n\
         - <<: { username: 1e5 }\n  keyauth_credentials:\n  - key: 0x1234567890abcdef\n",
    );

    let rows: Vec<_> = file
        .rows
        .iter()
        .map(|row| (&*row.client, row.client_ref.as_deref(), row.length))
        .collect();
    assert_eq!(
        rows,
        [("no", Some("007"), Some(26)), ("1e5", None, Some(18))]
    );

    check(
        &format!("- key: {KEY}\n  client: a\n  enabled: no\n"),
        "off",
    );
    check(&format!("Keys:\n\nkey,client\n{KEY},a\n"), "-");
}

#[test]
fn yaml_that_expands_without_bound_is_refused() {
    let levels: String = (1..12)
        .map(|at| format!("l{at}: &l{at} [{}]\n", format!("*l{}, ", at - 1).repeat(9)))
        .collect();
    let long = format!(
        "a: &a {}\nb: [{}]\n",
        "x".repeat(1 << 20),
        "*a, ".repeat(10_000)
    );

    for text in [
        format!("l0: &l0 [a]\n{levels}"),
        long,
        format!("a:\n{}x", "- ".repeat(10_000)),
    ] {
        let why = KeyFile::read(text.as_bytes(), Duration::ZERO, Default::default())
            .expect_err("it is too much");
        assert!(why.contains("alias expansion exceeds the limit"), "{why}");
    }
}
