//! Converts nginx's `error_page`, whose target may be a fixed response body, a file, or another
//! location.

use super::{
    Converter,
    locations::{Location, Modifier},
    requests::RequestSet,
    syntax::Directive,
};
use crate::convert::toml_text::Keys;
use config::file::choice::PAGE_MAX;
use serde_json::{Map, Value, json};
use std::{path::Path, rc::Rc};

/// What an nginx `error_page` directive specifies for one HTTP status.
pub(super) struct Page<'a> {
    pub(super) directive: &'a Directive,
    pub(super) target: &'a str,
    /// The status after `=` in `error_page`. If it is empty, the target decides the status.
    pub(super) new_status: Option<&'a str>,
}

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
    pub(super) fn status(&mut self, requests: &RequestSet<'a>, status: u16) -> Keys {
        let page = page_for(requests, &status.to_string());
        let mut respond = page
            .as_ref()
            .and_then(|page| self.page_body(requests, page))
            .unwrap_or_else(|| json!({}));
        let new_status = if respond == json!({}) {
            None
        } else {
            page.and_then(|page| page.new_status?.parse().ok())
        };
        respond["status"] = new_status.unwrap_or(status).into();

        vec![("respond", respond)]
    }

    /// Returns the `error_page` for a status and the named location that answers in its place.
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
        let has = |wanted: &str| keys.iter().any(|(key, _)| *key == wanted);
        let intercepts = has("service")
            && requests
                .scope
                .enabled("proxy_intercept_errors")
                .inspect(|it| self.ledger.converted(&it.origin))
                .is_some();

        let has_fallback = keys.iter().any(|(key, files)| {
            *key == "files" && (has("service") || files.get("fallback").is_some())
        });
        let mut pages = Map::new();
        for status in requests
            .scope
            .all(&["error_page"])
            .iter()
            .flat_map(|page| &page.args)
            .filter(|word| word.parse::<u16>().is_ok())
        {
            let Some(page) = page_for(requests, status) else {
                continue;
            };

            let can_occur = match &**status {
                // The provider has it as `login`.
                "401"
                    if requests.scope.enabled("auth_request").is_some()
                        && self.login(requests).is_some() =>
                {
                    false
                }
                "401" => has("auth") || intercepts,
                "404" => intercepts || has("files") && !has_fallback,
                "497" => {
                    self.ledger.differs(
                        &page.directive.origin,
                        "plain HTTP on a port for TLS gets no answer",
                    );
                    false
                }
                _ => {
                    intercepts
                        || [
                            "400", "403", "405", "408", "413", "414", "416", "429", "500", "502",
                            "503", "504",
                        ]
                        .contains(&&**status)
                }
            };

            let Some(mut body) = can_occur.then(|| self.page_body(requests, &page)).flatten()
            else {
                continue;
            };

            if page.new_status.is_some_and(|new| {
                new != status && !(new.is_empty() && self.returns(&page, status))
            }) {
                self.ledger
                    .differs(&page.directive.origin, "errors keep their status");
            }

            if intercepts {
                body["endpoint"] = true.into();
            }
            pages.insert(status.clone(), body);
        }

        let are_alike = ["502", "503", "504"].iter().all(|status| {
            pages
                .get(*status)
                .is_some_and(|it| Some(it) == pages.get("500"))
        });
        if are_alike && !intercepts {
            let page = pages["500"].clone();
            pages.retain(|status, own| !status.starts_with('5') || *own != page);
            pages.insert("5xx".into(), page);
        }

        pages
    }

    fn returns(&self, page: &Page<'a>, status: &str) -> bool {
        self.location_of(page.target).is_some_and(|it| {
            it.scope
                .own()
                .one("return")
                .is_some_and(|it| it.arg(0) == status)
        })
    }

    /// Converts the content of an error page into `body` with `content_type`, or into `file`.
    fn page_body(&mut self, requests: &RequestSet<'a>, page: &Page<'a>) -> Option<Value> {
        let origin = &page.directive.origin;
        let location = self.location_of(page.target).filter(|it| {
            ["if", "rewrite"]
                .iter()
                .all(|name| it.scope.own().one(name).is_none() || it.modifier == Modifier::Server)
        });

        let inner = location.map(|location| requests.in_location(&location));
        let returning = inner.as_ref().and_then(|it| it.scope.own().one("return"));
        if let Some((inner, returning)) = inner
            .as_ref()
            .zip(returning)
            .filter(|(_, it)| !it.arg(1).is_empty() && !it.arg(0).starts_with('3'))
        {
            self.ledger.converted(origin);
            return Some(self.body(inner, returning));
        }

        let added = |requests: &RequestSet<'a>| {
            requests
                .scope
                .all(&["add_header"])
                .first()
                .map(|first| first.origin.serial)
        };

        let has_other_headers = inner
            .as_ref()
            .is_some_and(|inner| added(inner) != added(requests));
        let is_file = |inner: &RequestSet<'a>| {
            returning.is_none() && inner.pass.is_none() && page.target.starts_with('/')
        };

        let Some(file) = inner
            .filter(is_file)
            .and_then(|inner| self.page_file(requests, &inner, page.target))
        else {
            self.ledger.lost(
                origin,
                "an error does not lead to another location, and keeps its status; \
                 `errors` can give it a fixed body",
            );
            return None;
        };

        // shoal does not start without a file that its configuration names.
        let content = self.source.read(Path::new(&file)).ok();
        if !content.is_some_and(|content| {
            content.len() <= PAGE_MAX && std::str::from_utf8(&content).is_ok()
        }) {
            self.ledger.differs(
                origin,
                &format!(
                    "{file} is not text of up to 256 KiB on this machine, so errors have shoal's \
                     body; see `errors`"
                ),
            );
            return None;
        }

        self.ledger.converted(origin);
        if has_other_headers {
            self.ledger.differs(
                origin,
                "the page has the headers of this location, and not of its own",
            );
        }

        Some(json!({ "file": file }))
    }

    /// Returns the path of the file that the location `inner` serves for the error page `target`.
    /// Returns `None` if the path is not fixed, or if `inner` restricts access in a way that the
    /// failing location does not.
    fn page_file(
        &mut self,
        requests: &RequestSet<'a>,
        inner: &RequestSet<'a>,
        target: &str,
    ) -> Option<String> {
        let root = *inner.scope.all(&["root", "alias"]).first()?;
        let guarding = ["deny", "auth_basic", "auth_request"];
        let is_guarded_alike = guarding.iter().all(|name| {
            inner.scope.enabled(name).is_none_or(|own| {
                requests
                    .scope
                    .one(name)
                    .is_some_and(|it| it.origin == own.origin)
            })
        });

        let below = if root.name() == "root" {
            target
        } else {
            target.strip_prefix(inner.location.start.as_deref()?)?
        };
        let file = format!("{}{below}", inner.resolve(root.arg(0))).replace("//", "/");
        (is_guarded_alike && !file.contains(['$', '?'])).then_some(file)
    }
}
