//! Expressions that verify and make signatures, and those that read the API version.

use shoal_tests::{
    Gateway, Origin, get, in_front_of,
    setups::{
        bodies::{ADMIN, admin},
        together::write,
    },
};

/// The HMAC-SHA256 of test case 2 of RFC 4231, whose key is `Jefe`.
const SIGNATURE: &str = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
const SIGNED: &str = "what%20do%20ya%20want%20for%20nothing%3F";

#[tokio::test(start_paused = true)]
async fn a_signed_link_passes_only_with_its_signature_and_no_output_shows_the_key() {
    let (origin, folder) = (Origin::ok().await, tempfile::tempdir().expect("a folder"));
    write(folder.path(), "key", "Jefe\n");
    write(folder.path(), "hex", "4a656665");

    let top = folder.path().display();
    let keys = format!(
        "require = [\"int(query.expires) > now\", \
                    \"hmac.verify(file('{top}/key'), query.text, hex.decode(query.signature))\"]\n\
         request.set.x-own.expr = \"base64url.encode(hmac.sha256(hex.decode(file('{top}/hex')), query.text))\"\n\
         request.set.x-hash.expr = \"base64.encode(sha256(string(base64.decode('YWJj'))))\""
    );
    let text = format!("{ADMIN}{}", in_front_of(&origin.url(), &keys));
    let gateway = Gateway::start(&text).await;

    let link = format!("/?expires=99999999999&text={SIGNED}&signature={SIGNATURE}");
    assert_eq!(get(gateway.main(), &link).await.status, 200);
    let own = "W9zBRr9gdU5qBCQmCJV1x1oAPwidJzmDnexYuWTsOEM";
    let hash = "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=";
    let fields = origin.last().fields;
    assert_eq!(
        [fields.get("x-own"), fields.get("x-hash")],
        [Some(own), Some(hash)]
    );

    for (right, wrong) in [
        ("99999999999", "1"),
        ("want", "get"),
        ("5b", "5c"),
        ("5b", "zz"),
        (SIGNATURE, ""),
    ] {
        get(gateway.main(), &link.replace(right, wrong))
            .await
            .refuses(403, "E4038");
    }

    let asked = format!(r#"{{"method":"GET","url":"{link}"}}"#);
    for (line, body) in [
        ("POST /v1/explain", &*asked),
        ("GET /v1/config", ""),
        ("GET /v1/routes", ""),
    ] {
        let shown = admin(&gateway, line, body).await;
        assert_eq!(shown.status, 200, "{line}");
        assert!(
            !shown.text().contains("Jefe") && !shown.text().contains(own),
            "{line}"
        );
    }

    write(folder.path(), "key", "another");
    gateway.reload(&text).await.expect("it is valid");
    get(gateway.main(), &link).await.refuses(403, "E4038");
}

#[tokio::test(start_paused = true)]
async fn a_condition_reads_the_api_version() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&format!(
        "[service.shop]\nendpoints = ['{}']\n\
         [api.shop]\nfrom = 'query:v'\nversions = {{ v1.service = 'shop', v2.service = 'shop' }}\n\
         [[route]]\nmatch = '/a'\napi = 'shop'\nrequire = \"version == 'v2'\"\n\
         [[route]]\nmatch = '/b'\nservice = 'shop'\nrequire = 'version == null'\n",
        origin.url()
    ))
    .await;

    for (path, status) in [("/a?v=v1", 403), ("/a?v=v2", 200), ("/b", 200)] {
        assert_eq!(get(gateway.main(), path).await.status, status, "{path}");
    }
}
