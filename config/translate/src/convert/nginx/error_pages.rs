//! Converts nginx's `error_page`, whose target may be a fixed response body, a file, or another
//! location.

use super::{
    Converter,
    locations::{Location, Modifier},
    requests::RequestSet,
    syntax::Directive,
};
use crate::convert::toml_text::Keys;
use config_reader::file::choice::PAGE_MAX;
use serde_json::{Map, Value, json};
use std::{path::Path, rc::Rc};

/// The statuses with which shoal itself may answer on any route.
const GATEWAY_STATUSES: [&str; 12] = [
    "400", "403", "405", "408", "413", "414", "416", "429", "500", "502", "503", "504",
];

const NO_OTHER_LOCATION: &str = "shoal cannot pass errors to another location or URL, so they are \
                                 returned with their original status; use `errors` to set a fixed \
                                 body";

/// What an nginx `error_page` directive specifies for one HTTP status.
pub(super) struct Page<'a> {
    pub(super) directive: &'a Directive,
    pub(super) target: &'a str,
    /// What follows `=` in the directive: `Some("200")` for `=200`. A bare `=` gives `Some("")`,
    /// and means that the target decides the status. Without `=`, the error keeps its status.
    pub(super) new_status: Option<&'a str>,
}

/// Returns the `error_page` that is in effect for `status`.
pub(super) fn page_for<'a>(requests: &RequestSet<'a>, status: &str) -> Option<Page<'a>> {
    let directive = requests
        .scope
        .all(&["error_page"])
        .into_iter()
        .find(|page| page.has_arg(status))?;
    let (target, statuses) = directive.args.split_last()?;
    Some(Page {
        directive,
        target,
        new_status: statuses.iter().find_map(|word| word.strip_prefix('=')),
    })
}

impl<'a> Converter<'a> {
    /// Returns the route keys that respond with `status`, with the body of its `error_page` if
    /// there is one.
    pub(super) fn status_keys(&mut self, requests: &RequestSet<'a>, status: u16) -> Keys {
        if let Some(page) = page_for(requests, &status.to_string())
            && let Some(mut respond) = self.page_body(requests, &page)
        {
            let new_status = page
                .new_status
                .and_then(|number| number.parse::<u16>().ok());
            respond["status"] = new_status.unwrap_or(status).into();
            return vec![("respond", respond)];
        }

        vec![("respond", json!({ "status": status }))]
    }

    /// Finds an `error_page STATUS = @name`, and returns the directive and the named location.
    pub(super) fn named_error_page(
        &self,
        requests: &RequestSet<'a>,
        status: &str,
    ) -> Option<(&'a Directive, Rc<Location<'a>>)> {
        let page = page_for(requests, status).filter(|page| page.new_status == Some(""))?;
        Some((page.directive, Rc::clone(self.named.get(page.target)?)))
    }

    /// Returns the error pages by status, for the `errors` key of a route that has `keys`.
    pub(super) fn error_pages(
        &mut self,
        requests: &RequestSet<'a>,
        keys: &Keys,
    ) -> Map<String, Value> {
        // With `proxy_intercept_errors`, the pages also replace the endpoint's responses.
        let intercept = if has_key(keys, "service") {
            requests.scope.enabled("proxy_intercept_errors")
        } else {
            None
        };
        if let Some(intercept) = intercept {
            self.ledger.converted(&intercept.origin);
        }
        let intercepts = intercept.is_some();

        let statuses = requests
            .scope
            .all(&["error_page"])
            .into_iter()
            .flat_map(|page| &page.args)
            .filter(|word| word.parse::<u16>().is_ok());

        let mut pages = Map::new();
        for status in statuses {
            if let Some(page) = self.page_for_route(requests, keys, status, intercepts) {
                pages.insert(status.clone(), page);
            }
        }

        if !intercepts {
            merge_server_errors(&mut pages);
        }

        pages
    }

    /// Returns the entry of `errors` for `status` on a route that has `keys`. `None` if the route
    /// needs none, or if the page cannot be converted.
    fn page_for_route(
        &mut self,
        requests: &RequestSet<'a>,
        keys: &Keys,
        status: &str,
        intercepts: bool,
    ) -> Option<Value> {
        let page = page_for(requests, status)?;
        let origin = &page.directive.origin;

        // 497 is nginx's internal status for plain HTTP on a TLS port.
        if status == "497" {
            self.ledger.differs(
                origin,
                "plain HTTP requests to a TLS port receive no response",
            );
            return None;
        }

        // With `auth_request`, the page for 401 becomes the `login` key of the provider.
        let is_login = status == "401"
            && requests.scope.enabled("auth_request").is_some()
            && self.login_url(requests).is_some();
        let can_occur = intercepts || may_answer_itself(keys, status);
        if is_login || !can_occur {
            return None;
        }

        let mut body = self.page_body(requests, &page)?;
        if self.changes_status(&page, status) {
            self.ledger
                .differs(origin, "error responses keep their original status code");
        }
        if intercepts {
            body["endpoint"] = true.into();
        }

        Some(body)
    }

    /// Whether nginx sends the page for `status` with another status.
    fn changes_status(&self, page: &Page<'a>, status: &str) -> bool {
        match page.new_status {
            None => false,
            // With a bare `=`, the status stays only if the target has `return` with the same one.
            Some("") => {
                let location = self.location_of(page.target);
                let return_step =
                    location.and_then(|location| location.scope.own_block().one("return"));
                return_step.is_none_or(|return_step| return_step.arg(0) != status)
            }
            Some(new_status) => new_status != status,
        }
    }

    /// Converts the content of an error page into `body` with `content_type`, or into `file`.
    fn page_body(&mut self, requests: &RequestSet<'a>, page: &Page<'a>) -> Option<Value> {
        let origin = &page.directive.origin;
        let Some(at_page) = self.in_page_location(requests, page) else {
            self.ledger.lost(origin, NO_OTHER_LOCATION);
            return None;
        };

        let return_step = at_page.scope.own_block().one("return");

        // A `return` with a text that is not the URL of a redirect.
        if let Some(return_step) = return_step
            && !return_step.arg(1).is_empty()
            && !return_step.arg(0).starts_with('3')
        {
            self.ledger.converted(origin);
            return Some(self.body_of_return(&at_page, return_step));
        }

        let serves_files =
            return_step.is_none() && at_page.pass.is_none() && page.target.starts_with('/');
        let file = if serves_files {
            page_file(requests, &at_page, page.target)
        } else {
            None
        };
        let Some(file) = file else {
            self.ledger.lost(origin, NO_OTHER_LOCATION);
            return None;
        };

        self.body_from_file(requests, &at_page, page, &file)
    }

    /// Converts an error `page` that is served from `file`. `at_page` has the requests within the
    /// page's location.
    fn body_from_file(
        &mut self,
        requests: &RequestSet<'a>,
        at_page: &RequestSet<'a>,
        page: &Page<'a>,
        file: &str,
    ) -> Option<Value> {
        let origin = &page.directive.origin;

        // shoal would not start with a page that it cannot load, so such a page is left out.
        let is_usable = self.source.read(Path::new(file)).is_ok_and(|content| {
            content.len() <= PAGE_MAX && std::str::from_utf8(&content).is_ok()
        });
        if !is_usable {
            self.ledger.differs(
                origin,
                &format!(
                    "{file} is not a readable text file of up to 256 KiB on this machine, so \
                     shoal's default error body is used; see `errors`"
                ),
            );
            return None;
        }

        self.ledger.converted(origin);
        if added_headers_id(at_page) != added_headers_id(requests) {
            self.ledger.differs(
                origin,
                "the error page is served with the headers of this location, not those of its own \
                 location",
            );
        }

        Some(json!({ "file": file }))
    }

    /// Returns `requests` as they enter the location of an error page. `None` if there is none, or
    /// if it has an `if` or a `rewrite`. Those of the server itself do not count.
    fn in_page_location(
        &self,
        requests: &RequestSet<'a>,
        page: &Page<'a>,
    ) -> Option<RequestSet<'a>> {
        let location = self.location_of(page.target)?;
        let own_block = location.scope.own_block();
        let has_steps = own_block.one("if").is_some() || own_block.one("rewrite").is_some();
        if has_steps && location.modifier != Modifier::Server {
            return None;
        }

        Some(requests.in_location(&location))
    }
}

fn has_key(keys: &Keys, wanted: &str) -> bool {
    keys.iter().any(|(key, _)| *key == wanted)
}

/// Whether shoal, rather than an endpoint, may answer with `status` on a route that has `keys`.
fn may_answer_itself(keys: &Keys, status: &str) -> bool {
    match status {
        "401" => has_key(keys, "auth"),
        "404" => {
            let has_fallback = keys
                .iter()
                .any(|(key, files)| *key == "files" && files.get("fallback").is_some());
            has_key(keys, "files") && !has_fallback && !has_key(keys, "service")
        }
        _ => GATEWAY_STATUSES.contains(&status),
    }
}

/// Writes one page as `5xx` if 500, 502, 503 and 504 all have it.
fn merge_server_errors(pages: &mut Map<String, Value>) {
    let Some(page) = pages.get("500").cloned() else {
        return;
    };

    let is_shared = ["502", "503", "504"]
        .iter()
        .all(|status| pages.get(*status) == Some(&page));
    if is_shared {
        pages.retain(|status, other| !(status.starts_with('5') && *other == page));
        pages.insert("5xx".into(), page);
    }
}

/// Identifies the set of `add_header` directives in effect. They all come from one block, so the
/// serial number of the first is enough.
fn added_headers_id(requests: &RequestSet<'_>) -> Option<usize> {
    let headers = requests.scope.all(&["add_header"]);
    headers.first().map(|first| first.origin.serial)
}

/// Returns the path of the file that is served for the error page `target`. `at_page` has the
/// requests within the page's location. Returns `None` if the path is not fixed, or if that
/// location restricts access in a way that the failing location does not.
fn page_file(requests: &RequestSet<'_>, at_page: &RequestSet<'_>, target: &str) -> Option<String> {
    for name in ["deny", "auth_basic", "auth_request"] {
        if let Some(guard) = at_page.scope.enabled(name)
            && requests
                .scope
                .one(name)
                .is_none_or(|outer| outer.origin != guard.origin)
        {
            return None;
        }
    }

    let root = *at_page.scope.all(&["root", "alias"]).first()?;
    let below_root = if root.name() == "root" {
        target
    } else {
        target.strip_prefix(at_page.location.start.as_deref()?)?
    };

    let file = format!("{}{below_root}", at_page.resolve(root.arg(0))).replace("//", "/");
    (!file.contains(['$', '?'])).then_some(file)
}
