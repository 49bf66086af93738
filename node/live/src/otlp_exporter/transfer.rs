//! Classifies a collector's response according to the OTLP specification: the export was accepted,
//! should be retried, or was rejected permanently.

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use config::OtlpProtocol;
use http::header;
use outbound::http_client::{HttpClientError, HttpResponse};
use protocol::{field_values::retry_after, grpc_prefix::GrpcPrefix};
use std::time::Duration;

/// The HTTP status codes after which an OTLP export is retried.
const RETRYABLE: [u16; 4] = [429, 502, 503, 504];

/// The gRPC status codes that allow a retry: cancelled, deadline exceeded, aborted, out of range,
/// unavailable, data loss.
const RETRYABLE_GRPC: [u32; 6] = [1, 4, 10, 11, 14, 15];
const RESOURCE_EXHAUSTED: u32 = 8;

#[derive(PartialEq, Eq, Debug)]
pub(super) enum TransferResult {
    Taken,
    /// The OTLP collector has rejected some of the telemetry items, and says why.
    TakenInPart {
        rejected: u64,
        why: String,
    },
    /// The telemetry should be sent again. `after` is the wait that the OTLP collector asks for.
    Again {
        why: String,
        after: Option<Duration>,
    },
    /// The OTLP collector refuses the telemetry, and a retry would fail in the same way.
    Refused(String),
}

impl TransferResult {
    pub(super) fn new(
        answer: Result<HttpResponse, HttpClientError>,
        protocol: OtlpProtocol,
    ) -> Self {
        let answer = match answer {
            Ok(answer) => answer,
            Err(error @ (HttpClientError::Url(_) | HttpClientError::Request(_))) => {
                return Self::Refused(error.to_string());
            }
            Err(error) => {
                return Self::Again {
                    why: error.to_string(),
                    after: None,
                };
            }
        };

        let status = answer.status.as_u16();
        let headers = &answer.headers;
        if !answer.status.is_success() {
            let why = format!(
                "the collector returned status {status}{}",
                if answer.status.is_redirection() {
                    "; redirects are not followed"
                } else {
                    ""
                }
            );

            let is_retryable = RETRYABLE.contains(&status);
            return if is_retryable {
                Self::Again {
                    why,
                    after: retry_after(headers, None),
                }
            } else {
                Self::Refused(why)
            };
        }

        let message = match protocol {
            OtlpProtocol::HttpProtobuf => &answer.body[..],
            OtlpProtocol::Grpc => match answer.grpc_status() {
                Some(0) => answer.body.get(GrpcPrefix::SIZE..).unwrap_or_default(),
                Some(code) => {
                    let why = format!("the export failed with gRPC status {code}");
                    let after = retry_info(&answer);

                    // A collector that will have room again says when.
                    let is_retryable = RETRYABLE_GRPC.contains(&code)
                        || code == RESOURCE_EXHAUSTED && after.is_some();
                    return if is_retryable {
                        Self::Again { why, after }
                    } else {
                        Self::Refused(why)
                    };
                }
                None => return Self::Refused("the response is missing a gRPC status".to_string()),
            },
        };

        // Some collectors answer in JSON, whatever they are sent.
        let is_json = headers
            .get(header::CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"));
        let Some(response) = (if is_json {
            Some(Default::default())
        } else {
            proto::otlp::decode(message)
        }) else {
            return Self::Refused(format!(
                "the collector returned status {status} with a body that is not OTLP"
            ));
        };

        match response.partial_success {
            Some(part) if part.rejected > 0 => {
                let why = format!(
                    "the collector rejected part of the batch: {}",
                    part.error_message.escape_debug()
                );
                Self::TakenInPart {
                    rejected: part.rejected.unsigned_abs(),
                    why,
                }
            }
            _ => Self::Taken,
        }
    }
}

/// Returns the retry delay in a response's `grpc-status-details-bin` field, whose base64 may have
/// padding or not.
fn retry_info(answer: &HttpResponse) -> Option<Duration> {
    let details = answer
        .trailers
        .iter()
        .chain([&answer.headers])
        .find_map(|fields| fields.get("grpc-status-details-bin"))?;
    proto::rpc_status::retry_delay(
        &BASE64_STANDARD_NO_PAD
            .decode(details.to_str().ok()?.trim_end_matches('='))
            .ok()?,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderMap, HeaderName};
    use http::{HeaderValue, StatusCode};

    fn answer(status: u16, headers: &[(&'static str, &'static str)], body: &[u8]) -> HttpResponse {
        let headers = headers
            .iter()
            .map(|(name, value)| {
                (
                    (*name).parse().expect("a name"),
                    HeaderValue::from_static(value),
                )
            })
            .collect();

        HttpResponse {
            status: StatusCode::from_u16(status).expect("a status"),
            headers,
            body: body.to_vec(),
            trailers: None,
        }
    }

    fn http(status: u16, headers: &[(&'static str, &'static str)], body: &[u8]) -> TransferResult {
        TransferResult::new(
            Ok(answer(status, headers, body)),
            OtlpProtocol::HttpProtobuf,
        )
    }

    #[test]
    fn only_what_the_specification_says_is_sent_again() {
        for status in RETRYABLE {
            assert!(
                matches!(
                    http(status, &[], b""),
                    TransferResult::Again { after: None, .. }
                ),
                "{status}"
            );
        }

        for status in [301, 400, 401, 413, 500, 501] {
            assert!(
                matches!(
                    http(status, &[("retry-after", "1")], b""),
                    TransferResult::Refused(_)
                ),
                "{status}"
            );
        }

        let why = "the collector returned status 429".to_string();
        assert_eq!(
            http(429, &[("retry-after", "7")], b""),
            TransferResult::Again {
                why,
                after: Some(Duration::from_secs(7))
            }
        );

        let silent =
            TransferResult::new(Err(HttpClientError::TimedOut), OtlpProtocol::HttpProtobuf);
        assert!(matches!(silent, TransferResult::Again { .. }));
    }

    #[test]
    fn a_good_status_is_believed_only_of_a_collector() {
        assert_eq!(http(200, &[], b""), TransferResult::Taken);
        assert_eq!(
            http(200, &[("content-type", "application/json")], b"{}"),
            TransferResult::Taken
        );
        assert!(matches!(
            http(200, &[("content-type", "text/html")], b"<html>"),
            TransferResult::Refused(_)
        ));

        // `partial_success { rejected: 3, error_message: "no" }`
        let why = "the collector rejected part of the batch: no".to_string();
        assert_eq!(
            http(200, &[], &[10, 6, 8, 3, 18, 2, b'n', b'o']),
            TransferResult::TakenInPart { rejected: 3, why }
        );
        assert_eq!(
            http(200, &[], &[10, 4, 18, 2, b'n', b'o']),
            TransferResult::Taken,
            "a hint"
        );
    }

    #[test]
    fn grpc_has_statuses_of_its_own() {
        let grpc = |headers: &[(&'static str, &'static str)]| {
            TransferResult::new(Ok(answer(200, headers, b"")), OtlpProtocol::Grpc)
        };
        assert_eq!(grpc(&[("grpc-status", "0")]), TransferResult::Taken);
        assert!(matches!(
            grpc(&[("grpc-status", "14")]),
            TransferResult::Again { .. }
        ));
        assert!(matches!(
            grpc(&[("grpc-status", "8")]),
            TransferResult::Refused(_)
        ));
        assert!(
            matches!(
                grpc(&[("grpc-status", "8"), ("grpc-status-details-bin", "CAg")]),
                TransferResult::Refused(_)
            ),
            "no RetryInfo"
        );
        assert!(matches!(
            grpc(&[("grpc-status", "3")]),
            TransferResult::Refused(_)
        ));
        assert!(matches!(grpc(&[]), TransferResult::Refused(_)));
    }

    #[test]
    fn a_collector_names_its_wait_in_retry_info_or_by_a_date() {
        let wait = |result| match result {
            TransferResult::Again { after, .. } => after.map(|after| after.as_millis()),
            other => panic!("{other:?}"),
        };

        let retry_after = Some(Duration::from_millis(2_500));
        let details = proto::rpc_status::CallRejection {
            status: 8,
            message: "",
            code: "",
            request_id: "",
            retry_after,
        }
        .encode();

        for (code, padding) in [(8, ""), (14, "==")] {
            let details = HeaderValue::try_from(BASE64_STANDARD_NO_PAD.encode(&details) + padding)
                .expect("base64 is text");
            let name = HeaderName::from_static;
            let trailers = HeaderMap::from_iter([
                (name("grpc-status"), HeaderValue::from(code)),
                (name("grpc-status-details-bin"), details),
            ]);

            let answer = HttpResponse {
                trailers: Some(trailers),
                ..answer(200, &[], b"")
            };
            assert_eq!(
                wait(TransferResult::new(Ok(answer), OtlpProtocol::Grpc)),
                Some(2_500)
            );
        }

        let dates = [
            ("retry-after", "Sun, 06 Nov 1994 08:49:37 GMT"),
            ("date", "Sun, 06 Nov 1994 08:49:30 GMT"),
        ];
        assert_eq!(
            (
                wait(http(503, &dates, b"")),
                wait(http(503, &dates[..1], b""))
            ),
            (Some(7_000), None)
        );
    }
}
