//! Simulates Envoy's calls to the rate limit service. There is one kind of call for each limit that
//! counts Envoy's descriptors.

use super::demand::{Bucket, RequestFlow, VALUE, demand_for};
use bytes::Bytes;
use config::{DescriptorTable, GatewayConfig, Importance, Limit, LimitMode};
use http_body_util::{BodyExt as _, Full};
use hyper::{HeaderMap, Method, Request, client::conn::http2, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proto::{
    envoy_limits::{
        Code, Descriptor, Entry, RateLimitRequest, RateLimitResponse, SHOULD_RATE_LIMIT,
    },
    unary,
};
use std::{net::SocketAddr, sync::Arc};
use turmoil::net::TcpStream;

pub(super) type EnvoyConnection = http2::SendRequest<Full<Bytes>>;

/// The kind of call for each limit that has buckets, or the limit's name if none was found.
pub(super) fn flows(gateway: &GatewayConfig) -> Vec<Result<RequestFlow, Arc<str>>> {
    let table = DescriptorTable::new(gateway.limits.iter().map(|limit| &**limit));
    let counting = gateway
        .limits
        .iter()
        .enumerate()
        .filter(|(_, limit)| limit.envoy.is_some() && limit.fixed_verdict().is_none());
    counting
        .map(|(position, limit)| flow(gateway, &table, position, limit).ok_or_else(|| label(limit)))
        .collect()
}

fn label(limit: &Limit) -> Arc<str> {
    format!("envoy:{}", limit.name).into()
}

fn flow(
    gateway: &GatewayConfig,
    table: &DescriptorTable,
    position: usize,
    limit: &Limit,
) -> Option<RequestFlow> {
    let listener = gateway
        .listeners
        .iter()
        .find(|listener| listener.serve_envoy_ratelimit)?;

    let envoy = limit.envoy.as_ref()?;
    let entry = |entry: &config::DescriptorEntry| Entry {
        key: entry.key.to_string().into(),
        value: entry
            .value
            .as_deref()
            .unwrap_or(VALUE)
            .replace('*', VALUE)
            .into(),
    };

    let entries: Vec<_> = envoy.descriptor.iter().map(entry).collect();
    let sent = entries
        .iter()
        .map(|entry| (&entry.key[..], &entry.value[..]));
    table
        .find(envoy.domain.as_bytes(), sent, None)
        .filter(|found| *found == position)?;

    let descriptors = vec![Descriptor {
        entries,
        ..Descriptor::default()
    }];

    let is_enforced = limit.mode == LimitMode::Enforce;
    Some(RequestFlow {
        route: label(limit),
        importance: Importance::Normal,
        port: listener.bind.first()?.port(),
        method: Method::POST,
        target: label(limit).to_string(),
        headers: HeaderMap::new(),
        envoy_call: Some(unary::encode(&RateLimitRequest {
            domain: envoy.domain.to_string().into(),
            descriptors,
            hits_addend: 1,
        })),
        named_by: Vec::new(),
        rate: demand_for(if is_enforced && limit.is_rate() {
            limit.rate.per_second()
        } else {
            f64::INFINITY
        }),
        cost: 1,
        buckets: is_enforced
            .then(|| Bucket {
                limit: limit.name.as_str().into(),
                key: Vec::new(),
            })
            .into_iter()
            .collect(),
        has_places: false,
        stored: false,
        services: Vec::new(),
        answers: None,
    })
}

/// Returns the status that Envoy would answer with, and the connection. `None` if the call fails.
pub(super) async fn call(
    kept: Option<EnvoyConnection>,
    address: SocketAddr,
    message: Bytes,
) -> Option<(u16, EnvoyConnection)> {
    let mut connection = match kept.filter(|kept| !kept.is_closed()) {
        Some(kept) => kept,
        None => {
            let stream = TokioIo::new(TcpStream::connect(address).await.ok()?);
            let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.ok()?;
            tokio::spawn(connection);
            sender
        }
    };

    let request = Request::post(format!("http://shoal{SHOULD_RATE_LIMIT}"))
        .header(header::CONTENT_TYPE, "application/grpc");
    let response = connection
        .send_request(request.body(Full::new(message)).ok()?)
        .await
        .ok()?;
    let answer: RateLimitResponse =
        unary::decode(response.into_body().collect().await.ok()?.to_bytes())?;

    Some((
        if answer.overall_code() == Code::OverLimit {
            429
        } else {
            200
        },
        connection,
    ))
}

#[cfg(test)]
mod tests {
    use super::{super::sim_config::SimConfig, *};

    #[test]
    fn each_limit_that_counts_is_asked_for_more_than_it_allows() {
        let text = r#"
            listen.envoy = { bind = "127.0.0.1:8081", serve = ["envoy_ratelimit"] }
            limit.files = { rate = "10/s", envoy = { domain = "shop", descriptor = ["path=/files/*", "user"] } }
            limit.banned = { envoy = { domain = "shop", descriptor = "user=eve", verdict = "deny" } }
        "#;
        let found = flows(
            &SimConfig::from_text(text)
                .expect("it can be played")
                .gateway,
        );
        let [Ok(flow)] = &found[..] else {
            panic!("one limit counts")
        };

        assert_eq!(
            (&*flow.route, flow.rate, flow.buckets.len()),
            ("envoy:files", 20.0, 1)
        );
    }
}
