//! Finds a value that a route needs from its lookups, for the request or for a cache tag, and does
//! not have. Leaving it out could, for example, take a filter by tenant off a query.

use super::request::is_header_value;
use crate::request::{
    features::conditions::Request,
    rejection::{Rejection, ValueRefusal},
    state::{admitted::AdmittedRequest, facts::RequestFacts, lookup_results::LookupResults},
    values::template_context::TemplateContext,
};
use config::{Expression, RequestRewrite, SetIn, ValueTemplate, ValueTemplatePart};
use http::request::Parts;

pub(super) struct Missing<'a> {
    pub(super) value: &'a ValueTemplatePart,
    pub(super) rejection: Rejection,
}

pub(super) fn first_missing<'a>(
    admitted: &AdmittedRequest<'a>,
    parts: &Parts,
    facts: &impl RequestFacts,
) -> Option<Missing<'a>> {
    let values = Values {
        results: admitted.checked.lookups()?,
        request: Request {
            live: admitted.live_route,
            checked: &admitted.checked,
            parts,
            identity: admitted.identity.as_deref(),
        },
        facts,
    };

    let route = &admitted.live_route.route;
    let of_fallbacks = route.fallbacks().iter().map(|fallback| &fallback.request);
    let rewrites = of_fallbacks.chain([&*route.request]);
    let of_cache = route.cache.iter().flat_map(|cache| &cache.tags);
    let tags = route.purge.iter().chain(of_cache);

    rewrites
        .flat_map(RequestRewrite::set_templates)
        .chain(tags.map(|tag| (tag, SetIn::Text)))
        .find_map(|(template, place)| values.missing_in(template, place))
}

struct Values<'a, F> {
    results: &'a LookupResults,
    request: Request<'a>,
    facts: &'a F,
}

impl<F: RequestFacts> Values<'_, F> {
    fn missing_in<'t>(&self, template: &'t ValueTemplate, place: SetIn) -> Option<Missing<'t>> {
        let parts = &template.0;
        let mut needed = parts.iter().filter(|part| self.is_needed(part, place));
        if let Some(value) = needed.clone().find(|part| self.lacks(part, place)) {
            let rejection = Rejection::LookupFailed;
            return Some(Missing { value, rejection });
        }

        // Without another of its parts, the whole would be left out, and the lookup's value with it.
        if parts.len() == 1 || needed.next().is_none() {
            return None;
        }
        let others = TemplateContext {
            route: &self.request.live.route,
            checked: self.request.checked,
            identity: self.request.identity,
            request_id: self.facts.request_id(),
        };
        let is_rendered = match place {
            SetIn::Header => others.header_of_template(template).is_some(),
            _ => others.render(template).is_some(),
        };
        if is_rendered {
            return None;
        }

        let mut of_request = parts.iter().filter(|part| !is_literal_or_lookup(part));
        let absent = of_request.clone().find(|part| others.part(part).is_none());
        let value = absent.or(of_request.next())?;
        let refusal = match absent {
            Some(_) => ValueRefusal::Missing(value.clone()),
            None => ValueRefusal::NoSegment(value.clone()),
        };

        let rejection = refusal.into();
        Some(Missing { value, rejection })
    }

    /// Whether a part reads lookups, and the request must not go on without it. Only a header is
    /// left out for a lookup that has failed and may.
    fn is_needed(&self, part: &ValueTemplatePart, place: SetIn) -> bool {
        let counts = |name: &str| place != SetIn::Header || self.results.whole(name).is_some();
        match part {
            ValueTemplatePart::Lookup(field) => counts(&field.lookup),
            ValueTemplatePart::Computed(expression) => {
                expression.reads_lookups() && expression.lookups().all(|name| counts(name))
            }
            _ => false,
        }
    }

    fn lacks(&self, part: &ValueTemplatePart, place: SetIn) -> bool {
        match part {
            ValueTemplatePart::Lookup(field) if place == SetIn::Json => {
                matches!(self.results.json(field), None | Some("null" | "\"\""))
            }
            ValueTemplatePart::Lookup(field) => match self.results.text(field) {
                Some(text) => text.is_empty() || !fits(&text, place),
                None => true,
            },
            ValueTemplatePart::Computed(expression) => {
                match self
                    .request
                    .run(expression, self.facts, Expression::required_text)
                {
                    Ok(text) => text.is_some_and(|text| !fits(&text, place)),
                    Err(_) => true,
                }
            }
            _ => false,
        }
    }
}

fn fits(text: &str, place: SetIn) -> bool {
    place != SetIn::Header || is_header_value(text)
}

fn is_literal_or_lookup(part: &ValueTemplatePart) -> bool {
    matches!(
        part,
        ValueTemplatePart::Literal(_) | ValueTemplatePart::Lookup(_)
    )
}
