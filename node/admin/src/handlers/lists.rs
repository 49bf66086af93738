//! Admin API handlers that list and search routes and services.

use crate::{
    analysis::upstreams::EndpointCounts,
    exchange::{
        paging::{ListPart, first_by_id},
        query::ListFilter,
        reply::AdminResult,
        request::AdminRequest,
    },
    node::Node,
};
use api::{
    Page,
    configuration::{RouteDescription, ServicePlace, ServiceSummary},
};
use config::{Destination, Route};

impl AdminRequest<'_> {
    pub(crate) fn routes(self) -> AdminResult<Page<RouteDescription>> {
        let (page, filter) = self.query.list(&["search", "service", "names"])?;

        // One more than the limit, to know whether there is a next page.
        let part = routes(self.node, &filter, page.after.as_deref(), page.limit + 1);
        Ok(self.counted_page(part, &page, &filter))
    }

    pub(crate) fn services(self) -> AdminResult<Page<ServiceSummary>> {
        let (page, filter) = self.query.list(&["search", "names"])?;
        let part = services(self.node, &filter, page.after.as_deref(), page.limit + 1);
        Ok(self.counted_page(part, &page, &filter))
    }
}

fn routes(
    node: &Node,
    filter: &ListFilter,
    after: Option<&str>,
    count: usize,
) -> ListPart<RouteDescription> {
    let snapshot = node.snapshot.load();
    let table = snapshot.routing_table();
    let is_found = |route: &Route| {
        let matches = || {
            table
                .with_id(route.id.as_str())
                .iter()
                .any(|each| filter.finds(&each.matcher.match_text))
        };

        filter.is_named(route.id.as_str())
            && (filter.finds(route.id.as_str()) || matches())
            && filter
                .service
                .as_deref()
                .is_none_or(|service| forwards_to(route, service))
    };

    let found: Vec<_> = table.each_once().filter(|route| is_found(route)).collect();
    let all = found.len();
    let items = first_by_id(found, |route| route.id.as_str(), after, count);
    ListPart {
        items: items
            .into_iter()
            .map(|route| (route.id.to_string(), route_description(route)))
            .collect(),
        count: all,
    }
}

fn route_description(route: &Route) -> RouteDescription {
    serde_json::from_value(route.describe()).expect("`config` describes a route with these fields")
}

fn forwards_to(route: &Route, service: &str) -> bool {
    route
        .destinations()
        .into_iter()
        .filter_map(Destination::answering)
        .any(|to| to.name.as_str() == service)
}

fn services(
    node: &Node,
    filter: &ListFilter,
    after: Option<&str>,
    count: usize,
) -> ListPart<ServiceSummary> {
    let (snapshot, now) = (node.snapshot.load(), node.world.now());
    let found: Vec<_> = snapshot
        .services
        .iter()
        .filter(|live| filter.is_named(live.service.name.as_str()))
        .filter(|live| filter.finds(live.service.name.as_str()))
        .collect();
    let all = found.len();
    let items = first_by_id(found, |live| live.service.name.as_str(), after, count)
        .into_iter()
        .map(|live| {
            let EndpointCounts {
                all,
                failing,
                untried,
            } = EndpointCounts::new(live, now);

            let place = &live.service.place;
            let place = ServicePlace {
                file: place.file.display().to_string(),
                line: place.line,
                column: place.column,
            };
            let shown = ServiceSummary {
                name: live.service.name.to_string(),
                place,
                endpoints: all,
                failing,
                untried,
            };
            (live.service.name.to_string(), shown)
        });

    ListPart {
        items: items.collect(),
        count: all,
    }
}
