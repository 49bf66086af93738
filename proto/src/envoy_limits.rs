//! The messages of Envoy's rate limit service (`envoy.service.ratelimit.v3`).

#[allow(
    unused_qualifications,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "written by prost"
)]
mod messages {
    tonic::include_proto!("envoy.service.ratelimit.v3");
}

pub use messages::*;

/// The gRPC path of `ShouldRateLimit`, the only method of Envoy's rate limit service.
pub const SHOULD_RATE_LIMIT: &str = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit";
