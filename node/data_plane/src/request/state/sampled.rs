//! A request's entry in the sample of recent traffic. Operators try a draft of the configuration
//! against that sample, to see which requests it would treat differently.

use crate::request::environment::RequestEnvironment;
use bodies::{content_head::ContentHead, copy::BodyCopy, shape};
use config::GatewayConfig;
use std::sync::Arc;
use telemetry::request_sample::SampledRequest;

/// A request's entry in the traffic sample, held while its parameters and body are still to be
/// validated.
pub(crate) struct Sampled {
    pub(crate) request: Arc<SampledRequest>,
    /// The body's content headers, until the body is read. `None` if no schema could apply to it.
    pub(crate) body: Option<ContentHead>,
}

impl Sampled {
    /// Returns a watcher that adds the shape of the body, which is its structure without its
    /// values, to the sample. Only the first reader of a body gets one.
    pub(crate) fn shape_taker(
        &mut self,
        environment: &RequestEnvironment,
    ) -> Option<Box<BodyCopy>> {
        let head = self.body.take()?;
        let request = self.request.clone();
        let telemetry = environment.telemetry.clone();

        let copy = BodyCopy::new(shape::SIZE_MAX, &environment.copies.memory, move |body| {
            if let Ok(body) = body
                && let Some(shape) = shape::body_shape(body, &head, request.random_bits)
            {
                telemetry.request_sample.add_shape(&request, shape);
            }
        });
        Some(Box::new(copy))
    }

    /// Records the revision of the configuration that has refused the request.
    pub(crate) fn note_refusal(&self, gateway: &GatewayConfig) {
        self.request
            .refused_in
            .get_or_init(|| gateway.revision.clone());
    }
}
