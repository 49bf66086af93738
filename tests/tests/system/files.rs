//! Files that a node remembers, which depends on their real age.

use shoal_tests::{
    Gateway, get,
    setups::files::{route, site},
    wait::until,
};
use std::{fs, os::unix::fs::symlink};

#[tokio::test]
async fn a_change_to_a_file_that_was_just_served_shows_at_once() {
    let top = site(&[
        "v1/edited",
        "v1/removed",
        "v1/moved/x",
        "v1/kept",
        "v2/kept",
    ]);
    let at = |name: &str| top.path().join("public").join(name);
    symlink("v1", at("current")).expect("a link");

    let made = fs::symlink_metadata(at("current"))
        .and_then(|link| link.modified())
        .expect("a time");
    let gateway = Gateway::start(&route(top.path(), "")).await;
    until("the files are old enough to be remembered", || {
        made.elapsed().is_ok_and(|age| age.as_millis() > 1_100)
    })
    .await;

    for name in ["v1/edited", "v1/removed", "v1/moved/x", "current/kept"].repeat(2) {
        assert_eq!(
            get(gateway.main(), &format!("/app/{name}")).await.text(),
            name.replace("current", "v1")
        );
    }

    get(gateway.main(), "/app/new").await.refuses(404, "E4045");

    fs::write(at("v1/edited"), "V1/EDITED")
        .and(fs::write(at("new"), "new"))
        .and(fs::remove_file(at("v1/removed")))
        .expect("changes");

    fs::rename(at("v1/moved"), at("../outside"))
        .and(symlink(at("../outside"), at("v1/moved")))
        .expect("a link");
    fs::remove_file(at("current"))
        .and(symlink("v2", at("current")))
        .expect("a link");

    for (name, content) in [
        ("v1/edited", "V1/EDITED"),
        ("new", "new"),
        ("current/kept", "v2/kept"),
    ] {
        assert_eq!(
            get(gateway.main(), &format!("/app/{name}")).await.text(),
            content
        );
    }

    for name in ["v1/removed", "v1/moved/x"] {
        get(gateway.main(), &format!("/app/{name}"))
            .await
            .refuses(404, "E4045");
    }
}
