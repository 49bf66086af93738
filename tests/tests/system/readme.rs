//! The tutorial, pasted into a shell as it is written, with an address of loopback to itself.

use shoal_tests::{manual::blocks, setups::readme::Reader};

#[tokio::test]
async fn the_tutorial_prints_what_it_shows() {
    let reader = Reader::new(204);
    let (printed, failed) = reader.paste(&blocks("tutorial.md", "sh").concat()).await;

    // The tutorial stops its service, and `status` then reports a problem.
    assert_eq!(failed, ["wait $SERVICE", "shoal status"], "{printed}");

    let mut rest = printed.as_str();
    for shown in blocks("tutorial.md", "text") {
        rest = rest
            .split_once(shown.trim_end())
            .unwrap_or_else(|| panic!("no `{shown}` in {printed}"))
            .1;
    }

    assert!(
        rest.contains("\ntwo ") && !printed.contains("the shell has ended"),
        "{printed}"
    );
}
