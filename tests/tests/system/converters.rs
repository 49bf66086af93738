//! What `shoal convert` writes, against nginx itself.

use shoal_tests::{
    peers::{run, shoal_program},
    setups::converters::convert,
};
use std::fs;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/nginx");

async fn compared_with_nginx(arguments: &[&str]) {
    let (program, _) = (shoal_program(), run("nginx", &["-v"]).await);
    let script = format!("{FOLDER}/compare.py");
    let program = program.display().to_string();
    let output = run("python3", &[&["-B", &script, &program], arguments].concat()).await;
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

#[tokio::test]
async fn no_request_that_nginx_refuses_is_forwarded_where_locations_overlap() {
    for seeds in [["2", "3"], ["4", "5"], ["6", "8"]] {
        compared_with_nginx(&["seeds", seeds[0], seeds[1]]).await;
    }
}

#[tokio::test]
async fn the_common_idioms_are_answered_as_by_nginx_and_each_missing_protection_is_noticed() {
    compared_with_nginx(&["weakened", &format!("{FOLDER}/shop.conf")]).await;
}

#[tokio::test]
async fn a_file_with_a_login_named_locations_and_pages_for_errors_converts_whole_and_is_answered_as_by_nginx()
 {
    let path = format!("{FOLDER}/grown.conf");
    let converted = convert(
        &[("nginx.conf", &fs::read_to_string(&path).expect("the file"))],
        &[],
    )
    .await;
    assert!(
        converted.status == 0
            && converted.said.contains(" 0 lost")
            && !converted.text.contains("priority"),
        "{}",
        converted.text
    );

    // All requests at once may take longer than one program is given.
    for part in 0..6 {
        compared_with_nginx(&["part", &part.to_string(), "6", &path]).await;
    }
}

#[tokio::test]
async fn the_servers_of_certbot_become_listeners_and_a_burst_admits_one_more() {
    let text = "limit_req_zone $binary_remote_addr zone=api:1m rate=10r/m;
        server { listen 443 ssl; listen [::]:443 ssl; server_name a.test; ssl_certificate a.pem; ssl_certificate_key a.key;
            location / { limit_req zone=api burst=2 nodelay; proxy_pass http://unix:/run/a.sock; } }
        server { if ($host = a.test) { return 301 https://$host$request_uri; } listen 80; server_name a.test; return 404; }";
    let converted = convert(&[("site", text)], &[]).await;
    for part in [
        "[\"0.0.0.0:443\", \"[::]:443\"]",
        "rate  = \"10/min\"\nburst = 3\n",
        "\"unix:/run/a.sock\"",
    ] {
        assert!(
            converted.status == 0 && converted.text.contains(part),
            "{part} in {}",
            converted.text
        );
    }

    assert!(converted.route("a-test-other").contains(
        "match = \"a.test/**\"\nlisten = [\"http\"]\n\
         redirect = { scheme = \"https\", status = 301 }"
    ));
    assert!(
        converted
            .route("a-test-other-2")
            .contains("match = \"/**\"\nlisten = [\"http\"]\nrespond = { status = 404 }")
    );
}

#[tokio::test]
async fn sessions_errors_added_endpoints_and_uploads_go_as_with_nginx() {
    let output = run(
        "python3",
        &[
            "-B",
            &format!("{FOLDER}/sequences.py"),
            &shoal_program().display().to_string(),
        ],
    )
    .await;
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
