//! External authorization through the REST API of Open Policy Agent (OPA): a POST request with an
//! `input` document to the URL of a rule.
//!
//! OPA answers 200 whether the rule allows or denies, so only the `result` field decides. An
//! undefined rule denies the request. The input and the result have the same format as in OPA's
//! Envoy plugin, so that the same policies work.

use super::{
    BODY_MAX, ExternalAccept, ExternalAuthError, ExternalAuthRequest, HeaderEdit, Judgement,
    RefusedResponse, ToldCaller, edit_headers, refusal,
};
use crate::auth::external::REFUSED_BY_SERVICE;
use actors::credentials::long_integers::keep_digits;
use bytes::Bytes;
use config::ExternalAuthPolicy;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header};
use outbound::http_client::HttpResponse;
use protocol::request_target::unescape;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Builds the POST request that asks OPA for a decision. `path` is the path of the rule.
pub(super) fn request(
    policy: &ExternalAuthPolicy,
    path: &str,
    asked: &ExternalAuthRequest<'_>,
) -> Request<Bytes> {
    let mut request = Request::new(Bytes::from(
        json!({ "input": input(policy, asked) }).to_string(),
    ));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = path.parse().expect("the path of a checked URL");

    request.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    request
        .headers_mut()
        .insert(header::USER_AGENT, HeaderValue::from_static("shoal"));

    if let Some(mut token) = policy
        .token
        .as_ref()
        .and_then(|token| config::header_text(format!("Bearer {}", token.reveal())).ok())
    {
        token.set_sensitive(true);
        request.headers_mut().insert(header::AUTHORIZATION, token);
    }

    request
}

fn input(policy: &ExternalAuthPolicy, asked: &ExternalAuthRequest<'_>) -> Value {
    let (path, query) = asked
        .path_and_query
        .split_once('?')
        .unwrap_or((asked.path_and_query, ""));
    let plain = |escaped: &str| String::from_utf8_lossy(&unescape(escaped)).into_owned();

    // A plus is a space only in the query.
    let segments: Vec<_> = path
        .trim_start_matches('/')
        .split('/')
        .map(|segment| plain(&segment.replace('+', "%2B")))
        .collect();

    let mut parameters = BTreeMap::<_, Vec<_>>::new();
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        parameters.entry(name).or_default().push(value);
    }

    let http = json!({
        "id": asked.request_id,
        "method": asked.method.as_str(),
        "headers": asked.header_texts(policy),
        "path": asked.path_and_query,
        "host": asked.host,
        "scheme": asked.scheme,
        "size": asked.size(),
        "protocol": asked.protocol(),
    });

    let source = json!({ "address": { "socketAddress": { "address": asked.client_ip } } });
    let mut input = json!({
        "attributes": { "source": source, "request": { "http": http } },
        "parsed_path": segments,
        "parsed_query": parameters,
    });
    input["route"] = asked.route.into();

    if let Some(caller) = asked.caller {
        input["identity"] = json!({
            "client": caller.client.name,
            "key": caller.credential.id(),
            "scopes": caller.scopes,
            "roles": caller.roles,
            "claims": caller.claims.members(),
        });
    }

    input
}

/// Reads OPA's decision from its answer. `undefined` is called if there is no result, which is also
/// what a mistyped address gives.
pub(super) fn judge(
    asked: &ExternalAuthRequest<'_>,
    answer: &HttpResponse,
    undefined: impl FnOnce(),
) -> Judgement {
    if answer.body.len() > BODY_MAX {
        return Err(ExternalAuthError::LargeResult);
    }

    let document = serde_json::from_slice(&answer.body)
        .ok()
        .map(|members| Value::Object(keep_digits(members, &answer.body)));
    if answer.status != StatusCode::OK {
        let said = document
            .as_ref()
            .and_then(|document| document["message"].as_str());
        let status = answer.status;
        return Err(match said {
            Some(said) => ExternalAuthError::OpaStatus {
                status,
                message: said.escape_debug().take(200).collect(),
            },
            None => ExternalAuthError::Status { status },
        });
    }

    let result = &document.ok_or(ExternalAuthError::NotJsonObject)?["result"];

    // Envoy's policies say `allowed`, those for Kong and APISIX `allow`.
    let verdicts: Vec<&Value> = match result {
        Value::Object(members) => ["allowed", "allow"]
            .into_iter()
            .filter_map(|name| members.get(name))
            .collect(),
        Value::Null => {
            undefined();
            Vec::new()
        }
        verdict => vec![verdict],
    };

    if !verdicts.iter().all(|verdict| verdict.is_boolean()) {
        return Err(ExternalAuthError::NoVerdict);
    }

    if !verdicts.is_empty() && verdicts.iter().all(|verdict| **verdict == true) {
        accept(result).map(Ok)
    } else {
        refuse(asked, result).map(Err)
    }
}

fn accept(result: &Value) -> Result<ExternalAccept, ExternalAuthError> {
    if ["query_parameters_to_set", "query_parameters_to_remove"]
        .iter()
        .any(|name| !result[name].is_null())
    {
        return Err(ExternalAuthError::ChangesQuery);
    }

    let set = headers(&result["headers"])?;
    let removed = result["request_headers_to_remove"]
        .as_array()
        .into_iter()
        .flatten();
    let removed = removed
        .filter_map(|name| HeaderName::try_from(name.as_str()?).ok())
        .chain(set.keys().cloned());

    Ok(ExternalAccept {
        caller: ToldCaller::read(&set),
        request_edits: removed
            .map(HeaderEdit::Remove)
            .chain(additions(&set))
            .collect(),
        response_edits: additions(&headers(&result["response_headers_to_add"])?).collect(),
    })
}

fn refuse(
    asked: &ExternalAuthRequest<'_>,
    result: &Value,
) -> Result<RefusedResponse, ExternalAuthError> {
    let first = |names: [&str; 3]| {
        names
            .into_iter()
            .map(|name| &result[name])
            .find(|value| !value.is_null())
    };

    let status = first(["http_status", "status_code", "status"])
        .and_then(|status| u16::try_from(status.as_u64()?).ok());

    // A policy may give the status of success whatever it decides.
    let status = status
        .filter(|status| (300..600).contains(status))
        .and_then(|status| StatusCode::from_u16(status).ok());
    let mut fields = HeaderMap::new();
    edit_headers(
        &mut fields,
        additions(&headers(&result["headers"])?).collect(),
    );

    let (kind, body) = match first(["body", "reason", "message"]) {
        Some(Value::String(text)) => ("text/plain; charset=utf-8", text.clone()),
        Some(value) => ("application/json", value.to_string()),
        None => ("", String::new()),
    };

    if !body.is_empty() {
        fields
            .entry(header::CONTENT_TYPE)
            .or_insert(HeaderValue::from_static(kind));
    }

    Ok(refusal(
        status.unwrap_or(REFUSED_BY_SERVICE),
        fields,
        body.into(),
        asked.method,
    ))
}

fn additions(headers: &HeaderMap) -> impl Iterator<Item = HeaderEdit> {
    headers
        .iter()
        .map(|(name, value)| HeaderEdit::Add(name.clone(), value.clone()))
}

/// Reads headers from a JSON object, or a list of objects, whose members are strings or lists of
/// strings.
fn headers(written: &Value) -> Result<HeaderMap, ExternalAuthError> {
    fn entries(value: &Value) -> &[Value] {
        value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice)
    }

    let mut headers = HeaderMap::new();
    for (name, values) in entries(written)
        .iter()
        .filter_map(Value::as_object)
        .flatten()
    {
        let wrong = |source: Option<http::Error>| ExternalAuthError::Header {
            name: name.clone(),
            source,
        };

        for value in entries(values) {
            let text = match value {
                Value::String(text) => text.clone(),
                Value::Number(_) | Value::Bool(_) => value.to_string(),
                _ => return Err(wrong(None)),
            };

            let name = HeaderName::try_from(name).map_err(|error| wrong(Some(error.into())))?;
            headers.append(
                name,
                HeaderValue::from_bytes(text.as_bytes())
                    .map_err(|error| wrong(Some(error.into())))?,
            );
        }
    }

    Ok(headers)
}
