//! The span attributes of a gRPC call, following OpenTelemetry's semantic conventions for gRPC.

use super::attributes::Attributes;
use actors::service::GrpcFailure;
use http::HeaderMap;

/// The names of the gRPC status codes, indexed by their numbers.
const STATUSES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// How a gRPC call has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GrpcStatus(u32);

impl GrpcStatus {
    pub const OK: Self = Self(0);
    const UNKNOWN: Self = Self(2);
    pub const DEADLINE_EXCEEDED: Self = Self(4);
    pub const UNIMPLEMENTED: Self = Self(12);

    /// Reads the gRPC status from headers or trailers. As in gRPC, a non-numeric value is an
    /// unknown error.
    pub fn from_fields(fields: &HeaderMap) -> Option<Self> {
        fields
            .get("grpc-status")
            .map(|value| Self::parse(value.as_bytes()).unwrap_or(Self::UNKNOWN))
    }

    /// Reads the value of `grpc-status`.
    pub fn parse(value: &[u8]) -> Option<Self> {
        std::str::from_utf8(value).ok()?.parse().ok().map(Self)
    }

    /// Returns the name of the status. As in gRPC, a number without a meaning is an unknown error.
    pub fn name(self) -> &'static str {
        STATUSES.get(self.0 as usize).copied().unwrap_or("UNKNOWN")
    }

    /// Returns the failure that this status counts as for the endpoint, if any. Not all server
    /// errors count, because any caller can provoke `UNIMPLEMENTED` and `DEADLINE_EXCEEDED`.
    pub fn failure(self) -> Option<GrpcFailure> {
        GrpcFailure::from_name(self.name())
    }

    /// Whether the server is to blame. Other errors are those of the caller.
    pub fn is_server_error(self) -> bool {
        matches!(
            self.name(),
            "UNKNOWN"
                | "DEADLINE_EXCEEDED"
                | "UNIMPLEMENTED"
                | "INTERNAL"
                | "UNAVAILABLE"
                | "DATA_LOSS"
        )
    }
}

#[derive(Clone, Copy)]
pub struct GrpcCall<'a> {
    pub path: &'a str,
    /// Whether the gRPC service defines the called method, as far as shoal can know. Callers can
    /// invent any number of other method names.
    pub is_known: bool,
    /// The call's gRPC status. `None` if there was no response, or if it broke off.
    pub status: Option<GrpcStatus>,
}

impl<'a> GrpcCall<'a> {
    /// Returns the full method name, such as `shop.Orders/Get`, if the method is known.
    pub(super) fn method(&self) -> Option<&'a str> {
        self.is_known.then(|| self.path.trim_start_matches('/'))
    }

    pub(super) fn encode(&self, attributes: &mut Attributes<'_>) {
        attributes.text("rpc.system.name", Some("grpc"));
        attributes.text("rpc.method", Some(self.method().unwrap_or("_OTHER")));
        if !self.is_known {
            attributes.text(
                "rpc.method_original",
                Some(self.path.trim_start_matches('/')),
            );
        }

        attributes.text("rpc.status_code", self.status.map(GrpcStatus::name));
    }

    /// Returns the name of the gRPC status if it is an error for a server span, that is, if the
    /// server is to blame.
    pub(super) fn server_error(&self) -> Option<&'static str> {
        self.status
            .filter(|status| status.is_server_error())
            .map(GrpcStatus::name)
    }

    /// Returns the name of the gRPC status if it is an error for a client span, which is any status
    /// but `OK`.
    pub(super) fn client_error(&self) -> Option<&'static str> {
        self.status
            .filter(|status| *status != GrpcStatus::OK)
            .map(GrpcStatus::name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_callers_mistake_is_no_error_of_the_server() {
        for (status, server, client) in [
            ("0", None, None),
            ("5", None, Some("NOT_FOUND")),
            ("14", Some("UNAVAILABLE"), Some("UNAVAILABLE")),
            ("16", None, Some("UNAUTHENTICATED")),
            ("99", Some("UNKNOWN"), Some("UNKNOWN")),
            ("", None, None),
        ] {
            let call = GrpcCall {
                path: "/shop.Orders/Get",
                is_known: true,
                status: GrpcStatus::parse(status.as_bytes()),
            };
            assert_eq!(
                (call.server_error(), call.client_error()),
                (server, client),
                "{status}"
            );
        }
    }
}
