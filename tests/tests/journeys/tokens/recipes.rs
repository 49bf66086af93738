//! The manual's recipes for issuers, with tokens that have the claims which those issuers document.

use super::{bearer, route};
use serde_json::{Value, json};
use shoal_tests::{
    Gateway, Origin,
    manual::recipe,
    tokens::{Issuer, SigningKey},
};

/// The statuses for tokens with these claims, on a route for the role `clerk`. `address` is the
/// issuer of the recipe.
async fn statuses<const COUNT: usize>(address: &str, tokens: [Value; COUNT]) -> Vec<u16> {
    let key = SigningKey::new("a");
    let issuer = Issuer::start(&[&key]).await;
    let origin = Origin::ok().await;
    let provider = recipe("jwt.md", address).replace(address, &issuer.url());
    let gateway = Gateway::start(&(provider + &route(&origin, "roles = \"clerk\""))).await;
    let mut statuses = Vec::new();
    for claims in tokens {
        let mut claims = issuer.claims(claims);
        claims
            .as_object_mut()
            .expect("an object")
            .retain(|_, value| !value.is_null());
        statuses.push(bearer(&gateway, &key.sign(&claims)).await.status);
    }

    statuses
}

#[tokio::test]
async fn cognitos_access_tokens_pass_and_its_id_tokens_and_those_of_other_clients_do_not() {
    let access = |client: &str| {
        json!({
            "aud": null,
            "token_use": "access",
            "client_id": client,
            "cognito:groups": ["clerk"],
        })
    };

    let id_token =
        json!({ "aud": "1example23456789", "token_use": "id", "cognito:groups": ["clerk"] });
    let address = "https://cognito-idp.eu-central-1.amazonaws.com/eu-central-1_EXAMPLE";
    assert_eq!(
        statuses(
            address,
            [access("1example23456789"), access("other"), id_token]
        )
        .await,
        [200, 401, 401]
    );
}

#[tokio::test]
async fn zitadels_roles_are_the_names_of_members() {
    let token = |role: &str| {
        json!({
            "aud": ["270000000000000001"],
            "urn:zitadel:iam:org:project:roles": { role: { "1": "shop.test" } },
        })
    };

    assert_eq!(
        statuses(
            "https://YOUR-INSTANCE.zitadel.cloud",
            [token("clerk"), token("guest")]
        )
        .await,
        [200, 403]
    );
}

#[tokio::test]
async fn a_secret_of_bytes_is_given_in_base64() {
    let origin = Origin::ok().await;
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("secret");
    std::fs::write(&file, format!("{}8=\r\n", "/".repeat(42))).expect("a file");

    let provider = format!(
        "[auth.partner]\ntype = \"jwt\"\nsecret = {{ file = {file:?} }}\n\
         secret_encoding = \"base64\"\n"
    );
    let gateway = Gateway::start(&(provider + &route(&origin, ""))).await;
    let key = jsonwebtoken::EncodingKey::from_secret(&[0xff; 32]).expect("a key");
    let token = jsonwebtoken::encode(
        &jsonwebtoken::Header::default(),
        &json!({ "sub": "ann", "exp": u32::MAX }),
        &key,
    )
    .expect("a token");
    assert_eq!(bearer(&gateway, &token).await.status, 200);
}
