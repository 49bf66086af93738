//! The lookups of a run: which routes have them, their configuration, and the mock service that
//! they ask.
//!
//! Each response follows from the request's number and its person, so the promises know what a
//! lookup must have found without a record of it.

use super::{
    calls::Call,
    endpoint::STORE,
    features::{CACHE, LOOKUP_FEATURES, Names, has_any, with_feature, without_features},
    routes::{Document, Route},
    texts,
};
use crate::rng::SeededRng;
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Response, http::request::Parts};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const LOOKUP_PORT: u16 = 4402;

/// Gives lookups to some routes, in every second run. They have a random stream of their own, so
/// that they change nothing else in the plan of a seed.
pub(super) fn draw(seed: u64, documents: &mut [Document]) {
    let mut rng = SeededRng::named(seed, "lookups");
    if rng.one_in(2) {
        return;
    }

    for document in documents {
        for (slot, route) in document.routes.iter_mut().enumerate() {
            if let Some(route) = route {
                draw_for_route(&mut rng, slot, route);
            }
        }
    }
}

fn draw_for_route(rng: &mut SeededRng, slot: usize, route: &mut Route) {
    for feature in LOOKUP_FEATURES.iter().filter(|_| rng.one_in(2)) {
        // A value of one request in the key would leave the route's cache without hits.
        let spoils_cache = feature.name == "lookup.ticket" && has_any(&route.features, CACHE);

        let more = with_feature(&route.features, feature.name);
        if !spoils_cache && texts::check(slot, &more).is_ok() {
            route.features = more;
        }
    }
}

/// Takes each feature of lookups from all routes, unless `keeps_next` says that it stays.
pub(super) fn leave_out(documents: &mut [Document], mut keeps_next: impl FnMut() -> bool) {
    let names = LOOKUP_FEATURES.iter().map(|feature| feature.name);
    let removed: Names = names.filter(|_| !keeps_next()).collect();

    for route in documents.iter_mut().flat_map(|it| &mut it.routes).flatten() {
        route.features = without_features(&route.features, &removed);
    }
}

/// Returns the lookups that a route may name, and their service, as a fragment like a feature's.
pub(super) fn definitions() -> String {
    format!(
        "[service.$SERVICE-facts]\nendpoints = ['http://{STORE}:{LOOKUP_PORT}']\n{}",
        "[lookup.$SERVICE-verdict]\nservice = '$SERVICE-facts'\n\
         path = '/verdict/{header.x-case}'\nheaders.x-person = '{header.x-person}'\n\
         [lookup.$SERVICE-account]\nservice = '$SERVICE-facts'\npath = '/account'\n\
         headers.x-person = '{header.x-person}'\ncache.ttl = '2s'\n\
         [lookup.$SERVICE-offer]\nservice = '$SERVICE-facts'\nfailure = 'pass'\n\
         path = '/offer/{header.x-case}/{lookup.$SERVICE-account.account.segment}'"
    )
}

/// Whether the route's verdict on this request is no.
pub(super) fn refuses(route: &Route, call: &Call) -> bool {
    route.has("lookup.verdict") && !is_allowed(call.case, call.subject())
}

/// Only some requests of one person are refused, so a verdict that is used twice shows.
fn is_allowed(case: usize, person: Option<&str>) -> bool {
    person != Some("jorg") || case.is_multiple_of(2)
}

pub(super) fn has_offer(case: usize) -> bool {
    !case.is_multiple_of(7)
}

pub(super) fn ticket(case: usize) -> String {
    format!("ticket-{case}")
}

pub(super) fn segment(person: Option<&str>) -> String {
    format!("like-{}", person.unwrap_or("anybody"))
}

pub(super) fn offer(segment: &str) -> String {
    format!("for-those-{segment}")
}

/// Answers a lookup. An account is XML, and all else JSON.
pub(super) async fn answer(head: &Parts) -> hyper::http::Result<Response<Full<Bytes>>> {
    let person = head.headers.get("x-person").and_then(|it| it.to_str().ok());
    let path: Vec<&str> = head.uri.path().split('/').skip(1).collect();
    let case = path.get(1).and_then(|case| case.parse::<usize>().ok());

    // Lookups of different requests overtake each other.
    sleep(Duration::from_millis(case.unwrap_or(1) as u64 % 3 * 20)).await;

    let (content_type, body) = match (&path[..], case) {
        (["verdict", _], Some(case)) => {
            let verdict = json!({ "allow": is_allowed(case, person), "ticket": ticket(case) });
            ("application/json", verdict.to_string())
        }
        (["account"], _) => {
            let account = format!("<account><segment>{}</segment></account>", segment(person));
            ("application/xml", account)
        }
        (["offer", _, segment], Some(case)) if has_offer(case) => {
            let offer = json!({ "name": offer(segment) });
            ("application/json", offer.to_string())
        }
        _ => return Response::builder().status(404).body(Full::default()),
    };

    Response::builder()
        .header("content-type", content_type)
        .body(body.into())
}
