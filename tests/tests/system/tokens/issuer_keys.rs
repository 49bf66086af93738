//! Keys of issuers that OpenSSL has made.

use shoal_tests::{
    gateway::read,
    peers::{printed, run},
};

#[tokio::test]
async fn check_warns_of_a_public_key_that_is_too_small() {
    let folder = tempfile::tempdir().expect("a folder");
    let [private, public] =
        ["private.pem", "public.pem"].map(|name| folder.path().join(name).display().to_string());
    for arguments in [
        &["genrsa", "-out", &private, "1024"][..],
        &["rsa", "-in", &private, "-pubout", "-out", &public],
    ] {
        let output = run("openssl", arguments).await;
        printed(&output);
    }

    let text = format!(
        "[auth.staff]\ntype = \"jwt\"\npublic_key = {public:?}\n[[route]]\nmatch = \"/\"\n\
         respond = {{ status = 204 }}\n"
    );
    let report = node::check_files(shoal_tests::world(), read(&text).expect("it is good"));
    assert!(report.problems.is_empty(), "the other routes are served");
    assert!(
        matches!(
            &report.warnings[..],
            [only] if only.code == "W4023" && only.message.contains("1024 bits")
        ),
        "{:?}",
        report.warnings
    );
}
