//! Serves a route with `account`: a caller's own keys, limits and usage, as JSON or as a page.
//!
//! Keys are stored in the records, the data that the cluster replicates to all nodes.

mod page;

use crate::request::{
    environment::RequestEnvironment,
    features::{caller_limits, plain_page::plain_page, small_body::read_whole},
    rejection::{OperationRefusal, Rejection},
    state::{admitted::AdmittedRequest, context::RequestContext, response_body::ResponseBody},
    values::{caller::Caller, credentials::is_of_trusted_page},
};
use actors::credentials::api_keys::ApiKey;
use api::clients::keys::{ApiKeyReport, CreatedApiKey};
use bytes::Bytes;
use cluster::offload;
use config::AccountPolicy;
use http::{HeaderValue, Method, Response, StatusCode, header, request::Parts};
use protocol::{incoming_body::IncomingBody, request_target::query_values};
use records::{
    audit::{AuditEvent, record_event},
    clients::accounts::{Account, AccountChange, AccountRefusal, is_current},
};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use telemetry::metrics::ACCOUNT_CHANGES;
use tokio::time::timeout;

const BODY_MAX: usize = 1_024;

/// How long a request waits for its turn at the records. Requests for accounts use them one at a
/// time.
const TURN_WAIT: Duration = Duration::from_secs(5);

/// The most keys that are listed although they are no longer valid.
const ENDED_MAX: usize = 5;

/// The name of the current month in a query for usage.
const THIS_MONTH: &str = "this";

/// The key that a request has created, rotated or revoked, or why its change was refused.
type ChangeResult = Result<CreatedApiKey, AccountRefusal>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewKey {
    #[serde(default)]
    name: String,
}

pub(crate) async fn answer(
    (policy, body): (&Arc<AccountPolicy>, &mut IncomingBody),
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    // The flag stays set if reading fails, or if the body is too long, which gives `None`.
    context.has_unread_body = true;
    let idle_timeout = context.connection.settings.listener.bounds.body_idle;
    let body = std::mem::replace(body, IncomingBody::Empty);
    let body = read_whole(body, BODY_MAX, idle_timeout).await?;
    context.has_unread_body = body.is_none();

    let account =
        account_of(admitted, context).ok_or(Rejection::Account(AccountRefusal::NoSubject))?;
    let segments = segments_below(&policy.path, &admitted.checked.path.text);
    let change =
        change_of(&parts.method, &segments, body.as_deref()).map_err(Rejection::Account)?;

    let cors = admitted.live_route.route.cors.as_deref();
    if change.is_some() && !is_of_trusted_page(parts, &admitted.checked, cors) {
        return Err(Rejection::Operation(OperationRefusal::ForeignOrigin));
    }

    let change_result = match change {
        Some(change) => Some(apply(change, account.clone(), policy.clone(), context).await),
        None => None,
    };

    let mut response = if accepts_html(parts) {
        // A new key is shown only once, so an error of the overview must not replace the page.
        let overview = overview(&account, policy, admitted, parts, context).await;
        html_response(policy, &account, change_result, overview, context)
    } else if let Some(result) = change_result {
        changed_key_response(result.map_err(Rejection::Account)?, &parts.method)
    } else {
        let overview = overview(&account, policy, admitted, parts, context).await;
        json_response(&overview.map_err(Rejection::Account)?, &parts.method)
    };

    response.headers_mut().insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("private, no-store, no-transform"),
    );

    Ok(response)
}

/// Returns the segments of `path` that follow those of `base`.
fn segments_below<'a>(base: &str, path: &'a str) -> Vec<&'a str> {
    path.split('/')
        .filter(|segment| !segment.is_empty())
        .skip(base.matches('/').count())
        .collect()
}

fn accepts_html(parts: &Parts) -> bool {
    parts
        .headers
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok())
        .is_some_and(|accept| accept.contains("text/html"))
}

fn html_response(
    policy: &AccountPolicy,
    account: &Account,
    change_result: Option<ChangeResult>,
    overview: Result<Value, AccountRefusal>,
    context: &mut RequestContext,
) -> Response<ResponseBody> {
    let status = match (&change_result, &overview) {
        (Some(Err(why)), _) | (None, Err(why)) => {
            let rejection = Rejection::Account(*why);
            let listener = &context.connection.settings.listener;
            context.report.set_rejection(&rejection, listener);
            rejection.status()
        }
        (Some(Ok(changed)), _) => status_of(changed),
        (None, Ok(_)) => StatusCode::OK,
    };

    let content = page::content(
        policy,
        &account.owner,
        change_result.as_ref(),
        overview.as_ref(),
    );
    plain_page(status, "Your API keys", &content, context)
}

fn changed_key_response(changed: CreatedApiKey, method: &Method) -> Response<ResponseBody> {
    let status = status_of(&changed);
    let mut content = key_json(&changed.api_key, &changed.api_key.state);
    if let Some(secret) = changed.key {
        content["key"] = secret.into();
    }

    let mut response = json_response(&content, method);
    *response.status_mut() = status;
    response
}

fn status_of(changed: &CreatedApiKey) -> StatusCode {
    if changed.key.is_some() {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    }
}

fn json_response(content: &Value, method: &Method) -> Response<ResponseBody> {
    caller_limits::page_response(format!("{content:#}\n").into(), "application/json", method)
}

/// Returns the account of the user whose token has been accepted. `None` if the caller has no token
/// that names a user.
fn account_of(admitted: &AdmittedRequest<'_>, context: &RequestContext) -> Option<Account> {
    let accepting = admitted
        .live_route
        .providers
        .iter()
        .find(|provider| Some(provider.index) == context.accepted_by)?;
    Account::new(
        &accepting.provider.token_policy()?.issuer,
        &admitted.identity.as_ref()?.claims,
    )
}

/// Returns the change that a request asks for, or `None` if it only reads. `body` is `None` if it
/// is too long.
fn change_of(
    method: &Method,
    path: &[&str],
    body: Option<&[u8]>,
) -> Result<Option<AccountChange>, AccountRefusal> {
    let change = match (method.as_str(), path) {
        // After sending a form, a browser stays at the form's address, so a GET there shows the
        // overview, too.
        ("GET" | "HEAD", [] | ["keys"] | ["keys", _, "rotate" | "revoke"]) => return Ok(None),
        ("POST", ["keys"]) => body
            .and_then(parse_creation)
            .ok_or(AccountRefusal::BadBody)?,
        ("POST", ["keys", id, "rotate"]) => AccountChange::Rotate { id: id.to_string() },
        ("POST", ["keys", id, "revoke"]) | ("DELETE", ["keys", id]) => {
            AccountChange::Revoke { id: id.to_string() }
        }
        _ => return Err(AccountRefusal::NoPage),
    };

    Ok(Some(change))
}

/// Parses the body of a request for a new key, which is empty, JSON or a form.
fn parse_creation(body: &[u8]) -> Option<AccountChange> {
    let text = config::strip_bom(str::from_utf8(body).ok()?).trim();

    // The form on the account's page sends `had=N&name=…`. `N` is the number of active keys that
    // the page has shown, so that sending the form twice creates only one key.
    let (had, text) = match text
        .strip_prefix("had=")
        .and_then(|rest| rest.split_once('&'))
    {
        Some((had, rest)) => (Some(had.parse().ok()?), rest),
        None => (None, text),
    };

    let name = match text {
        "" => String::new(),
        json if json.starts_with('{') => serde_json::from_str::<NewKey>(json).ok()?.name,
        form if form.contains('&') => return None,
        form => String::from_utf8(query_values(form, "name").next()?).ok()?,
    };
    Some(AccountChange::Create { name, had })
}

/// Writes a change to the records, audits it, and sends it to the other nodes.
async fn apply(
    change: AccountChange,
    account: Account,
    policy: Arc<AccountPolicy>,
    context: &RequestContext,
) -> ChangeResult {
    let client_ip = context.report.client_ip.to_string();
    with_records(account.client.clone(), context, move |environment| {
        let records = environment.pages.records();
        let cluster = environment.cluster_node.as_ref();
        let view = cluster.map(|it| it.membership().view());
        let mut done = account.change(records, &policy, &change, view.as_deref())?;
        if done.changed.is_empty() {
            return Ok(done.reply);
        }

        let telemetry = &environment.telemetry;
        let (label, request_line) = describe_change(&change, &policy.path);
        telemetry.metrics.counter(&ACCOUNT_CHANGES, &[label]).add(1);

        let has_new_key = done.reply.key.is_some();
        let event = AuditEvent {
            who: account.client,
            from: Some(client_ip),
            what: request_line,
            created: has_new_key.then(|| format!("/v1/apikeys/{}", done.reply.api_key.id)),
            changed: done.changes,
            status: if has_new_key { 201 } else { 200 },
        };
        done.changed
            .extend(record_event(records, &telemetry.access_log, event));

        if let Some(cluster) = cluster {
            cluster.send_records(&done.changed);
        }

        Ok(done.reply)
    })
    .await
}

/// Returns the label of a change in metrics, and its method and path for the audit log.
fn describe_change(change: &AccountChange, path: &str) -> (&'static str, String) {
    match change {
        AccountChange::Create { .. } => ("created", format!("POST {path}/keys")),
        AccountChange::Rotate { id } => ("rotated", format!("POST {path}/keys/{id}/rotate")),
        AccountChange::Revoke { id } => ("revoked", format!("DELETE {path}/keys/{id}")),
    }
}

/// Waits for the client's turn at the records, and runs `work`, which blocks, off the worker.
async fn with_records<T: Send + 'static>(
    client: Arc<str>,
    context: &RequestContext,
    work: impl FnOnce(&RequestEnvironment) -> Result<T, AccountRefusal> + Send + 'static,
) -> Result<T, AccountRefusal> {
    let environment = context.connection.environment.clone();
    let turn = timeout(TURN_WAIT, environment.pages.account_turns.take(&client))
        .await
        .map_err(|_elapsed| AccountRefusal::NotStored)?;

    offload(&**context.world(), move || {
        let _turn = turn;
        work(&environment)
    })
    .await
}

/// Describes an account as JSON: its plan, keys, limits and usage.
async fn overview(
    account: &Account,
    policy: &AccountPolicy,
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &RequestContext,
) -> Result<Value, AccountRefusal> {
    let owned_account = account.clone();
    let keys = with_records(account.client.clone(), context, move |environment| {
        owned_account.keys(environment.pages.records())
    })
    .await?;
    let (valid, ended): (Vec<_>, Vec<_>) = keys
        .iter()
        .partition(|(_, report)| report.state == "active");

    let mut plan = policy.plan.clone();
    let mut limits = json!([]);
    let mut usage = Value::Null;

    // The plan and the limits are looked up with one of the keys, an active one if there is any.
    if let Some((key, _)) = valid.first().copied().or(keys.first()) {
        plan = key.identity().plan();
        limits = limits_of(key, admitted, parts, context).await;

        let pages = &context.connection.environment.pages;
        if let Ok(page) = pages.usage.caller_page(&account.client, THIS_MONTH).await {
            usage = parse_page(&page);
        }
    }

    let mut listed_keys = Vec::new();
    for key @ (_, report) in valid {
        // A rotated key stays valid for a while beside the key that replaces it.
        let state = if is_current(key) {
            "active"
        } else {
            "replaced"
        };
        listed_keys.push(key_json(report, state));
    }
    for (_, report) in ended.iter().take(ENDED_MAX) {
        listed_keys.push(key_json(report, &report.state));
    }

    Ok(json!({
        "client": account.client,
        "plan": plan,
        "keys_max": policy.keys,
        "keys": listed_keys,
        "limits": limits,
        "usage": usage,
    }))
}

/// Returns the state of a key's limits on all routes that accept API keys.
async fn limits_of(
    key: &ApiKey,
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &RequestContext,
) -> Value {
    let environment = &context.connection.environment;
    let providers = context.snapshot.route_providers().iter();
    let of_keys = providers
        .map(|live| &*live.provider)
        .filter(|provider| provider.method.is_api_key());
    let caller = Caller::for_page(key.identity(), of_keys);
    let found = caller_limits::caller_limits(&caller, &admitted.checked, parts, context);

    let page = caller_limits::limits(environment, found, key.identity()).await;
    parse_page(&page)["limits"].take()
}

fn parse_page(page: &Bytes) -> Value {
    serde_json::from_slice(page).unwrap_or_default()
}

/// Describes a key for its owner, without the names of operators and nodes.
fn key_json(key: &ApiKeyReport, state: &str) -> Value {
    let ApiKeyReport {
        id,
        name,
        scopes,
        created_at: made,
        expires,
        last_used,
        ..
    } = key;

    json!({
        "id": id,
        "name": name,
        "state": state,
        "scopes": scopes,
        "made": made,
        "expires": expires,
        "last_used": last_used,
    })
}
