//! Converts the nginx directives that serve static files: `root`, `alias`, `index` and `try_files`.

use super::{
    Converter, error_pages::page_for, locations::Location, requests::RequestSet, syntax::Directive,
    values::has_capture,
};
use crate::convert::toml_text::{Keys, text};
use serde_json::{Value, json};
use std::rc::Rc;

impl<'a> Converter<'a> {
    /// Converts a location that serves static files into route keys. Also returns the `RequestSet`
    /// (requests and directives in effect) whose settings the route gets: that of the named
    /// location, if its service shares the route.
    pub(super) fn files(
        &mut self,
        requests: &RequestSet<'a>,
        try_files: Option<&'a Directive>,
        guards: &Keys,
    ) -> (RequestSet<'a>, Keys) {
        let by_name =
            try_files.and_then(|it| Some((it, Rc::clone(self.named.get(&**it.args.last()?)?))));
        let behind = by_name
            .or_else(|| self.named_error_page(requests, "404"))
            .and_then(|(by, named)| self.behind_files(requests, by, &named, guards));

        let Some(root) = requests.scope.all(&["root", "alias"]).first().copied() else {
            // The nginx of ingress-nginx has no files either.
            if let Some(directive) = requests.location.directive
                && behind.is_none()
                && !self.is_for_ingress
            {
                self.ledger.differs(
                    &directive.origin,
                    "it has no `root`, and shoal has no default directory",
                );
            }

            return behind.unwrap_or_else(|| (requests.clone(), self.status(requests, 404)));
        };

        let is_tried = try_files.is_none_or(|it| it.has_arg("$uri"));
        let path_change = |keys: &Keys| {
            keys.iter()
                .filter(|(key, _)| ["request.path", "request.strip_prefix"].contains(key))
                .cloned()
                .collect::<Keys>()
        };

        let found = self.directory(requests, root).filter(|(_, change)| {
            behind
                .as_ref()
                .is_none_or(|(_, keys)| is_tried && path_change(keys) == *change)
        });
        let Some((directory, change)) = found else {
            match behind {
                Some(_) => self.ledger.lost(
                    &try_files.unwrap_or(root).origin,
                    "`files` cannot say which file this is, so the service gets all requests",
                ),
                None => self
                    .ledger
                    .close_always(&root.origin, "`files` cannot say which file this is"),
            }

            return behind.unwrap_or_else(|| (requests.clone(), Keys::new()));
        };

        self.ledger.differs(
            &root.origin,
            "a directory without an index counts as missing, as do names that begin with a dot",
        );
        self.ledger.differs(
            &root.origin,
            "files have shoal's content types, and `application/octet-stream` in place of \
             `default_type`",
        );

        let mut files = json!({ "folder": text(&directory) });
        let index = self.index(requests, try_files, root, guards);
        if index != "index.html" {
            files["index"] = index.into();
        }

        let mut headers = behind
            .as_ref()
            .map(|(behind, _)| self.file_headers(requests, behind))
            .unwrap_or_default();
        headers.extend(
            self.type_of_all_files(requests)
                .map(|content_type| ("content-type".into(), content_type.into())),
        );

        if !headers.is_empty() {
            files["headers"] = headers.into();
        }
        if behind.is_some() {
            files["other_methods"] = "refuse".into();
        }

        if let Some(precompressed) = requests
            .scope
            .enabled("gzip_static")
            .or(requests.scope.enabled("brotli_static"))
        {
            self.ledger.converted(&precompressed.origin);
            files["precompressed"] = true.into();
        }

        if let Some(try_files) = try_files {
            self.try_files(requests, try_files, root, guards, &mut files);
        }

        if let Some(page) = page_for(requests, "404").filter(|page| {
            behind.is_none() && page.new_status == Some("200") && page.target.starts_with('/')
        }) {
            self.ledger.converted(&page.directive.origin);
            self.fallback(
                requests,
                (page.directive, page.target),
                root,
                guards,
                &mut files,
            );
        }

        let files = vec![(
            "files",
            if files.as_object().is_some_and(|it| it.len() == 1) {
                files["folder"].take()
            } else {
                files
            },
        )];

        match behind {
            Some((behind, keys)) => (behind, [files, keys].concat()),
            None => (requests.clone(), [files, change].concat()),
        }
    }

    /// Converts `root` or `alias` into a directory, and the route keys that give the path of a file
    /// within it.
    fn directory(&mut self, requests: &RequestSet<'a>, root: &Directive) -> Option<(String, Keys)> {
        let mut directory = requests.resolve(root.arg(0));
        let mut path = requests.path();
        if root.name() == "alias" {
            requests.location.scope.own().one("alias")?;
            let whole = requests
                .location
                .start
                .as_ref()
                .map_or(Some(directory.clone()), |start| {
                    Some(format!("{directory}{}", path.strip_prefix(start)?))
                })?;

            let is_directory = requests.location.start.is_some()
                && has_capture(&whole)
                && !has_capture(&directory);
            let end = if is_directory {
                directory.trim_end_matches('/').len()
            } else {
                whole[..whole
                    .find("{rest}")
                    .or(whole.find("{g"))
                    .unwrap_or(whole.len())]
                    .rfind('/')?
            };

            path = format!("/{}", whole[end..].trim_start_matches('/'));
            directory = whole[..end].into();
        }

        let change = self.target_keys(requests, root, &path, true)?;
        (!directory.contains("$(") && !has_capture(&directory)).then_some((directory, change))
    }

    /// Returns the content type that a location gives all its files, if any. With `types { }`, all
    /// files have the `default_type`, which keeps browsers from running uploads. An `include` of
    /// `mime.types` counts as a `types` with an argument.
    fn type_of_all_files(&mut self, requests: &RequestSet<'a>) -> Option<&'a str> {
        let tables = requests.scope.all(&["types"]);

        // A table in `http` adds to the usual one, also where the file that includes that is not
        // converted.
        let is_usual = |table: &&Directive| {
            !table.args.is_empty()
                || !table.block.is_empty()
                    && self
                        .http
                        .own()
                        .all("types")
                        .iter()
                        .any(|it| it.origin == table.origin)
        };

        let first = tables.first()?;
        if tables.iter().any(is_usual) {
            return None;
        }

        let mut entries = tables.iter().flat_map(|table| &table.block).peekable();
        if entries.peek().is_none() {
            self.ledger.converted(&first.origin);
            let default = requests
                .scope
                .one("default_type")
                .inspect(|it| self.ledger.converted(&it.origin));
            return Some(default.map_or("text/plain", |it| it.arg(0)));
        }

        if !entries.any(|entry| {
            ["include", "types"].contains(&entry.name())
                || entry.name() == "text/html" && entry.has_arg("html")
        }) {
            self.ledger.close(
                &first.origin,
                "shoal would serve pages that this table keeps browsers from running; \
                 set `content-type`",
            );
        }

        None
    }

    /// Returns the name of the index file of a directory, or an empty string if there is none.
    fn index(
        &mut self,
        requests: &RequestSet<'a>,
        try_files: Option<&Directive>,
        root: &Directive,
        guards: &Keys,
    ) -> &'a str {
        let index = requests
            .scope
            .one("index")
            .inspect(|index| self.ledger.converted(&index.origin));
        if let Some(index) = index.filter(|index| {
            index.args.len() > 1 && index.args.iter().any(|name| !name.starts_with("index.htm"))
        }) {
            self.ledger.differs(&index.origin, "only one name is tried");
        }

        let name = index
            .filter(|index| !index.has_arg("index.html"))
            .map_or("index.html", |index| index.arg(0));
        let start = requests.paths.start();
        let top = if start.ends_with('/') {
            start.into()
        } else {
            format!("{start}/")
        };

        let directories: Vec<String> = [format!("{top}folder/"), top]
            .into_iter()
            .filter(|directory| requests.paths.contains(directory))
            .collect();

        if directories.is_empty()
            || try_files.is_some_and(|it| {
                !it.args
                    .iter()
                    .any(|tried| *tried == "$uri/" || *tried == format!("$uri/{name}"))
            })
        {
            return "";
        }

        // nginx looks the index up among the locations again.
        let own = requests.location.directive.map(|it| &it.origin);
        let exact = self
            .locations
            .iter()
            .map(|it| it.paths.start().to_string())
            .filter(|path| path.starts_with(start) && path.ends_with(name));

        let paths: Vec<String> = exact
            .chain(
                directories
                    .iter()
                    .map(|directory| format!("{directory}{name}")),
            )
            .collect();

        if paths
            .iter()
            .all(|path| self.serves_alike(requests, path, root, guards))
        {
            let below = |it: &Rc<Location<'a>>| {
                format!("{}/{name}", it.paths.start().trim_end_matches('/'))
            };

            let deeper: Vec<String> = self
                .locations
                .iter()
                .map(below)
                .filter(|path| path.starts_with(start))
                .collect();

            let is_own_directory = |path: &str, all: &Self| {
                all.location_of(&path[..path.len() - name.len()])
                    .is_some_and(|it| it.directive.map(|it| &it.origin) == own)
            };

            if deeper.iter().any(|path| {
                is_own_directory(path, self) && !self.serves_alike(requests, path, root, guards)
            }) {
                self.ledger.differs(
                    &index.unwrap_or(root).origin,
                    "a directory whose index belongs to another location counts as missing",
                );
            }

            return name;
        }

        self.ledger.lost(
            &index.unwrap_or(root).origin,
            "directories get no index here, because another location has that file",
        );

        ""
    }

    /// Whether the nginx location that handles `path` serves the same file as the current location
    /// would, to all callers that the current one admits.
    fn serves_alike(
        &mut self,
        requests: &RequestSet<'a>,
        path: &str,
        root: &Directive,
        guards: &Keys,
    ) -> bool {
        let origin = |location: &Location<'a>| location.directive.map(|it| &it.origin);
        let Some(other) = self
            .location_of(path)
            .filter(|other| origin(other) != origin(&requests.location))
        else {
            return true;
        };

        let has_steps = ["return", "rewrite", "if", "internal", "limit_except"]
            .iter()
            .any(|name| other.scope.own().one(name).is_some());
        let has_same_root = other
            .scope
            .all(&["root", "alias"])
            .first()
            .is_some_and(|it| it.args == root.args);

        let is_open =
            other.closed.is_empty() && other.scope.blocks().all(|block| block.closed.is_empty());
        let is_plain = other.pass().is_none() && !has_steps && has_same_root && is_open;
        is_plain
            && self
                .guards(&requests.in_location(&other))
                .is_some_and(|it| it.is_empty() || it == *guards)
    }

    fn try_files(
        &mut self,
        requests: &RequestSet<'a>,
        directive: &Directive,
        root: &Directive,
        guards: &Keys,
        files: &mut Value,
    ) {
        self.ledger.converted(&directive.origin);
        let mut tried: Vec<&str> = directive.args.iter().map(String::as_str).collect();
        tried.pop_if(|last| *last == "=404" || self.named.contains_key(*last));
        let fallback = tried.pop_if(|last| last.starts_with('/') && !last.contains(['$', '?']));
        let is_known = |it: &str| {
            it.strip_prefix("$uri")
                .is_some_and(|end| !end.contains('$'))
        };

        let fixed = tried
            .extract_if(.., |it| it.starts_with('/') && !it.contains('$'))
            .count();
        if !tried.contains(&"$uri") || !tried.iter().all(|it| is_known(it)) {
            return self.ledger.close(
                &directive.origin,
                "only `$uri`, extensions after it, and a file or a named location are understood",
            );
        }

        if fixed > 0 {
            self.ledger.lost(
                &directive.origin,
                "a file that answers for all paths while it exists is not looked for",
            );
        }

        let endings: Vec<&str> = tried
            .iter()
            .map(|it| &it["$uri".len()..])
            .filter(|ending| ending.starts_with('.'))
            .collect();
        if !endings.is_empty() {
            files["endings"] = endings.into();
        }

        if tried.iter().any(|it| it.starts_with("$uri/i")) && !tried.contains(&"$uri/") {
            self.ledger.differs(
                &directive.origin,
                "a directory without its slash is redirected before its index is served",
            );
        }

        if let Some(fallback) = fallback {
            self.fallback(requests, (directive, fallback), root, guards, files);
        }
    }

    fn fallback(
        &mut self,
        requests: &RequestSet<'a>,
        (directive, path): (&Directive, &str),
        root: &Directive,
        guards: &Keys,
        files: &mut Value,
    ) {
        // As the last argument, it is looked up among the locations again.
        let other = if directive.args.last().is_some_and(|last| last == path) {
            self.location_of(path)
        } else {
            None
        };

        let is_same_file = other.is_none() || self.serves_alike(requests, path, root, guards);
        let below = if root.name() == "alias" {
            requests
                .location
                .start
                .as_ref()
                .and_then(|start| path.strip_prefix(start))
        } else {
            Some(path)
        };

        let (Some(file), true) = (below, is_same_file) else {
            return self.ledger.close(
                &directive.origin,
                "its last argument leads to a location with other settings",
            );
        };

        let written = |scope: &super::scope::Scope<'a>| {
            ["add_header", "expires"].map(|name| {
                scope
                    .all(&[name])
                    .iter()
                    .map(|it| it.args.clone())
                    .collect::<Vec<_>>()
            })
        };

        if other.is_some_and(|other| written(&other.scope) != written(&requests.scope)) {
            self.ledger.differs(
                &directive.origin,
                &format!("in place of a missing file, {path} has the headers of this location"),
            );
        }

        files["fallback"] = file.trim_start_matches('/').into();
        files["fallback_for"] = "all".into();
    }

    /// Converts the named location that gets the requests for which no file exists. Returns its
    /// route keys, and the conversion state (`RequestSet`) within it.
    fn behind_files(
        &mut self,
        requests: &RequestSet<'a>,
        by: &Directive,
        named: &Rc<Location<'a>>,
        guards: &Keys,
    ) -> Option<(RequestSet<'a>, Keys)> {
        self.ledger.converted(&by.origin);
        let mut behind = RequestSet {
            earlier_size: Some(self.body_size(requests)),
            ..requests.in_location(named)
        };
        behind.closed.extend(
            requests
                .scope
                .blocks()
                .flat_map(|block| block.closed.clone()),
        );

        let own = named.scope.own();
        for set in own.all("set") {
            behind
                .variables
                .set(set.arg(0), &behind.resolve(set.arg(1)));
        }

        let has_steps = ["return", "rewrite", "if", "limit_except", "try_files"]
            .iter()
            .any(|name| own.one(name).is_some());
        let has_same_guards = self
            .guards(&behind)
            .is_some_and(|it| it.iter().all(|guard| guards.contains(guard)));
        let pass = if !has_steps && has_same_guards {
            named.pass()
        } else {
            None
        };

        let Some(pass) = pass else {
            self.ledger.close(
                &by.origin,
                "the named location has to have `proxy_pass`, and no protection or steps of its \
                 own",
            );
            return None;
        };

        let keys = self.proxy(&behind, pass);
        Some((behind, keys))
    }
}
