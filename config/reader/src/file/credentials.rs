//! The table `credentials` of a service or of `[redis]`.

use super::{
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::{ExternalText, InputFile, PublicFile},
    section::section,
    value::{OneOrMany, SpannedMap, unknown_word},
    value_schema::ValueSchema,
};
use config::{
    AZURE_METADATA_SERVICE, Secret, SecretPlace, allowances::NodeIdentity, problem::codes,
};
use std::{path::PathBuf, sync::Arc};
use strum::{EnumString, IntoStaticStr, VariantNames};

section! {
    /// Credentials that shoal adds to requests to endpoints. A header that the route sets takes
    /// precedence.
    CredentialsTable {
        /// Type of the credentials. `oauth2`: a token obtained with a client ID and secret.
        /// `azure_managed_identity` and `azure_workload_identity`: a Microsoft Entra ID token,
        /// obtained without a secret. `basic`: a user name and password. `bearer`: a fixed token or
        /// API key. `header`: any header with a secret value. `exchange` (RFC 8693) and
        /// `entra_on_behalf_of`: a token obtained [for the caller's
        /// token](oauth.md#exchange-the-callers-token); these also take the keys for `oauth2`.
        r#type: CredentialsKind = required,
        /// For `oauth2`: URL of the token endpoint. For an exchange, `{claim.tid}` in its path
        /// stands for the caller's tenant.
        token_url: HttpUrl,
        /// Client or application ID; required for `oauth2` and `azure_workload_identity`. For
        /// `azure_managed_identity`, it selects one of several identities.
        client_id: ExternalText,
        /// For `oauth2`: the client secret.
        client_secret: Secret,
        /// For an exchange, instead of `client_secret`: PEM file with the certificate whose RSA key
        /// signs each token request.
        client_certificate: InputFile,
        /// PEM file with the private key of `client_certificate`. Default: the certificate's file.
        client_key: InputFile,
        /// ID under which the issuer knows the key of `client_certificate`, sent as `kid`. Zitadel
        /// needs it.
        client_key_id: SharedStr,
        /// For an exchange: the providers whose tokens are sent to `token_url`. Default: those with
        /// whose `issuer` it begins.
        from: OneOrMany<SharedStr>,
        /// For `oauth2`: how the client secret is sent to the token endpoint. `header` uses HTTP
        /// basic authentication, and `body` a form field. Default: `"header"`.
        secret_in: SecretPlace,
        /// Scopes to request with the token. Optional for `oauth2`; required for
        /// `azure_workload_identity`, where the scope is the application's ID followed by
        /// `/.default`.
        scopes: OneOrMany<SharedStr>,
        /// For `oauth2`: the `audience` parameter, which names the service that the token is for.
        /// Only some token endpoints, such as Auth0's, need it.
        audience: SharedStr,
        /// For `azure_managed_identity`: ID of the application that the token is for, such as
        /// `https://vault.azure.net`. For `oauth2`: the `resource` parameter (RFC 8707), which some
        /// token endpoints, such as AD FS, require.
        resource: SharedStr,
        /// For `oauth2`: additional fields of the token request, such as
        /// `{ organization = "acme" }`. A value from the environment or a file is treated as a
        /// secret. A `grant_type` field replaces the default `client_credentials`.
        parameters: SpannedMap<ExternalText>,
        /// For `azure_managed_identity`: URL of the metadata service. Default:
        /// `http://169.254.169.254/metadata/identity/oauth2/token`. In App Service and Container
        /// Apps, write `{ env = "IDENTITY_ENDPOINT" }`.
        endpoint: HttpUrl,
        /// For `azure_managed_identity`: the secret that the metadata service requires in App
        /// Service and Container Apps. Write `{ env = "IDENTITY_HEADER" }`.
        identity_header: Secret,
        /// For `azure_workload_identity`: ID or domain of the tenant.
        tenant: ExternalText,
        /// For `azure_workload_identity`: URL of Microsoft Entra ID. Default: the environment
        /// variable `AZURE_AUTHORITY_HOST`, or else `https://login.microsoftonline.com`.
        authority: HttpUrl,
        /// For `azure_workload_identity`: file with the federated token that is exchanged for an
        /// access token. Default: the environment variable `AZURE_FEDERATED_TOKEN_FILE`, or else
        /// `/var/run/secrets/azure/tokens/azure-identity-token`. For an exchange, it takes the
        /// place of `client_secret`, and has no default.
        token_file: TokenFile,
        /// For `oauth2` and `azure_workload_identity`: PEM file with the CA certificates used to
        /// verify the token endpoint. Default: the system's CA certificates.
        ca: PublicFile,
        /// For `basic`: the user name to send.
        user: ExternalText,
        /// For `basic`: the password to send.
        password: Secret,
        /// For `bearer`: the token to send as `Authorization: Bearer TOKEN`.
        token: Secret,
        /// For `header`: name of the header to send.
        name: SharedStr,
        /// For `header`: secret value of the header to send.
        value: Secret,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum CredentialsKind {
    #[strum(serialize = "oauth2")]
    OAuth2,
    #[strum(serialize = "azure_managed_identity")]
    ManagedIdentity,
    #[strum(serialize = "azure_workload_identity")]
    WorkloadIdentity,
    Basic,
    Header,
    Bearer,
    Exchange,
    #[strum(serialize = "entra_on_behalf_of")]
    OnBehalfOf,
}

impl CredentialsKind {
    pub(crate) fn as_str(self) -> &'static str {
        self.into()
    }
}

impl ConfigValue for CredentialsKind {
    fn schema() -> ValueSchema {
        ValueSchema::Keywords(Self::VARIANTS)
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let Ok(kind) = text.parse() else {
            return unknown_word(text, Self::VARIANTS, node.at, r);
        };

        if matches!(kind, Self::ManagedIdentity | Self::WorkloadIdentity) {
            r.permit_identity(NodeIdentity::Azure, node.at)?;
        }
        Some(kind)
    }
}

/// An address that shoal sends requests to: `https://host/path`, with an optional port and query.
#[derive(Clone, Debug)]
pub(crate) struct HttpUrl(pub(crate) Arc<str>);

impl HttpUrl {
    pub(crate) fn is_valid(text: &str) -> bool {
        let uri = text
            .parse::<http::Uri>()
            .ok()
            .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));

        // A fragment would be left out silently.
        uri.and_then(|uri| uri.into_parts().authority)
            .is_some_and(|host| !host.as_str().contains('@'))
            && !text.contains('#')
    }
}

impl ConfigValue for HttpUrl {
    fn schema() -> ValueSchema {
        ExternalText::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let ExternalText {
            text, is_external, ..
        } = ExternalText::read(node, r)?;
        if is_external && !r.has_external_values() {
            return Some(Self(format!("https://{text}").into()));
        }

        let key = r.current_key();
        if Self::is_valid(&text) {
            // The default of a managed identity is allowed with that identity.
            if key != "endpoint" || *text != *AZURE_METADATA_SERVICE {
                r.permit_url(&text, node.at)?;
            }
            return Some(Self(text));
        }

        // An address may contain a password, and one from the environment may be anything.
        if text.contains('@') {
            r.texts.mark_secret(node.at);
        }

        r.problems
            .error(
                codes::BAD_TEXT,
                node.at,
                format!("`{key}` is not a valid HTTP or HTTPS URL"),
            )
            .help("use https://host/path, without a username, password or `#` fragment");

        None
    }
}

/// A file whose content changes while the node runs. It need not exist yet, and changing it does
/// not change the configuration.
#[derive(Clone, Debug)]
pub(crate) struct TokenFile(pub(crate) PathBuf);

impl ConfigValue for TokenFile {
    fn schema() -> ValueSchema {
        ExternalText::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let path = ExternalText::read(node, r)?.text;
        r.node_path(&path, node.at).map(Self)
    }
}
