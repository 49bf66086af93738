//! What all admin API changes of replicated records, such as clients and API keys, share:
//! preconditions, the reply, and waiting for other members.
//!
//! A change is answered once it is on this node's disk. With `?wait=cluster` or `?wait=region` it
//! is answered once the other members hold it too, or after a timeout with the names of those that
//! do not.

use crate::{
    exchange::{
        error::AdminError,
        etag::EntityTag,
        query::ReplicationWait,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use actors::credentials::{
    accounts::is_account,
    api_keys::client_record_id,
    record_content::{CLIENT_PROFILE_GROUP, ClientProfile, from_json},
};
use api::clients::{
    ChangedClient, RecordChangeNotes, RecordHolders,
    keys::{ApiKeyReport, ChangedApiKey, CreatedApiKey},
    users::ChangedUser,
};
use cluster::{
    hybrid_clock::Hlc,
    member::MemberLiveness,
    replica::{Record, RecordId, RecordKind},
};
use config::{AdminRole, ClientNames};
use futures_util::future::join_all;
use http::{HeaderName, StatusCode, header};
use records::clients::{self, AppliedChange, ChangeContext, ChangeError, StateCheck};
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc};

/// The header defined by draft-ietf-httpapi-idempotency-key-header-06.
static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The most characters in an `Idempotency-Key`.
const IDEMPOTENCY_KEY_MAX: usize = 255;

/// The reply to a change of a client, a user, a key or a token.
pub(crate) trait ChangedRecord: Serialize + Send + 'static {
    /// Returns the admin API path of the changed client, user, API key or token.
    fn path(&self) -> String;

    fn plan(&self) -> Option<&str>;

    fn notes(&mut self) -> &mut RecordChangeNotes;
}

impl AdminRequest<'_> {
    pub(super) fn check_storage(&self) -> Result<(), ChangeError> {
        let cluster = self.node.cluster_node.as_ref();
        let view = cluster.map(|it| it.membership().view());
        Ok(self.node.records.check_storage(view.as_deref())?)
    }

    /// Changes replicated records, such as clients or API keys, and builds the response. Handles
    /// `Idempotency-Key`, `If-Match` and `?wait=`.
    pub(crate) fn apply_change<T: ChangedRecord>(
        &self,
        status: StatusCode,
        order: impl FnOnce(&ChangeContext<'_>) -> Result<AppliedChange<T>, ChangeError>,
    ) -> AdminResult<T> {
        let wait = self.query.wait()?;
        let idempotency_key = self.head.headers.get(&IDEMPOTENCY_KEY).map(|value| {
            let value = value
                .to_str()
                .ok()
                .filter(|value| (1..=IDEMPOTENCY_KEY_MAX).contains(&value.len()));
            value.ok_or_else(|| AdminError::InvalidBody {
                detail: "`Idempotency-Key` must be 1 to 255 printable ASCII characters".into(),
            })
        });

        let has_state =
            |content: &[u8]| EntityTag::from_content(content).matches_if_match(&self.head.headers);
        let guarded = self.head.headers.contains_key(header::IF_MATCH);
        let state: Option<&StateCheck<'_>> = if guarded { Some(&has_state) } else { None };

        if status == StatusCode::CREATED {
            self.check_storage()?;
        }
        self.node.records.check_disk().map_err(ChangeError::from)?;

        let lock = self.node.records.lock_changes();
        let AppliedChange {
            record,
            reply: mut content,
            changed,
            changes,
        } = order(&ChangeContext {
            author: &self.operator.name,
            is_admin: self.operator.is_root(),
            idempotency_key: idempotency_key.transpose()?,
            expected_state: state,
        })?;

        drop(lock);
        self.node.replicate(&changed);

        let warning = content
            .plan()
            .and_then(|plan| self.limited_plans().warning(plan));
        content.notes().warning = warning
            .into_iter()
            .chain(self.revived_name(&changed))
            .chain(content.notes().warning.take())
            .reduce(|one, other| format!("{one}; {other}"));

        let mut headers = vec![(
            header::ETAG,
            EntityTag::from_content(&clients::etag_content(&record)).header(),
        )];

        if status == StatusCode::CREATED
            && let Ok(location) = config::header_text(content.path())
        {
            headers.push((header::LOCATION, location));
        }

        let status = if changed.is_empty() {
            StatusCode::OK
        } else {
            status
        };

        let reply = reply_when_held(wait, &[record], move |held_by| {
            content.notes().held_by = held_by;
            headers.iter().cloned().fold(
                Reply::json(&content).status(status),
                |reply, (name, value)| reply.header(name, value),
            )
        });

        Ok(reply.audited(changes))
    }

    /// Warns if a new client has the name of a revoked one, whose tokens and certificates then pass
    /// again.
    fn revived_name(&self, changed: &[Record]) -> Option<String> {
        let record = changed
            .iter()
            .find(|record| record.kind == RecordKind::CLIENT && record.end.is_none())?;
        let group = record.groups.get(&CLIENT_PROFILE_GROUP)?;
        let name = from_json::<ClientProfile>(record.content(CLIENT_PROFILE_GROUP))?.name;
        if !group.before.is_empty() || record.id == client_record_id(&name, 0) {
            return None;
        }

        let gateway = self.gateway();
        let linked: Vec<_> = gateway
            .providers
            .iter()
            .filter(|provider| provider.clients == Some(ClientNames::Records))
            .map(|provider| provider.name.as_str())
            .collect();
        if linked.is_empty() {
            return None;
        }

        Some(format!(
            "`{name}` reuses the name of a revoked client, so providers {} accept tokens and \
             certificates with this name again; run `shoal clients revoke {name}` to reject them",
            linked.join(", ")
        ))
    }

    /// Warns of the providers whose callers may have the client's name, and are not governed by its
    /// record.
    pub(super) fn with_unreached_providers(
        &self,
        mut done: AppliedChange<ChangedClient>,
    ) -> AppliedChange<ChangedClient> {
        if is_account(&done.reply.client.name) {
            done.reply.notes.warning = Some(
                "this change affects only the account's API keys; the owner's login and tokens \
                 remain valid"
                    .into(),
            );
            return done;
        }

        let gateway = self.gateway();
        let providers = gateway
            .providers
            .iter()
            .filter(|it| !it.is_only_for_operators());
        let names: Vec<_> = providers
            .filter(|it| it.has_outside_names() && it.clients.is_none())
            .map(|it| it.name.as_str())
            .collect();

        done.reply.notes.warning = (!names.is_empty()).then(|| {
            let names = names.join(", ");
            format!(
                "providers {names} still accept tokens and certificates with this name, because \
                 they do not check callers against the stored clients; set \
                 `clients = \"records\"` on these providers to enable that check"
            )
        });

        done
    }
}

/// Builds the reply to a change of replicated records that is already on this node's disk. With
/// `wait`, it is sent once the other members have stored all `records`, or with 202 after the
/// timeout. `reply` gets the members that have, if they were waited for.
pub(crate) fn reply_when_held<T: 'static>(
    wait: Option<ReplicationWait>,
    records: &[Record],
    mut reply: impl FnMut(Option<RecordHolders>) -> Reply<T> + Send + 'static,
) -> Reply<T> {
    let at_once = reply(None);
    let Some(wait) = wait else { return at_once };
    if records.is_empty() {
        return at_once;
    }

    let versions: Vec<(RecordId, Hlc)> = records
        .iter()
        .map(|record| (record.id, record.stamp()))
        .collect();

    at_once.then(move |context| async move {
        let holders = wait_for_members(&context.node, &versions, wait).await;
        let is_everywhere = holders.missing.is_empty();
        let confirmed = reply(Some(holders));
        Ok(if is_everywhere {
            confirmed
        } else {
            confirmed.status(StatusCode::ACCEPTED)
        })
    })
}

async fn wait_for_members(
    node: &Node,
    versions: &[(RecordId, Hlc)],
    wait: ReplicationWait,
) -> RecordHolders {
    let begun = node.world.now();
    let mut others = BTreeMap::<Arc<str>, bool>::new();
    let mut refused = std::collections::BTreeSet::new();
    if let Some(part) = &node.cluster_node {
        let mut waits = Vec::new();
        for (id, stamp) in versions {
            waits.push(part.wait_for_replication(*id, *stamp, wait.region, wait.within));
        }

        for confirmations in join_all(waits).await {
            for (member, holds) in confirmations.members {
                *others.entry(member).or_insert(true) &= holds;
            }
            refused.extend(confirmations.refused);
        }
    }

    // One that has confirmed the change has been let in since.
    let refused = refused
        .into_iter()
        .filter(|name| !*others.entry(name.as_str().into()).or_default())
        .collect();

    let took = node.world.now().saturating_duration_since(begun);
    let missing: Vec<String> = others
        .iter()
        .filter(|(_, holds)| !**holds)
        .map(|(name, _)| name.to_string())
        .collect();

    RecordHolders {
        nodes: 1 + others.len() - missing.len(),
        of: 1 + others.len(),
        missing_since: gone_since(node, &missing),
        missing,
        refused,
        took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
    }
}

/// Since when each of these members is gone. `None` for members that are alive but did not confirm
/// in time.
fn gone_since(node: &Node, missing: &[String]) -> BTreeMap<String, Option<String>> {
    let Some(part) = &node.cluster_node else {
        return BTreeMap::new();
    };

    let (view, now, wall) = (
        part.membership().view(),
        node.world.now(),
        node.world.wall_time(),
    );
    let gone = |name: &str| match view.members.get(name)?.liveness {
        MemberLiveness::Gone { since } => Some(clients::format_date(
            wall - now.saturating_duration_since(since),
        )),
        MemberLiveness::Alive | MemberLiveness::Left => None,
    };

    missing
        .iter()
        .map(|name| (name.clone(), gone(name)))
        .collect()
}

fn key_path(key: &ApiKeyReport) -> String {
    let list = if key.r#type == "token" {
        "tokens"
    } else {
        "apikeys"
    };
    format!("/v1/{list}/{}", key.id)
}

impl ChangedRecord for CreatedApiKey {
    fn path(&self) -> String {
        key_path(&self.api_key)
    }

    fn plan(&self) -> Option<&str> {
        self.api_key.plan.as_deref()
    }

    fn notes(&mut self) -> &mut RecordChangeNotes {
        &mut self.notes
    }
}

impl ChangedRecord for ChangedApiKey {
    fn path(&self) -> String {
        key_path(&self.api_key)
    }

    fn plan(&self) -> Option<&str> {
        self.api_key.plan.as_deref()
    }

    fn notes(&mut self) -> &mut RecordChangeNotes {
        &mut self.notes
    }
}

impl ChangedRecord for ChangedClient {
    fn path(&self) -> String {
        format!("/v1/clients/{}", self.client.name)
    }

    fn plan(&self) -> Option<&str> {
        self.client.plan.as_deref()
    }

    fn notes(&mut self) -> &mut RecordChangeNotes {
        &mut self.notes
    }
}

impl ChangedRecord for ChangedUser {
    fn path(&self) -> String {
        format!("/v1/users/{}", self.user.name)
    }

    fn plan(&self) -> Option<&str> {
        None
    }

    fn notes(&mut self) -> &mut RecordChangeNotes {
        &mut self.notes
    }
}

impl From<ChangeError> for AdminError {
    fn from(why: ChangeError) -> Self {
        match why {
            ChangeError::Invalid(detail) => Self::InvalidBody { detail },
            ChangeError::NoClient(name) => Self::NoClient { name },
            ChangeError::NoUser(name) => Self::NoUser { name },
            ChangeError::NoApiKey(id) => Self::NoApiKey { id },
            ChangeError::Revoked(name) => Self::Revoked { name },
            ChangeError::IdempotencyKeyReused => Self::IdempotencyKeyReused,
            ChangeError::PreconditionFailed => Self::PreconditionFailed,
            ChangeError::NotAdmin(name) => Self::Role {
                name: name.to_string(),
                needed: Some(AdminRole::Admin),
            },
            ChangeError::NotWritten(why) => Self::NotWritten {
                why: why.to_string(),
            },
        }
    }
}
