//! Authenticates callers by API key, token or password. There are no actors here. Each module
//! imports only those listed before it:
//!
//! `shards` is the table that holds API keys and verified tokens. `forgotten` lists the orders to
//! drop cached answers. `long_integers` keeps large numeric identifiers exact.
//! `claims`, `record_content` and `api_key_format` parse token claims, replicated records and API
//! keys. `jwt` parses tokens and checks their signatures. `identity` describes an authenticated
//! caller, whatever its credential. `token_records` holds the cluster's signing keys and
//! revocations, and `api_keys` the registry of all credential records. `issued_tokens` uses that
//! registry to issue tokens, and `token_verifier` verifies the tokens of any issuer. `webhook`
//! verifies signed request bodies, `certificate` maps a client certificate to a client, and
//! `session` handles browser logins. `login_throttle` is independent of the others. The node's
//! `request/admit/identify.rs` calls these modules for each request that needs credentials, and
//! last `client_link`, which applies `clients` of the provider. `assumed` stands in for a credential
//! in tests of a configuration.

pub mod accounts;
mod api_key_format;
pub mod api_keys;
pub mod assumed;
pub mod caller_name;
pub mod certificate;
pub mod claims;
pub mod client_link;
pub mod forgotten;
pub mod identity;
pub mod issued_tokens;
mod jwt;
pub mod login_throttle;
pub mod long_integers;
pub mod record_content;
pub mod session;
mod shards;
#[cfg(test)]
mod tests;
mod token_records;
pub mod token_verifier;
pub mod webhook;
