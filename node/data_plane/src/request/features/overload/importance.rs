//! Determines a request's importance, which is its priority for load shedding.

use crate::request::state::head::KeyInputs;
use config::Importance;
use http::HeaderName;
use strum::VariantArray;

const X_IMPORTANCE: HeaderName = HeaderName::from_static("x-importance");

/// Returns the importance of a request: what the route gives the caller's plan, or less if
/// `X-Importance` asks for that.
pub(crate) fn importance(request: &KeyInputs<'_>) -> Importance {
    let given = request.route.importance.for_plan(request.plan().as_deref());
    let asked = request
        .headers
        .get_all(X_IMPORTANCE)
        .iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .filter_map(parse);

    asked.fold(given, Importance::min)
}

#[inline(always)]
fn parse(word: &[u8]) -> Option<Importance> {
    let word = word.trim_ascii();
    Importance::VARIANTS
        .iter()
        .copied()
        .find(|known| word.eq_ignore_ascii_case(known.as_str().as_bytes()))
}
