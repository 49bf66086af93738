//! The README's examples, pasted into a shell as they are written. Only the addresses differ: each
//! test has one of loopback to itself.

use shoal_tests::{
    manual::{blocks, guides, recipe},
    setups::readme::Reader,
    wait::within,
};
use std::{fs, os::unix::fs::PermissionsExt, path::Path};

#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "it needs all of 127.0.0.0/8 on loopback"
)]
async fn the_examples_of_the_readme_work_when_they_are_pasted() {
    let reader = Reader::new(201);
    let mut pasted = blocks("../README.md", "sh");
    pasted.retain(|block| !block.starts_with("cargo "));
    let (printed, failed) = reader.paste(&pasted.concat()).await;
    assert_eq!(failed, [""; 0], "{printed}");

    for part in [
        "HTTP/1.1 200",
        "\nhi\n",
        "10/s",
        "all is well: 1 node, 1 service",
        &format!("http://{}:9911/", reader.ip),
    ] {
        assert!(printed.contains(part), "no `{part}` in {printed}");
    }
}

#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "it needs all of 127.0.0.0/8 on loopback"
)]
async fn the_first_configuration_of_each_guide_is_a_whole_file_that_passes_the_check() {
    let reader = Reader::new(205);

    // Its configuration names a document, which the block before it writes.
    reader.run(&recipe("openapi.md", "orders.yaml")).await;
    reader.run(&recipe("cluster.md", "cluster secrets")).await;
    reader.run("cp eu.secret region.secret").await;
    let examples: Vec<_> = guides()
        .into_iter()
        .filter_map(|page| Some((blocks(&page, "toml").into_iter().next()?, page)))
        .collect();
    assert!(examples.len() > 30, "{} examples", examples.len());

    for (text, page) in examples {
        fs::write(reader.folder.path().join("shoal.toml"), &text).expect("a file");
        let mut check = reader.shell("HOSTNAME=gw-1 shoal check");
        check.envs(
            text.split("env = \"")
                .skip(1)
                .filter_map(|rest| rest.split('"').next())
                .map(|name| (name, "5a".repeat(32))),
        );

        let output = check.output().await.expect("there is a shell");
        assert!(
            output.status.success(),
            "{page}: {}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "it needs all of 127.0.0.0/8 on loopback"
)]
async fn the_made_up_token_is_in_a_private_file_while_the_node_runs() {
    let reader = Reader::new(202);
    let (mut node, printed) = reader.start("XDG_RUNTIME_DIR=$HOME/run").await;
    let file = reader
        .folder
        .path()
        .join(format!("run/shoal/admin-{}-9901.token", reader.ip));

    let token = fs::read_to_string(&file).expect("it exists");
    assert!(
        printed.contains(".token") && !printed.contains(token.trim()),
        "{printed}"
    );

    let mode = |path: &Path| fs::metadata(path).expect("it exists").permissions().mode() & 0o777;
    assert_eq!(
        (mode(&file), mode(file.parent().expect("a folder"))),
        (0o600, 0o700)
    );

    let refused = String::from_utf8(reader.run("shoal limits").await.stderr).expect("text");
    assert!(
        refused.contains("no token file found for this address in $XDG_RUNTIME_DIR/shoal"),
        "{refused}"
    );

    // The address is found in a file that has mistakes by now.
    assert!(
        reader
            .run("echo '[[route' >> shoal.toml; XDG_RUNTIME_DIR=$HOME/run shoal leave")
            .await
            .status
            .success()
    );

    within("the node's end", node.wait())
        .await
        .expect("it was started");
    assert!(!file.exists());
}

#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "it needs all of 127.0.0.0/8 on loopback"
)]
async fn a_node_that_cannot_write_its_token_starts_and_says_so() {
    let reader = Reader::new(203);
    let (_node, printed) = reader.start("HOME=$HOME/shoal.toml").await;
    assert!(
        printed.contains("for CLI commands, set `SHOAL_TOKEN`")
            && printed.contains("(cannot write "),
        "{printed}"
    );
}
