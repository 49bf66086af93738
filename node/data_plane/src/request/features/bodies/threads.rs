//! Runs work on a body at once if it is quick, and otherwise on another thread.

use crate::request::state::context::RequestContext;
use bodies::{
    fault::BodyFault,
    work::{BodyWork, WorkedBody},
};
use bytes::Bytes;
use cluster::offload;

/// The longest body that is processed on a worker thread, in bytes.
const QUICK_BODY_MAX: usize = 64 << 10;

/// Runs a route's checks and edits of a body.
pub(super) async fn run_body_work(
    work: BodyWork,
    context: &RequestContext,
) -> Result<WorkedBody, BodyFault> {
    if let Some(worked) = work.run_quickly() {
        return worked;
    }
    run_on_thread(move || work.run(), context).await
}

/// Runs slow work on a body in another thread, so that it does not block a worker. At most
/// `THREADS_MAX` run at once.
pub(crate) async fn run_on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
    context: &RequestContext,
) -> T {
    let threads = context.connection.environment.bodies.threads.clone();
    let permit = threads.acquire_owned().await;

    // The thread holds the permit, so that it counts until the work is done even if the caller
    // disconnects and this future is dropped.
    offload(&**context.world(), move || {
        let result = work();
        drop(permit);
        result
    })
    .await
}

/// Runs work whose time grows with the body: at once for a short one, and otherwise on another
/// thread.
pub(crate) async fn work_on<T: Send + 'static>(
    body: Bytes,
    work: impl FnOnce(&[u8]) -> T + Send + 'static,
    context: &RequestContext,
) -> T {
    if body.len() <= QUICK_BODY_MAX {
        work(&body)
    } else {
        run_on_thread(move || work(&body), context).await
    }
}
