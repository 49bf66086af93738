//! Creates token signing keys: the first on demand, and later ones when rotation is due.

use super::{oauth_error::OAuthError, write_and_send};
use crate::request::environment::page_resources::TokenService;
use actors::credentials::issued_tokens::{KeyDemand, SIGNING_KEY_GROUP, generate_signing_key};
use cluster::{
    offload,
    replica::{Record, RecordEdit, RecordId, RecordKind},
};
use std::{fmt::Display, sync::Arc, time::Duration};

/// How long a node waits for the other nodes to receive a new signing key, so that they accept the
/// first token that it signs.
const REPLICATION_WAIT: Duration = Duration::from_secs(1);

/// Makes a signing key if there is none to sign with, or if a new one is due and this is the member
/// that makes it.
pub(super) async fn ensure(service: &Arc<TokenService>) -> Result<(), OAuthError> {
    let demand = service
        .records
        .keys
        .signing_key_demand(service.world.wall_time());
    let is_wanted = match demand {
        KeyDemand::None => false,
        KeyDemand::Due => service
            .cluster_node
            .as_ref()
            .is_none_or(|cluster| cluster.is_chosen_for("signing key")),
        KeyDemand::Now => true,
    };

    if !is_wanted {
        return Ok(());
    }

    let made = offload(&*service.world, {
        let service = service.clone();
        move || make_key(&service, demand)
    });
    let Some(made) = made.await? else {
        return Ok(());
    };

    if let Some(cluster) = &service.cluster_node {
        cluster
            .wait_for_replication(made.id, made.stamp(), false, REPLICATION_WAIT)
            .await;
    }

    Ok(())
}

/// Creates a signing key, and returns its record. `None` if another request has made one meanwhile.
fn make_key(service: &TokenService, demand: KeyDemand) -> Result<Option<Record>, OAuthError> {
    let records = &service.records;
    let _changes = records.lock_changes();
    if records.keys.signing_key_demand(records.wall()) != demand {
        return Ok(None);
    }

    let content = generate_signing_key(&records.keys, records.wall())
        .ok_or_else(|| no_key("the node has not joined the cluster yet"))?;
    let content = serde_json::to_vec(&content).map_err(no_key)?;
    let edit = RecordEdit {
        id: RecordId::from_name(RecordKind::SIGNING_KEY, &records.random_bits::<16>()),
        kind: RecordKind::SIGNING_KEY,
        author: records.origin.clone(),
        groups: vec![(SIGNING_KEY_GROUP, content.into())],
        end: false,
    };

    write_and_send(service, edit).map(Some).map_err(no_key)
}

fn no_key(why: impl Display) -> OAuthError {
    OAuthError::unavailable(format!("no token signing key is available: {why}"))
}
