//! The gRPC status of a rejection, for callers whose libraries do not read problem documents (RFC
//! 9457).

use super::Rejection;
use live::auth::RefusedResponse;
use proto::rpc_status::CallRejection;
use telemetry::request_id::RequestId;
use transcoding::GrpcStatus;

/// The most bytes of an external processor's response body that become a gRPC status message. gRPC
/// libraries refuse metadata over 8 KiB, and percent-encoding may turn one byte into three.
const MESSAGE_MAX: usize = 2 << 10;

impl Rejection {
    /// Returns the gRPC status for this rejection, with shoal's error code and the request id among
    /// its details.
    pub(crate) fn call_status(&self, request_id: &RequestId) -> GrpcStatus {
        self.status_with(&self.detail(), request_id)
    }

    /// Like [`Self::call_status`], with another status message.
    pub(crate) fn status_with(&self, message: &str, request_id: &RequestId) -> GrpcStatus {
        // A processor that answers by itself chooses both the status and the message.
        if let Self::Processor(response) = self
            && let Some(immediate) = ImmediateStatus::from_response(response)
        {
            let body = &response.body()[..response.body().len().min(MESSAGE_MAX)];
            return GrpcStatus::new(immediate.grpc, &String::from_utf8_lossy(body));
        }

        let kind = self.shape();
        let details = CallRejection {
            status: kind.grpc,
            message: &self.detail(),
            code: kind.code.as_str(),
            request_id: request_id.as_str(),
            retry_after: self.retry_after(),
        };
        GrpcStatus::new(kind.grpc.into(), message).with_details(details.encode())
    }
}

/// A response extension with the gRPC status and the `details` of an external processor's
/// `ImmediateResponse`.
#[derive(Clone)]
pub(crate) struct ImmediateStatus {
    /// The gRPC status code for gRPC and Connect callers. They get the body of the processor's
    /// response as the status message.
    pub(crate) grpc: u32,
    /// The processor's `details`, for the access log.
    pub(crate) details: Option<String>,
}

impl ImmediateStatus {
    pub(crate) fn from_response(response: &RefusedResponse) -> Option<&Self> {
        response.extensions().get()
    }
}
