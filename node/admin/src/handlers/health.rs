//! The admin API's health checks, for load balancers and process managers.

use crate::exchange::{
    reply::{AdminResult, Reply},
    request::AdminRequest,
};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};

#[derive(Clone, Copy)]
pub(crate) enum HealthProbe {
    Live,
    Ready,
    Started,
}

impl AdminRequest<'_> {
    /// Answers a health probe. Lists what is wrong only for requests with the admin token.
    pub(crate) fn health(self, probe: HealthProbe) -> AdminResult<String> {
        let status = &self.node.status;
        let obstacles: Vec<_> = status.obstacles().collect();
        let (well, text) = match probe {
            HealthProbe::Ready if !obstacles.is_empty() => (false, "not ready\n"),
            HealthProbe::Started if !status.is_started() => (false, "not started\n"),
            // A process that answers is live.
            HealthProbe::Live | HealthProbe::Ready | HealthProbe::Started => (true, "ok\n"),
        };

        let mut text = String::from(text);
        if self.operator.is_root() {
            for obstacle in obstacles {
                text += &format!("{obstacle}\n");
            }
        }

        let mut response = Response::new(Bytes::from(text));
        *response.status_mut() = if well {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };

        response.headers_mut().insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );

        Ok(Reply::prepared(response))
    }
}
