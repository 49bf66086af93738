//! Commands of the manual, pasted into a shell as they are written. Each test has an address of
//! loopback to itself.

use shoal_tests::{
    manual::{blocks, recipe},
    setups::readme::Reader,
};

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

#[tokio::test]
async fn a_transparent_proxy_without_a_file_passes_an_encoded_slash() {
    let reader = Reader::new(214);
    let service = recipe("tutorial.md", "http.server");
    let proxy = recipe("applications.md", "shoal proxy");

    let (printed, failed) = reader.paste(&(service + &proxy)).await;

    assert!(failed.is_empty(), "{failed:?}: {printed}");
    assert!(printed.contains("transparent: 200"), "{printed}");
}
