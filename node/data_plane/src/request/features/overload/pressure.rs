//! Refuses requests by their importance while the node itself is overloaded.

use super::retry_after;
use crate::request::{rejection::Rejection, state::context::RequestContext};
use config::Importance;
use live::pressure::{Pressure, PressureStep};

#[inline]
pub(crate) fn admit(
    context: &RequestContext,
    importance: impl FnOnce() -> Importance,
) -> Result<(), Rejection> {
    let pressure = context.connection.environment.pressure.load();
    if pressure.is_calm() {
        Ok(())
    } else {
        admit_under(pressure, context, importance())
    }
}

#[cold]
fn admit_under(
    pressure: Pressure,
    context: &RequestContext,
    importance: Importance,
) -> Result<(), Rejection> {
    let connection = &context.connection;
    let world = context.world();
    if !pressure.step().refuses(importance, world.random_u64()) {
        return Ok(());
    }
    connection.environment.pressure.count_refused_request();

    // When memory is so short that even normal requests are refused, their connections are closed
    // too. Connections may be what fills the memory, and callers that retry would keep them open
    // for ever.
    if pressure.memory >= PressureStep::NORMAL && importance >= Importance::Normal {
        if context.is_h1() {
            connection.timer.close_after_response()
        } else {
            connection.timer.request_shutdown()
        }
    }

    Err(Rejection::NodeOverloaded(retry_after(world.random_u64())))
}
