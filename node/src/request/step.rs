//! Makes a step that waits an ordinary line among the steps of a request.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

/// Runs a step if the request needs it. Otherwise the step costs one comparison. Its future is on the heap, so that it does not add to
/// the size of every request.
#[inline(always)]
pub(super) fn when<F: Future>(is_needed: bool, step: impl FnOnce() -> F) -> OptionalStep<F> {
    // Not `bool::then`, which is not always inlined.
    OptionalStep(if is_needed { Some(Box::pin(step())) } else { None })
}

pub(super) struct OptionalStep<F>(Option<Pin<Box<F>>>);

/// What a step returns.
pub(super) trait StepResult {
    const SKIPPED: Self;
}

impl StepResult for () {
    const SKIPPED: Self = ();
}

impl<E> StepResult for Result<(), E> {
    const SKIPPED: Self = Ok(());
}

impl<F: Future<Output: StepResult>> Future for OptionalStep<F> {
    type Output = F::Output;

    #[inline(always)]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        match &mut self.0 {
            Some(step) => step.as_mut().poll(cx),
            None => Poll::Ready(F::Output::SKIPPED),
        }
    }
}
