//! Whatever goes wrong while a configuration is read or prepared costs that configuration, and not
//! the node.

use lifecycle::reload::ConfigFiles;
use shoal_tests::{Gateway, certificates::Authority, gateway::read, get, hanging::HangingWorld};
use std::{fs, path::PathBuf, sync::Arc};

const FIRST: &str = "[[route]]\nmatch = \"/**\"\nauth = \"none\"\nrespond = { body = \"first\" }\n";

/// A file, and for each kind of part the name of one and a configuration in which it reads that
/// file.
fn parts(authority: &Authority) -> (PathBuf, Vec<(&'static str, String)>) {
    let file = authority.file();
    let parts = [
        (
            "[service.up]",
            format!(
                "[service.up]\nendpoints = [\"http://127.0.0.1:1\"]\n\
                 grpc = {{ descriptor_set = {file:?} }}\n"
            ),
        ),
        (
            "[auth.staff]",
            format!("[auth.staff]\ntype = \"jwt\"\npublic_key = {file:?}\n"),
        ),
        (
            "the configuration",
            format!(
                "[listen.main]\nbind = \"127.0.0.1:0\"\n\
                 tls = {{ cert = {file:?}, key = {file:?} }}\n"
            ),
        ),
    ];

    (
        file,
        parts
            .map(|(part, text)| (part, text + &FIRST.replace("first", "second")))
            .into(),
    )
}

#[tokio::test]
async fn a_reload_that_panics_is_refused_and_the_old_revision_serves_on() {
    let (authority, world) = (Authority::new(), HangingWorld::new());
    let gateway = Gateway::from_node(
        node::start(Arc::new(world.clone()), read(FIRST).expect("it is good"))
            .await
            .expect("it starts"),
    );
    let (file, parts) = parts(&authority);
    world.panic_at(Some(file));

    for (part, text) in parts {
        let why = gateway.reload(&text).await.expect_err(part);
        assert!(
            why.starts_with(part) && why.contains("a bug on purpose"),
            "{why}"
        );
        assert_eq!(get(gateway.main(), "/").await.text(), "first");
    }

    gateway
        .reload(&FIRST.replace("first", "third"))
        .await
        .expect("a later revision is applied");
    assert_eq!(get(gateway.main(), "/").await.text(), "third");
}

#[tokio::test]
async fn a_check_and_a_start_that_panic_give_the_reason() {
    let (authority, world) = (Authority::new(), HangingWorld::new());
    let (file, parts) = parts(&authority);
    world.panic_at(Some(file));

    for (part, text) in parts {
        let problems =
            node::check_files(Arc::new(world.clone()), read(&text).expect("it is good")).problems;
        let reasons: Vec<_> = problems
            .iter()
            .map(|problem| problem.error.to_string())
            .collect();
        assert!(
            matches!(&reasons[..], [why] if why.starts_with(part)),
            "{reasons:?}"
        );

        let refused = node::start(Arc::new(world.clone()), read(&text).expect("it is good"))
            .await
            .err()
            .expect(part);
        assert_eq!(refused.to_string(), reasons[0]);
    }
}

#[test]
fn a_panic_while_files_are_read_is_a_problem_and_the_files_are_still_watched() {
    let (folder, world) = (tempfile::tempdir().expect("a folder"), HangingWorld::new());
    let (main, included) = (
        folder.path().join("shoal.toml"),
        folder.path().join("routes.toml"),
    );
    fs::write(&main, "include = [\"routes.toml\"]\n").expect("a file");
    fs::write(&included, FIRST).expect("a file");
    world.panic_at(Some(included.clone()));

    let loaded = ConfigFiles {
        path: main.clone(),
        environment: Arc::default(),
    }
    .load(&world);
    assert!(loaded.gateway.is_none());
    assert!(matches!(
        &loaded.problems[..],
        [problem] if problem.code == "E1006" && problem.render().contains("a bug on purpose")
    ));
    assert_eq!(loaded.files, [included, main]);
}
