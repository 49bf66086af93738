//! The `google.rpc.Status` that gRPC callers get in `grpc-status-details-bin`, with the reason for
//! a rejection and the delay before a retry. OTLP collectors send their retry delay in the same
//! format.

use prost::Message as _;
use std::time::Duration;

#[derive(Clone, PartialEq, prost::Message)]
struct Status {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Any {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ErrorInfo {
    #[prost(string, tag = "1")]
    reason: String,
    #[prost(string, tag = "2")]
    domain: String,
    #[prost(btree_map = "string, string", tag = "3")]
    metadata: std::collections::BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<Delay>,
}

/// The retry delay in a gRPC error's `RetryInfo`, as a `google.protobuf.Duration`.
#[derive(Clone, PartialEq, prost::Message)]
struct Delay {
    #[prost(int64, tag = "1")]
    seconds: i64,
    #[prost(int32, tag = "2")]
    nanos: i32,
}

/// Why a gRPC call was refused: the data that is sent to the caller as a `google.rpc.Status`.
#[derive(Clone, Copy, Debug)]
pub struct CallRejection<'a> {
    /// The gRPC status code, as a number.
    pub status: u8,
    pub message: &'a str,
    /// shoal's error code for the rejection, such as `E4290`.
    pub code: &'a str,
    pub request_id: &'a str,
    pub retry_after: Option<Duration>,
}

impl CallRejection<'_> {
    /// The encoded `google.rpc.Status`.
    pub fn encode(&self) -> Vec<u8> {
        let any = |name: &str, value: Vec<u8>| Any {
            type_url: format!("type.googleapis.com/google.rpc.{name}"),
            value,
        };

        let info = ErrorInfo {
            reason: self.code.to_string(),
            domain: "shoal".to_string(),
            metadata: [("request_id".to_string(), self.request_id.to_string())].into(),
        };
        let mut details = vec![any("ErrorInfo", info.encode_to_vec())];
        if let Some(wait) = self.retry_after {
            let delay = Delay {
                seconds: i64::try_from(wait.as_secs()).unwrap_or(i64::MAX),
                nanos: wait.subsec_nanos() as i32,
            };
            details.push(any(
                "RetryInfo",
                RetryInfo {
                    retry_delay: Some(delay),
                }
                .encode_to_vec(),
            ));
        }

        Status {
            code: i32::from(self.status),
            message: self.message.to_string(),
            details,
        }
        .encode_to_vec()
    }
}

/// The wait that the `RetryInfo` of an encoded `google.rpc.Status` asks for; zero if it names none.
/// `None` without a `RetryInfo`.
pub fn retry_delay(status: &[u8]) -> Option<Duration> {
    let details = Status::decode(status).ok()?.details;
    let info = details
        .iter()
        .find(|detail| detail.type_url.rsplit('/').next() == Some("google.rpc.RetryInfo"))?;
    let Delay { seconds, nanos } = RetryInfo::decode(&*info.value)
        .ok()?
        .retry_delay
        .unwrap_or_default();

    Some(
        Duration::from_secs(seconds.try_into().unwrap_or(0))
            + Duration::from_nanos(nanos.try_into().unwrap_or(0)),
    )
}
