//! Admin API handlers for the metrics, the configuration and its reload, and explanations.

use crate::{
    analysis::{
        explain::{Explanation, explain},
        node_metrics::update_metrics,
    },
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::{AdminRequest, fields_of},
    },
    node::Node,
};
use api::configuration::{ConfigDescription, ReloadOptions, ReloadReport};
use bytes::Bytes;
use http::{HeaderValue, Response, header};
use live::reload_request::{ReloadRequest, ReloadResult};
use serde_json::Value;
use telemetry::metrics;
use tokio::sync::oneshot;

impl AdminRequest<'_> {
    pub(crate) fn metrics(self) -> AdminResult<String> {
        self.query.expect_empty()?;
        update_metrics(self.node);
        let mut response = Response::new(Bytes::from(self.node.telemetry.metrics.render()));
        response.headers_mut().insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static(metrics::CONTENT_TYPE),
        );
        Ok(Reply::prepared(response))
    }

    /// Reads the configuration files again, as on SIGHUP.
    pub(crate) fn reload(self) -> AdminResult<ReloadReport> {
        self.query.expect_empty()?;
        let options: ReloadOptions =
            fields_of(self.json()?, "`allow_empty` must be `true` or `false`")?;
        let allow_empty = options.allow_empty.unwrap_or_default();
        Ok(Reply::after(async move |context| {
            reload(&context.node, allow_empty)
                .await
                .map(|done| Reply::json(&done))
                .map_err(|why| AdminError::NotReloaded { why })
        }))
    }

    pub(crate) fn config(self) -> AdminResult<ConfigDescription> {
        self.query.expect_empty()?;
        Ok(self.tagged(&describe_config(self.node)))
    }

    pub(crate) fn explain(self) -> AdminResult<Explanation> {
        let with_text = self.query.flag("text")?;
        let mut explanation = explain(self.node, &self.body()?)
            .map_err(|detail| AdminError::InvalidBody { detail })?;
        if with_text {
            explanation.text = Some(explanation.to_string());
        }

        Ok(Reply::json(&explanation))
    }
}

/// Describes the configuration in effect, without secrets.
fn describe_config(node: &Node) -> ConfigDescription {
    let gateway = &node.snapshot.load().gateway;
    let mut described = gateway.describe();
    node.startup_settings
        .restore_in_description(gateway, &mut described);

    // The rest is moved and not read, because it has megabytes with thousands of routes.
    let Value::Object(mut rest) = described else {
        unreachable!("a configuration is described as an object")
    };
    rest.remove("revision");
    let node = rest
        .remove("node")
        .and_then(|node| serde_json::from_value(node).ok())
        .expect("a node has a name, a region and a zone");

    ConfigDescription {
        revision: gateway.revision.0.to_string(),
        node,
        rest,
    }
}

async fn reload(node: &Node, allow_empty: bool) -> ReloadResult {
    let no_files = || {
        "cannot reload: this node was started without a reloadable configuration file".to_string()
    };
    let (answer, answered) = oneshot::channel();
    let ask = node.reload_requests.get().ok_or_else(no_files)?;
    ask.send(ReloadRequest {
        allow_empty,
        reply: Some(answer),
    })
    .await
    .map_err(|_| no_files())?;

    answered
        .await
        .map_err(|_| "the node is shutting down".to_string())?
}
