//! Credentials for the endpoints of a service. Nothing here opens a connection.

use crate::{BASE, Files, shorts};
use config::{SecretPlace, UpstreamCredentials};
use std::path::Path;

const SECRET: &str = "hunter2hunter2hunter2";

/// Loads a service with these lines in its `credentials`.
fn load(lines: &str) -> config_reader::LoadResult {
    let main = format!(
        "[service.x.credentials]\n{lines}\n[service.x]\nendpoints = [\"http://127.0.0.1:1\"]\n\
         [[route]]\nmatch = \"/x\"\nservice = \"x\"\n{BASE}"
    );
    Files::new(&[("shoal.toml", &main)])
        .env("SECRET", SECRET)
        .env("URL", "http://127.0.0.1:2/msi/token")
        .env("LINES", "a\nb")
        .load("shoal.toml")
}

#[track_caller]
fn credentials(lines: &str) -> UpstreamCredentials {
    let loaded = load(lines);
    let gateway = loaded
        .gateway
        .unwrap_or_else(|| panic!("{:#?}", loaded.problems));
    let service = gateway
        .services
        .iter()
        .find(|service| service.name.as_str() == "x")
        .expect("x is a service");
    assert!(
        !gateway.describe().to_string().contains(SECRET)
            && !format!("{service:?}").contains(SECRET)
    );

    *service.credentials.clone().expect("it has credentials")
}

#[track_caller]
fn check(lines: &str, expected: &[&str]) {
    let loaded = load(lines);
    let found: Vec<String> = shorts(&loaded)
        .into_iter()
        .map(|problem| problem.replace("shoal.toml:", ""))
        .collect();
    assert_eq!(found, expected, "{lines}\n{:#?}", loaded.problems);
    assert!(!format!("{:?}", loaded.problems).contains(SECRET));
}

const OAUTH: &str = "type = \"oauth2\"\ntoken_url = \"https://login.test/token\"\n\
                     client_id = \"a\"\nclient_secret = { env = \"SECRET\" }";

#[test]
fn few_keys_are_enough() {
    let UpstreamCredentials::Oauth2(client) = credentials(OAUTH) else {
        panic!("another type")
    };

    assert_eq!(
        (
            client.client_secret.reveal(),
            client.secret_in,
            client.scopes.len()
        ),
        (SECRET, SecretPlace::Header, 0)
    );

    let UpstreamCredentials::AzureManagedIdentity(identity) =
        credentials("type = \"azure_managed_identity\"\nresource = \"r\"")
    else {
        panic!("another type")
    };
    assert_eq!(
        &*identity.endpoint,
        "http://169.254.169.254/metadata/identity/oauth2/token"
    );

    let pod = "type = \"azure_workload_identity\"\ntenant = \"t\"\nclient_id = \"a\"\n\
               scopes = \"r/.default\"";
    let UpstreamCredentials::AzureWorkloadIdentity(identity) = credentials(pod) else {
        panic!("another type")
    };

    assert_eq!(&*identity.authority, "https://login.microsoftonline.com");
    assert_eq!(
        identity.token_file,
        Path::new("/var/run/secrets/azure/tokens/azure-identity-token")
    );
}

#[test]
fn app_service_names_its_endpoint_in_variables() {
    let app = "type = \"azure_managed_identity\"\nresource = \"r\"\nendpoint = { env = \"URL\" }\n\
               identity_header = { env = \"SECRET\" }";
    let UpstreamCredentials::AzureManagedIdentity(identity) = credentials(app) else {
        panic!("another type")
    };
    assert_eq!(&*identity.endpoint, "http://127.0.0.1:2/msi/token");
}

#[test]
fn each_type_has_its_own_keys() {
    check("type = \"basic\"\nuser = \"a\"", &["1:1 E1102"]);
    check(
        "type = \"oauth2\"",
        &["1:1 E1102", "1:1 E1102", "1:1 E1102"],
    );
    check(
        "type = \"azure_workload_identity\"\ntenant = \"t\"\nclient_id = \"a\"",
        &["1:1 E1102"],
    );
    check(
        "type = \"azure_managed_identity\"\nresource = \"r\"\nscopes = \"r\"",
        &["4:10 E1118"],
    );
    check(&format!("{OAUTH}\nuser = \"a\""), &["6:8 E1118"]);
    check("user = \"a\"", &["1:1 E1102"]);
    check("type = \"digest\"", &["2:8 E1106"]);
}

#[test]
fn further_parameters_keep_their_secrets_and_repeat_no_key() {
    let lines = format!(
        "{OAUTH}\nresource = \"r\"\nparameters = {{ tenant = \"t\", pin = {{ env = \"SECRET\" }} }}"
    );
    let UpstreamCredentials::Oauth2(client) = credentials(&lines) else {
        panic!("another type")
    };

    assert_eq!(
        (client.resource.as_deref(), client.parameters.len()),
        (Some("r"), 2)
    );

    check(
        &format!("{OAUTH}\nparameters = {{ client_secret = \"{SECRET}\" }}"),
        &["6:16 E1118"],
    );
    check(
        "type = \"azure_managed_identity\"\nresource = \"r\"\nparameters = { a = \"b\" }",
        &["4:14 E1118"],
    );

    let described = load(OAUTH)
        .gateway
        .expect("it is valid")
        .describe()
        .to_string();
    assert!(
        !described.contains("\"parameters\"") && !described.contains("\"resource\""),
        "they would change the revision"
    );
}

#[test]
fn values_that_cannot_be_sent_are_errors() {
    let header = |name: &str, variable: &str| {
        format!("type = \"header\"\nname = \"{name}\"\nvalue = {{ env = \"{variable}\" }}")
    };

    check(&header("x-functions-key", "SECRET"), &[]);
    check(&header("x-functions-key", "LINES"), &["4:9 E1120"]);
    check(&header("connection", "SECRET"), &["3:8 E1112"]);
    check(
        "type = \"basic\"\nuser = \"a:b\"\npassword = { env = \"SECRET\" }",
        &["3:8 E1120"],
    );
    check(
        "type = \"header\"\nname = \"x\"\nvalue = \"hunter2hunter2hunter2\"",
        &["4:9 E3004"],
    );
}

#[test]
fn an_address_is_a_whole_url_without_a_password() {
    for url in [
        "login.test/token",
        "ftp://login.test",
        "https://",
        "https://a.test/#b",
        "https://me:hunter2hunter2hunter2@a.test/",
        "/token",
        "",
    ] {
        check(
            &OAUTH.replace("https://login.test/token", url),
            &["3:13 E1120"],
        );
    }
}
