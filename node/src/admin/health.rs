//! The admin API's health checks, for load balancers and process managers.

use super::{AdminRequest, AdminResult, Reply};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};

#[derive(Clone, Copy)]
pub(super) enum HealthProbe {
    Live,
    Ready,
    Started,
}

impl AdminRequest<'_> {
    /// Answers a health probe. Lists what is wrong only for requests with the admin token.
    pub(super) fn health_page(self, probe: HealthProbe) -> AdminResult<String> {
        let health = self.backend.health();
        let (well, unwell) = match probe {
            HealthProbe::Live => (health.live, "not live"),
            HealthProbe::Ready => (health.ready, "not ready"),
            HealthProbe::Started => (health.started, "not started"),
        };

        let mut text = String::from(if well { "ok\n" } else { unwell });
        if !well {
            text.push('\n');
        }

        if self.operator.is_root() {
            for failing in &health.failing {
                text += failing;
                text.push('\n');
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
