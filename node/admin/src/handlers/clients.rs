//! Admin API handlers for clients and their API keys.
//!
//! Some fields of a request body are checked before it is deserialized, because serde's error
//! message would not name the field, and would quote a value that may be a password.

mod changes;
mod import;
mod limits;
mod plans;
mod users;

pub(crate) use self::changes::reply_when_held;

use crate::exchange::{
    error::AdminError,
    etag::EntityTag,
    json::json_response_of,
    paging::{ListPart, first_by_id},
    query::{ListFilter, PageRequest},
    reply::{AdminResult, Reply},
    request::AdminRequest,
};
use actors::credentials::caller_name::CallerName;
use api::{
    List, Page,
    clients::{
        ChangedClient, ClientChange, ClientReport, NewClient, NewPublicKeys, RecordConflict,
        keys::{
            ApiKeyChange, ApiKeyReport, ApiKeyRotation, ApiKeyVerdict, ChangedApiKey,
            CreatedApiKey, NewApiKey, NewClientSecret, ShownApiKey,
        },
    },
};
use cluster::replica::{Record, RecordId, RecordKind};
use http::StatusCode;
use records::clients;
use serde::{Deserialize as _, Serialize};
use serde_json::Value;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

impl AdminRequest<'_> {
    pub(crate) fn create_client(self) -> AdminResult<ChangedClient> {
        if !self.json()?.get("name").is_some_and(Value::is_string) {
            return Err(invalid("`name` is required: the name of the new client"));
        }

        let (name, mut change) = self.body::<NewClient>()?.into_parts();
        self.respell_plan(change.plan.as_mut().and_then(Option::as_mut));
        self.apply_change(StatusCode::CREATED, |given| {
            clients::create_client(&self.node.records, &name, change, given)
        })
    }

    pub(crate) fn clients(self) -> AdminResult<Page<ClientReport>> {
        let (page, filter) = self.query.list(&["search"])?;
        if filter.search.is_some() {
            return Ok(self.found_clients(&page, &filter));
        }

        let list = self.node.records.with_replica(|replica| {
            let clients = replica
                .iter_after(page.after.as_deref().and_then(RecordId::parse))
                .filter(|record| record.kind == RecordKind::CLIENT);
            page_items(clients, page.limit, clients::client_report)
        });
        Ok(listed(list, page.limit, "/v1/clients"))
    }

    /// Returns one page of the clients that match `filter`, sorted by name. Only the records of
    /// that page are read.
    fn found_clients(&self, page: &PageRequest, filter: &ListFilter) -> Reply<Page<ClientReport>> {
        let records = &self.node.records;
        let mut names = records.keys.client_names();
        names.retain(|name| filter.finds(name));

        // A name that was revoked and given again has several records.
        names.sort();
        names.dedup();

        let count = names.len();
        let names = first_by_id(names, |name| name, page.after.as_deref(), page.limit + 1);
        let items = records.with_replica(|replica| {
            let shown = |name: &Arc<str>| {
                Some((
                    name.to_string(),
                    clients::client_report(&clients::find_client(replica, name)?)?,
                ))
            };

            names.iter().filter_map(shown).collect()
        });

        self.counted_page(ListPart { items, count }, page, filter)
    }

    pub(crate) fn client(self, name: &str) -> AdminResult<ClientReport> {
        self.query.expect_empty()?;
        let found = self
            .node
            .records
            .with_replica(|replica| clients::find_client(replica, name));
        let record = found.ok_or_else(|| AdminError::NoClient { name: name.into() })?;
        Ok(self.tagged_record(
            &record,
            &clients::client_report(&record).unwrap_or_default(),
        ))
    }

    pub(crate) fn change_client(self, name: &str) -> AdminResult<ChangedClient> {
        let mut change: ClientChange = self.body()?;
        self.respell_plan(change.plan.as_mut().and_then(Option::as_mut));

        let affects_callers =
            change.disabled.is_some() || change.plan.is_some() || change.attributes.is_some();
        self.apply_change(StatusCode::OK, |given| {
            let done = clients::change_client(&self.node.records, name, change, given)?;
            Ok(if affects_callers {
                self.with_unreached_providers(done)
            } else {
                done
            })
        })
    }

    pub(crate) fn revoke_client(self, name: &str) -> AdminResult<ChangedClient> {
        let gateway = self.gateway();
        if let Some(detail) = CallerName::parse(name, &gateway.providers).why_no_record() {
            return Err(AdminError::NoClientRecord { detail });
        }

        self.apply_change(StatusCode::OK, |given| {
            clients::revoke_client(&self.node.records, name, given)
                .map(|done| self.with_unreached_providers(done))
        })
    }

    pub(crate) fn set_public_keys(self, client: &str) -> AdminResult<ChangedClient> {
        let new: NewPublicKeys = self.body()?;
        self.apply_change(StatusCode::OK, |given| {
            clients::set_public_keys(&self.node.records, client, new, given)
        })
    }

    pub(crate) fn remove_public_keys(self, client: &str) -> AdminResult<ChangedClient> {
        self.apply_change(StatusCode::OK, |given| {
            clients::remove_public_keys(&self.node.records, client, given)
        })
    }

    pub(crate) fn create_api_key(self) -> AdminResult<CreatedApiKey> {
        let question = self.json()?;
        let body = question.to_string();
        if !question.is_object() {
            return Err(invalid(
                "request body must be a JSON object with a `client` field",
            ));
        }

        let has_client = has_text(&question, "client")?;
        has_text(&question, "env")?;
        if !has_client {
            return Err(invalid(
                "`client` is required: the client that will own the key",
            ));
        }

        let mut order: NewApiKey = self.body()?;
        self.respell_plan(order.plan.as_mut());
        self.apply_change(StatusCode::CREATED, |given| {
            clients::make(&self.node.records, order, body.as_bytes(), given)
        })
    }

    pub(crate) fn api_keys(self) -> AdminResult<Page<ApiKeyReport>> {
        let records = &self.node.records;
        let (page, filter) = self.query.keys()?;
        let after = page.after.as_deref().and_then(RecordId::parse);

        // The registry finds the keys of a client without reading the records of all others.
        let of_client: Option<BTreeSet<RecordId>> = filter.client.as_deref().map(|name| {
            records
                .keys
                .keys_of_client(name)
                .iter()
                .map(|key| key.id.record_id())
                .collect()
        });

        let all = records.with_replica(|replica| {
            let behind: Box<dyn Iterator<Item = Record>> = match &of_client {
                Some(ids) => Box::new(
                    ids.iter()
                        .filter(|id| Some(**id) > after)
                        .filter_map(|id| replica.get(*id)),
                ),
                None => Box::new(replica.iter_after(after)),
            };

            let is_wanted = |record: &Record| {
                clients::belongs_to(record, filter.client.as_deref(), filter.source.as_deref())
            };
            let keys =
                behind.filter(|record| record.kind == RecordKind::API_KEY && is_wanted(record));
            keys.take(page.limit + 1).collect::<Vec<_>>()
        });

        let list = page_items(all.into_iter(), page.limit, |record| {
            clients::key_report(records, record)
        });
        Ok(listed(
            list,
            page.limit,
            &format!("/v1/apikeys?{}", filter.written),
        ))
    }

    pub(crate) fn api_key(self, id: &str) -> AdminResult<ApiKeyReport> {
        self.query.expect_empty()?;
        let records = &self.node.records;
        let found = clients::find_key(records, id, false);
        let shown = found.and_then(|record| Some((clients::key_report(records, &record)?, record)));
        let (shown, record) = shown.ok_or_else(|| AdminError::NoApiKey { id: id.into() })?;
        Ok(self.tagged_record(&record, &shown))
    }

    pub(crate) fn change_api_key(self, id: &str) -> AdminResult<ChangedApiKey> {
        let mut change: ApiKeyChange = self.body()?;
        self.respell_plan(change.plan.as_mut().and_then(Option::as_mut));
        self.apply_change(StatusCode::OK, |given| {
            clients::change_key(&self.node.records, id, change, given)
        })
    }

    pub(crate) fn revoke_api_key(self, id: &str) -> AdminResult<ChangedApiKey> {
        self.apply_change(StatusCode::OK, |given| {
            clients::revoke_key(&self.node.records, id, given)
        })
    }

    pub(crate) fn rotate(self, id: &str) -> AdminResult<CreatedApiKey> {
        let overlap = read_overlap(&self.json()?)?;
        self.apply_change(StatusCode::CREATED, |given| {
            clients::rotate(&self.node.records, id, overlap, given)
        })
    }

    pub(crate) fn renew_secret(self, client: &str) -> AdminResult<CreatedApiKey> {
        let question = self.json()?;
        let body = question.to_string();
        let overlap = read_overlap(&question)?;
        let mut change = self.body::<NewClientSecret>()?.into_change();
        self.respell_plan(change.plan.as_mut().and_then(Option::as_mut));

        let records = &self.node.records;
        self.apply_change(StatusCode::CREATED, |given| {
            clients::renew_secret(records, client, change, overlap, body.as_bytes(), given)
        })
    }

    /// Checks whether an API key is valid. This is a POST because URLs are logged and bodies are
    /// not.
    pub(crate) fn verify(self) -> AdminResult<ApiKeyVerdict> {
        self.query.expect_empty()?;
        if !self.json()?.get("key").is_some_and(Value::is_string) {
            return Err(invalid("`key` is required: the API key to verify"));
        }

        let shown: ShownApiKey = self.body()?;
        Ok(Reply::json(&clients::verify_key(
            &self.node.records,
            shown.key.as_bytes(),
        )))
    }

    pub(crate) fn conflicts(self) -> AdminResult<List<RecordConflict>> {
        self.query.expect_empty()?;
        Ok(Reply::json(&List {
            items: clients::conflicts(&self.node.records),
        }))
    }

    /// Replies with a replicated record, such as a client, and its `ETag`, which changes with the
    /// record, but not with the last use of an API key.
    fn tagged_record<T: Serialize>(&self, record: &Record, shown: &T) -> Reply<T> {
        Reply::prepared(self.tagged_response(
            json_response_of(shown),
            &EntityTag::from_content(&clients::etag_content(record)),
        ))
    }
}

fn invalid(detail: impl Into<String>) -> AdminError {
    AdminError::InvalidBody {
        detail: detail.into(),
    }
}

/// Whether a JSON body has this member. Returns an error if it is not a string.
fn has_text(question: &Value, member: &str) -> Result<bool, AdminError> {
    match question.get(member) {
        None => Ok(false),
        Some(Value::String(_)) => Ok(true),
        Some(_) => Err(invalid(format!("`{member}` must be a string"))),
    }
}

/// Reads `overlap`, the time for which the old key or secret stays valid, from a request body. JSON
/// that is no object, such as `null`, gives the default.
fn read_overlap(question: &Value) -> Result<Duration, AdminError> {
    if !question.is_object() {
        return Ok(clients::OVERLAP);
    }

    let wrong = || {
        invalid(
            "`overlap` must be a duration such as \"24h\" (how long the old key stays valid); use \
             \"0s\" to expire it immediately",
        )
    };

    let ApiKeyRotation { overlap } = ApiKeyRotation::deserialize(question).map_err(|_| wrong())?;
    overlap.map_or(Ok(clients::OVERLAP), |text| {
        config::parse_duration(&text).map_err(|_| wrong())
    })
}

/// Converts up to `count + 1` replicated records, such as clients, to list items with their ids.
/// The extra item shows that there is a next page.
fn page_items<T>(
    records: impl Iterator<Item = Record>,
    count: usize,
    show: impl Fn(&Record) -> Option<T>,
) -> Vec<(String, T)> {
    records
        .filter_map(|record| show(&record).map(|shown| (record.id.to_string(), shown)))
        .take(count + 1)
        .collect()
}

/// The first `limit` items without their ids, and the id of the last of them if more follow.
pub(crate) fn cut_to_page<T>(
    mut items: Vec<(String, T)>,
    limit: usize,
) -> (Vec<T>, Option<String>) {
    let more = items.len() > limit;
    items.truncate(limit);
    let last = if more {
        items.last().map(|(id, _)| id.clone())
    } else {
        None
    };
    (items.into_iter().map(|(_, item)| item).collect(), last)
}

fn listed<T: Serialize>(items: Vec<(String, T)>, limit: usize, path: &str) -> Reply<Page<T>> {
    let (items, last) = cut_to_page(items, limit);
    let separator = if path.contains('?') { "" } else { "?" };
    Reply::page(
        items,
        last.as_deref(),
        &format!("{path}{separator}limit={limit}"),
    )
}
