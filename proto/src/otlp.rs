//! An OTLP collector's response to an export of traces or logs: `ExportTraceServiceResponse` and
//! `ExportLogsServiceResponse`, which have the same format.

use prost::Message as _;

#[derive(Clone, PartialEq, prost::Message)]
pub struct ExportResponse {
    /// What the OTLP collector has rejected of an export. Missing if it has accepted everything.
    #[prost(message, optional, tag = "1")]
    pub partial_success: Option<PartialSuccess>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct PartialSuccess {
    /// The number of spans or log records that the collector has rejected.
    #[prost(int64, tag = "1")]
    pub rejected: i64,
    /// The collector's reason for rejecting items. It may also be set as a warning if none was
    /// rejected.
    #[prost(string, tag = "2")]
    pub error_message: String,
}

/// Decodes a collector's response to an OTLP export. `None` if the body is something else.
pub fn decode(body: &[u8]) -> Option<ExportResponse> {
    ExportResponse::decode(body).ok()
}
