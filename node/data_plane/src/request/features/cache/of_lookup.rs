//! Answers the request of a `[lookup.NAME]` from the response cache.
//!
//! Its key is all that the lookup sends of the caller: path, query and headers. Callers that the
//! service cannot tell apart share a response, on whichever route.

use super::{
    find_or_fetch_under,
    key::{is_cut_off, named_tags, public_host, template_context},
};
use crate::request::{
    rejection::Rejection,
    state::{
        admitted::AdmittedRequest, context::RequestContext, prepared::PreparedForward,
        response_body::ResponseBody,
    },
};
use cache::fetches::FetchKey;
use config::LookupConfig;
use http::Response;

/// Returns `None` if the lookup has to be sent without the cache. `admitted` is the caller's
/// request, and `context` that of the lookup.
pub(crate) async fn answer_lookup(
    lookup: &LookupConfig,
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) -> Result<Option<Response<ResponseBody>>, Rejection> {
    let environment = &context.connection.environment;
    let Some(route) = &forward.to.route.cache else {
        return Ok(None);
    };
    if is_cut_off(&context.snapshot.gateway, || environment.region_silence()) {
        return Ok(None);
    }

    let request = &forward.request;
    let mut writer = environment.cache.secret.load().writer();
    writer
        .add(route.settings_for(forward.to.service()).to_le_bytes())
        .add(request.path.as_str());
    for (name, _) in &lookup.request.headers.set {
        writer.add(name).add_list(request.headers.get_all(name));
    }

    // Otherwise a response would have only the tags of its first caller, and outlast the purge of
    // another's.
    let template = template_context(admitted, context.request_id());
    for tag in &route.policy.tags {
        let Some(tag) = template.render(tag) else {
            // No purge would find a response that lacks a tag.
            return Ok(None);
        };
        writer.add(tag);
    }

    let key = FetchKey {
        key: writer.finish(),
        needs_public: false,
        unknown_headers: None,
        is_per_caller: false,
    };

    let sent = |_: &RequestContext| request.headers.clone();
    let tags = |context: &RequestContext| {
        let template = template_context(admitted, context.request_id());
        let host = public_host(&admitted.checked);
        let named = named_tags(route, &template, &host, lookup.place.document());
        route.tags.iter().copied().chain(named).collect()
    };
    let answered = find_or_fetch_under(key, forward, admitted, route, sent, tags, context).await;

    if let Some(outcome) = context.report.cache {
        let result = outcome.result;
        route.metrics.count_result(result as usize, result.as_str());
    }
    answered
}
