//! Builds the requests that the node itself originates: cache fetches, deliveries, copies, error
//! pages and calls of processors.

use crate::request::state::{
    prepared::Outgoing,
    upstream_request::{AttemptBody, UpstreamRequest},
};
use bytes::Bytes;
use http::{HeaderMap, Method, uri::PathAndQuery};
use live::snapshot::LiveService;

/// A request that the node originates.
pub(crate) struct OwnRequest<'a> {
    pub(crate) method: Method,
    pub(crate) path: PathAndQuery,
    pub(crate) raw_query: Option<Bytes>,
    pub(crate) headers: HeaderMap,
    pub(crate) body: AttemptBody,
    /// The service whose credentials are among the headers already.
    pub(crate) made_for: Option<&'a LiveService>,
}

impl Outgoing<'_> {
    /// Builds the request for this destination. It gets the credentials of the destination's
    /// service, and loses those of another service that it was `made_for`.
    pub(crate) fn build(&self, own: OwnRequest<'_>) -> UpstreamRequest {
        let OwnRequest {
            method,
            path,
            raw_query: query,
            mut headers,
            body,
            made_for,
        } = own;

        match (made_for, &self.service().credentials) {
            (Some(other), _) if other.service.name == self.service().service.name => {}
            (Some(other), own) => {
                if let Some(credentials) = &other.credentials {
                    credentials.remove(&mut headers);
                }
                if let Some(credentials) = own {
                    credentials.replace_every_key(&mut headers);
                }
            }
            (None, Some(credentials)) => credentials.replace(&mut headers),
            (None, None) => {}
        }

        UpstreamRequest {
            is_idempotent: method == Method::GET,
            method,
            path,
            raw_path: None,
            query,
            headers,
            identity: None,
            body,
            upgrade: None,
        }
    }
}
