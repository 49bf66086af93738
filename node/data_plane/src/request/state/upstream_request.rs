//! A request as endpoints receive it.

use crate::request::rejection::Rejection;
use actors::credentials::identity::Identity;
use bodies::copy::BodyWatcher;
use bytes::Bytes;
use config::{HostHeaderPolicy, ServiceConfig};
use http::{
    HeaderMap, HeaderValue, Method, Request, Uri, Version, header,
    uri::{Parts, PathAndQuery, Scheme},
};
use hyper::upgrade::OnUpgrade;
use outbound::{
    added_headers::AddedHeaders,
    request_body::{ReplayBuffer, UploadBody},
    upstream::{RequestHead, Upstream},
};
use protocol::{header_map, http2};
use std::sync::Arc;
use telemetry::request_id::X_REQUEST_ID;

/// The most headers that [`AddedHeaders`] adds to a request for the endpoint.
const ADDED_MAX: usize = 5;

/// The request from which each attempt at an endpoint is made.
pub(crate) struct UpstreamRequest {
    pub(crate) method: Method,
    /// Whether the request may be repeated although its method does not say so.
    pub(crate) is_idempotent: bool,
    pub(crate) path: PathAndQuery,
    /// The bytes that are sent in place of the path, without its query, on HTTP/1.1.
    pub(crate) raw_path: Option<Box<[u8]>>,
    /// The bytes that are sent in place of the query on HTTP/1.1. HTTP/2 cannot carry a query that
    /// is not a valid URI.
    pub(crate) query: Option<Bytes>,
    pub(crate) headers: HeaderMap,
    /// The caller's identity, if its headers have not been added to `headers` yet.
    pub(crate) identity: Option<Arc<Identity>>,
    pub(crate) body: AttemptBody,
    /// The caller's half of a tunnel, where the caller asks for an upgrade.
    pub(crate) upgrade: Option<OnUpgrade>,
}

impl UpstreamRequest {
    /// Returns a copy of the request with another body.
    pub(crate) fn with_body(&self, body: Bytes) -> Self {
        Self {
            method: self.method.clone(),
            is_idempotent: self.is_idempotent,
            path: self.path.clone(),
            raw_path: self.raw_path.clone(),
            query: self.query.clone(),
            headers: self.headers.clone(),
            identity: self.identity.clone(),
            body: AttemptBody::whole(body),
            upgrade: None,
        }
    }

    /// Releases the request's body and headers once no further attempt can follow. The header map
    /// is recycled for the next response on this thread.
    pub(crate) fn finish(&mut self) {
        self.body = AttemptBody::Empty;
        header_map::recycle(std::mem::take(&mut self.headers));
    }

    /// Puts the service's base path before the path.
    #[cold]
    pub(crate) fn put_below_base(&mut self, service: &ServiceConfig) -> Result<(), Rejection> {
        if let Some(raw) = &mut self.raw_path
            && let Some(base) = &service.base_path
        {
            *raw = [base.trim_end_matches('/').as_bytes(), raw].concat().into();
        }

        let path = service.path_below_base(self.path.as_str()).into_owned();
        self.path = PathAndQuery::try_from(path).map_err(|_| {
            Rejection::BadTarget("the path is too long after prepending the service's base path")
        })?;
        Ok(())
    }

    /// Takes the body out, before any attempt has read it. A body that was to be buffered for
    /// retries comes without that buffer if nothing is in it yet.
    pub(crate) fn take_body(&mut self) -> UploadBody {
        let body = self.upload();
        self.body = AttemptBody::Empty;
        match body {
            UploadBody::Replayable { kept, next } => match kept.take_unread() {
                Some(unread) => UploadBody::Once(unread),
                None => UploadBody::Replayable { kept, next },
            },
            body => body,
        }
    }

    /// Shows the request body to `watcher`, and returns whether there is a body. To be called
    /// before any attempt has read it.
    pub(crate) fn show_body_to(&mut self, watcher: Box<dyn BodyWatcher>) -> bool {
        match &mut self.body {
            AttemptBody::Once(Some(UploadBody::Once(limited))) => limited.show_to(watcher),
            AttemptBody::Replayable(kept)
            | AttemptBody::Once(Some(UploadBody::Replayable { kept, .. })) => kept.show_to(watcher),
            AttemptBody::Empty | AttemptBody::Once(None | Some(UploadBody::Empty)) => return false,
        }

        true
    }

    /// Returns the request body for one attempt.
    pub(crate) fn upload(&mut self) -> UploadBody {
        match &mut self.body {
            AttemptBody::Empty => UploadBody::Empty,
            AttemptBody::Once(upload) => upload.take().unwrap_or(UploadBody::Empty),
            AttemptBody::Replayable(kept) => UploadBody::Replayable {
                kept: kept.clone(),
                next: 0,
            },
        }
    }

    /// Starts buffering the request body as it is sent, so that it can be sent again if an HTTP/2
    /// endpoint reports that it has not processed the request.
    pub(crate) fn keep_body(&mut self) {
        if let AttemptBody::Once(upload) = &mut self.body {
            match upload.take() {
                Some(UploadBody::Once(limited)) => {
                    self.body = AttemptBody::Replayable(ReplayBuffer::new(limited))
                }
                other => *upload = other,
            }
        }
    }

    /// The value of the `Host` header that the endpoint receives.
    fn host<'a>(
        &'a self,
        added: Option<AddedHeaders<'a>>,
        upstream: &'a Upstream,
        policy: &'a HostHeaderPolicy,
    ) -> &'a HeaderValue {
        let of_endpoint = &upstream.target.authority;
        match policy {
            HostHeaderPolicy::Keep => {
                let of_caller = match added {
                    Some(added) => added.host,
                    None => self.headers.get(header::HOST),
                };
                // A caller of HTTP/1.0 may send no host; an endpoint of HTTP/1.1 must receive one.
                of_caller.unwrap_or(of_endpoint)
            }
            HostHeaderPolicy::Endpoint => of_endpoint,
            HostHeaderPolicy::Name(name) => name,
        }
    }

    /// Returns the request head for an HTTP/1.1 endpoint.
    pub(crate) fn head<'a>(
        &'a self,
        added: Option<AddedHeaders<'a>>,
        upstream: &'a Upstream,
        host: &'a HostHeaderPolicy,
    ) -> RequestHead<'a> {
        RequestHead {
            method: &self.method,
            path: &self.path,
            raw_path: self.raw_path.as_deref(),
            query: self.query.as_deref(),
            host: self.host(added, upstream, host),
            headers: &self.headers,
            added,
            identity_fields: self
                .identity
                .as_ref()
                .map_or(&[], |identity| &identity.h1_fields),
            upgrade: self.upgrade.is_some(),
        }
    }

    /// Builds the request head for an HTTP/2 endpoint.
    pub(crate) fn to_h2(
        &self,
        added: Option<AddedHeaders<'_>>,
        upstream: &Upstream,
        host: &HostHeaderPolicy,
    ) -> Request<()> {
        let mut request = Request::new(());
        *request.method_mut() = self.method.clone();

        let headers = request.headers_mut();
        *headers = header_map::with_capacity(self.headers.keys_len() + ADDED_MAX);
        for (name, value) in &self.headers {
            if *name != header::HOST {
                headers.append(name, value.clone());
            }
        }

        if let Some(added) = added {
            added.insert_into(headers);
        }
        http2::keep_out_of_table(headers.get_mut(&X_REQUEST_ID));

        if let Some(identity) = &self.identity {
            for (name, value) in identity.header_fields() {
                headers.append(name, value.clone());
            }
        }

        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = absolute_uri(
            &self.path,
            self.host(added, upstream, host),
            upstream.target.tls,
        );

        request
    }
}

/// The request body, as far as an attempt can still send it: none, a body that can be sent once, or
/// a buffer that can be replayed.
pub(crate) enum AttemptBody {
    Empty,
    /// `None` once an attempt has taken the body.
    Once(Option<UploadBody>),
    Replayable(Arc<ReplayBuffer>),
}

impl AttemptBody {
    pub(crate) fn whole(body: Bytes) -> Self {
        if body.is_empty() {
            Self::Empty
        } else {
            Self::Replayable(ReplayBuffer::whole(body))
        }
    }
}

/// `scheme://authority/path`, from which an HTTP/2 connection takes its pseudo-header fields.
fn absolute_uri(path: &PathAndQuery, authority: &HeaderValue, tls: bool) -> Uri {
    let mut parts = Parts::default();
    parts.scheme = Some(if tls { Scheme::HTTPS } else { Scheme::HTTP });
    parts.authority = authority.as_bytes().try_into().ok();
    parts.path_and_query = Some(path.clone());

    Uri::from_parts(parts).unwrap_or_else(|_| Uri::from(path.clone()))
}
