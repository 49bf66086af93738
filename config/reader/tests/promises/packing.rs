//! Tests which files and sections are packed into a configuration document, and which are always
//! left out.

use super::{Files, short};
use config::{Document, GatewayConfig};
use config_reader::{Assembler, PackedDocument, pack_document};
use serde_json::Value;
use std::path::Path;

fn pack(files: &[(&str, &str)]) -> Result<PackedDocument, Vec<String>> {
    pack_document(Path::new(files[0].0), &Files::new(files))
        .map_err(|problems| problems.iter().map(short).collect())
}

#[test]
fn includes_and_public_files_travel_and_secrets_do_not() {
    let main = r#"
        include = ["more/*.toml"]
        [auth]
        a = { type = "jwt", jwks = "keys.json", audiences = ["a"], ca = "/on/the/node.pem" }
        b = { type = "jwt", public_key = { file = "public.pem" } }
        c = { type = "basic", file = "htpasswd" }
        d = { type = "jwt", secret = { file = "secret" } }
        [listen.main]
        tls = { cert = "cert.pem", key = "key.pem", client_ca = "clients.pem" }
    "#;

    let service = r#"
        [service.a]
        tls = { ca = "../ca.pem", cert = "../cert.pem", key = "../key.pem" }
        grpc = { proto = "a.proto", include = "../lib" }
    "#;

    let mut files = vec![("shop/shop.toml", main), ("shop/more/a.toml", service)];
    files.push((
        "shop/more/a.proto",
        "import \"x/b.proto\"; import \"google/api/annotations.proto\";",
    ));
    files.extend([
        ("shop/more/../lib/x/b.proto", "import \"c.proto\";"),
        ("shop/more/c.proto", "import \"a.proto\";"),
    ]);

    let others = [
        "keys.json",
        "public.pem",
        "more/../ca.pem",
        "htpasswd",
        "secret",
        "cert.pem",
        "key.pem",
        "clients.pem",
        "lib/unused.proto",
    ];
    let others = others.map(|name| format!("shop/{name}"));
    files.extend(others.iter().map(|path| (path.as_str(), "text")));

    let packed = pack(&files).expect("a document");
    assert_eq!(
        packed
            .content
            .files
            .keys()
            .map(|path| &**path)
            .collect::<Vec<_>>(),
        [
            "ca.pem",
            "keys.json",
            "lib/x/b.proto",
            "more/a.proto",
            "more/a.toml",
            "more/c.proto",
            "public.pem",
            "shop.toml"
        ]
    );
    assert_eq!(&*packed.content.main, "shop.toml");
}

#[test]
fn the_sections_of_a_node_are_blanked_out_and_lines_keep_their_numbers() {
    // Lines that stay end with a comment.
    let text = "node.name = \"a\"\nversion = 1 #\ndrills = {\n allow = true }\nnode.zone = \"b\"\n\
                [admin.tls]\ncert = \"c\"\n\
                [[admin.operators]]\nroles = [\n\"admin\",\n]\n[[route]] #\nmatch = \"/\" #\n\
                [[admin.operators]]\n[limit.a] #\n\
                [admin]\r\ntoken = \"\"\"\n[secret]\n\"\"\"\n[listen.a]\n[service.a] #\n\
                [listen.b]\nbind = 1";
    let packed = pack(&[("a.toml", text)]).expect("a document");

    let expected: Vec<&str> = text
        .split('\n')
        .map(|line| if line.ends_with('#') { line } else { "" })
        .collect();
    assert_eq!(
        String::from_utf8_lossy(&packed.content.files["a.toml"]).replace('\r', ""),
        expected.join("\n")
    );
    assert_eq!(
        packed.skipped,
        ["[node]", "[listen]", "[admin]", "[drills]"]
    );
}

#[test]
fn only_what_cannot_travel_keeps_a_file_from_being_packed() {
    let large = "x".repeat(config::DOCUMENT_MAX);
    for (text, other, expected) in [
        ("[[route]]\nservice = \"none\"\nmatch = ", "", &[][..]),
        ("redis.ca = \"missing\"", "", &["d/a.toml:1:12 E3001"]),
        ("redis.ca = \"../b\"", "", &["d/a.toml:1:12 E3007"]),
        ("include = [\"../b\"]", "", &["d/../b:1:1 E3007"]),
        (
            "redis.ca = \"b\"",
            "-----BEGIN CERTIFICATE-----\n-----BEGIN EC PRIVATE KEY-----",
            &["d/a.toml:1:12 E3008"],
        ),
        (
            "auth.a.jwks = \"b\"",
            r#"{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}"#,
            &["d/a.toml:1:15 E3008"],
        ),
        ("redis.ca = \"b\"", &large, &["d/a.toml:1:1 E3009"]),
    ] {
        assert_eq!(
            pack(&[("d/a.toml", text), ("d/b", other), ("d/../b", "")])
                .err()
                .unwrap_or_default(),
            expected,
            "{text}"
        );
    }

    assert_eq!(
        pack_document(Path::new("a.toml"), &Files::default())
            .err()
            .map(|problems| short(&problems[0])),
        Some("a.toml:1:1 E3001".into())
    );
}

/// Returns the cluster-wide sections of a configuration as JSON, with `document[main]` in file
/// paths replaced by `folder`.
fn shared_parts(gateway: &GatewayConfig, folder: &str) -> Value {
    let described = gateway.describe();
    let parts: Value = [
        "services", "routes", "limits", "auth", "apis", "tokens", "redis",
    ]
    .iter()
    .map(|key| described[key].clone())
    .collect();
    serde_json::from_str(&parts.to_string().replace("document[main]", folder)).expect("JSON")
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "this test reads the examples of the repository"
)]
fn every_example_gives_the_same_from_a_file_and_as_a_document() {
    let mut files = Files {
        without_secrets: true,
        ..Files::default()
    };

    for folder in ["examples", "examples/bodies"].map(Path::new) {
        for entry in std::fs::read_dir(
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("../..")
                .join(folder),
        )
        .expect("the examples")
        .flatten()
        {
            files.files.extend(
                std::fs::read(entry.path())
                    .map(|content| (folder.join(entry.file_name()), content)),
            );
        }
    }

    let examples: Vec<_> = files
        .files
        .keys()
        .filter(|path| path.extension().is_some_and(|it| it == "toml"))
        .collect();
    assert!(examples.len() > 5);

    for path in examples {
        let from_file = config_reader::load(path, &files)
            .gateway
            .unwrap_or_else(|| panic!("{path:?}"));
        let packed = pack_document(path, &files).unwrap_or_else(|problems| panic!("{problems:#?}"));
        let documents = [Document {
            name: "main".into(),
            content: packed.content.into(),
        }];
        let loaded = Assembler::default().assemble(path, &files, &documents);

        let from_document = loaded
            .gateway
            .unwrap_or_else(|| panic!("{:#?}", loaded.problems));
        assert_eq!(
            shared_parts(&from_document, "examples"),
            shared_parts(&from_file, "examples"),
            "{path:?}"
        );
        assert!(
            Assembler::default()
                .check_documents(&documents)
                .gateway
                .is_some(),
            "{path:?}"
        );
    }
}
