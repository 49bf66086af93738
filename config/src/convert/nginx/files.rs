//! `root`, `alias`, `index` and `try_files`.

use super::{Converter, locations::Location, steps::Way, syntax::Directive};
use crate::convert::{
    paths::Paths,
    toml_text::{Keys, text},
};
use serde_json::{Value, json};

impl<'a> Converter<'a> {
    pub(super) fn files(&mut self, way: &Way<'a, '_>, try_files: Option<&Directive>, guards: &Keys) -> Keys {
        let location = way.location;
        let mut keys = Keys::new();
        let written = way.scope.all(&["root", "alias"]).first().copied();
        let last = try_files.map_or("", |it| it.arg(it.args.len() - 1));
        if let Some((try_files, named)) = try_files.zip(self.named.get(last).cloned()) {
            keys = self.behind_files(way, try_files, &named, guards);
        }
        // This names no file, and only leads to the named location.
        let is_detour = try_files.is_some_and(|it| it.args.len() == 2 && ["/dev/null", "/nonexistent"].contains(&it.arg(0)));
        let Some(root) = written.filter(|_| !is_detour || keys.is_empty()) else {
            if let Some(directive) = location.directive.filter(|_| keys.is_empty()) {
                self.ledger.differs(&directive.origin, "it has no `root`, and shoal has no default folder");
            }
            return if keys.is_empty() { self.status(way, 404) } else { keys };
        };
        self.ledger.differs(&root.origin, "a folder without an index counts as missing, as do names that begin with a dot");
        let mut folder = location.variables.resolve(root.arg(0));
        let change = match (root.name(), &way.paths, &way.target) {
            ("root", _, None) => Some(Keys::new()),
            ("root", _, Some(target)) => self.target_keys(way, root, target, true),
            (_, _, None) if location.scope.own().one("alias").is_none() => None,
            (_, Paths::Regex { .. }, None) => folder
                .find("$(")
                .and_then(|variable| folder[..variable].rfind('/'))
                .and_then(|at| Some(vec![("request.path", location.variables.with_captures(&folder.split_off(at))?.into())])),
            (_, Paths::Exact(_), None) => folder.rfind('/').map(|at| vec![("request.path", folder.split_off(at).into())]),
            (_, paths @ Paths::Prefix { .. }, None) => paths.replace_start("/"),
            _ => None,
        };
        let Some(change) = change.filter(|change| !folder.contains("$(") && (change.is_empty() || keys.is_empty())) else {
            self.ledger.close_always(&root.origin, "`files` cannot say which file this is");
            return Keys::new();
        };
        let mut files = json!({ "folder": text(&folder) });
        let index = self.index(way, try_files, root, guards);
        if index != "index.html" {
            files["index"] = index.into();
        }
        if !keys.is_empty() {
            files["other_methods"] = "refuse".into();
        }
        if let Some(precompressed) = way.scope.enabled("gzip_static").or(way.scope.enabled("brotli_static")) {
            self.ledger.converted(&precompressed.origin);
            files["precompressed"] = true.into();
        }
        if let Some(try_files) = try_files {
            self.try_files(way, try_files, root, guards, &mut files);
        }
        let files = if files.as_object().is_some_and(|it| it.len() == 1) { files["folder"].take() } else { files };
        [vec![("files", files)], change, keys].concat()
    }

    /// The file that answers for a folder. Empty if there is none.
    fn index(&mut self, way: &Way<'a, '_>, try_files: Option<&Directive>, root: &Directive, guards: &Keys) -> &'a str {
        let index = way.scope.one("index").inspect(|index| self.ledger.converted(&index.origin));
        if let Some(index) = index.filter(|index| index.args.len() > 1 && index.args.iter().any(|name| !name.starts_with("index.htm"))) {
            self.ledger.differs(&index.origin, "only one name is tried");
        }
        let name = index.filter(|index| !index.has_arg("index.html")).map_or("index.html", |index| index.arg(0));
        let start = way.paths.start();
        let top = if start.ends_with('/') { start.into() } else { format!("{start}/") };
        let folders: Vec<String> = [format!("{top}folder/"), top].into_iter().filter(|folder| way.paths.contains(folder)).collect();
        if folders.is_empty() || try_files.is_some_and(|it| !it.has_arg("$uri/")) {
            return "";
        }
        // nginx looks the index up among the locations again.
        let exact =
            self.locations.iter().map(|it| it.paths.start().to_string()).filter(|path| path.starts_with(start) && path.ends_with(name));
        let paths: Vec<String> = exact.chain(folders.iter().map(|folder| format!("{folder}{name}"))).collect();
        if paths.iter().all(|path| self.serves_alike(way, path, root, guards)) {
            return name;
        }
        self.ledger.lost(&index.unwrap_or(root).origin, "folders get no index here, because another location has that file");
        ""
    }

    /// Whether the location of `path` serves the same file as this one would, to all callers that this one admits.
    fn serves_alike(&mut self, way: &Way<'a, '_>, path: &str, root: &Directive, guards: &Keys) -> bool {
        let origin = |location: &Location<'a>| location.directive.map(|it| &it.origin);
        let Some(other) = self.location_of(path).filter(|other| origin(other) != origin(way.location)) else { return true };
        let has_steps = ["return", "rewrite", "if", "internal", "limit_except"].iter().any(|name| other.scope.own().one(name).is_some());
        let has_same_root = other.scope.all(&["root", "alias"]).first().is_some_and(|it| it.args == root.args);
        let is_open = other.closed.is_empty() && other.scope.blocks().all(|block| block.closed.is_empty());
        let is_plain = other.pass().is_none() && !has_steps && has_same_root && is_open;
        is_plain && self.guards(&Way::new(&other, Vec::new(), &[])).is_some_and(|it| it.is_empty() || it == *guards)
    }

    fn try_files(&mut self, way: &Way<'a, '_>, directive: &Directive, root: &Directive, guards: &Keys, files: &mut Value) {
        self.ledger.converted(&directive.origin);
        let mut tried: Vec<&str> = directive.args.iter().map(String::as_str).collect();
        tried.pop_if(|last| *last == "=404" || self.named.contains_key(*last));
        let fallback = tried.pop_if(|last| last.starts_with('/') && !last.contains(['$', '?']));
        let endings: Option<Vec<&str>> = tried.iter().map(|it| it.strip_prefix("$uri").filter(|end| !end.contains('$'))).collect();
        let Some(mut endings) = endings.filter(|_| tried.contains(&"$uri")) else {
            return self.ledger.close(&directive.origin, "only `$uri`, endings after it, and a file or a named location are understood");
        };
        endings.retain(|ending| ending.starts_with('.'));
        if !endings.is_empty() {
            files["endings"] = endings.into();
        }
        let Some(fallback) = fallback else { return };
        // As the last argument, it is looked up among the locations again.
        let is_same_file = directive.args.last().is_none_or(|last| last != fallback) || self.serves_alike(way, fallback, root, guards);
        let below = if root.name() == "alias" { fallback.strip_prefix(way.paths.start()) } else { Some(fallback) };
        match below.filter(|_| is_same_file) {
            Some(file) => {
                files["fallback"] = file.trim_start_matches('/').into();
                files["fallback_for"] = "all".into();
            }
            None => self.ledger.close(&directive.origin, "its last argument leads to a location with other settings"),
        }
    }

    /// The keys of the named location that gets requests without a file.
    fn behind_files(&mut self, way: &Way<'a, '_>, try_files: &Directive, named: &Location<'a>, guards: &Keys) -> Keys {
        let mut behind = Way::new(named, Vec::new(), &[]);
        behind.paths = way.paths.clone();
        self.ledger.converted(&try_files.origin);
        let own = named.scope.own();
        self.ledger.reasons.extend(own.closed.iter().cloned());
        let has_steps = ["return", "rewrite", "if", "limit_except", "try_files"].iter().any(|name| own.one(name).is_some());
        let has_same_guards = self.guards(&behind).is_some_and(|it| it.is_empty() || it == *guards);
        match named.pass().filter(|_| !has_steps && has_same_guards) {
            Some(pass) => {
                if let Some(own) = own.one("add_header").or(own.one("client_max_body_size")).or(way.scope.own().one("add_header")) {
                    self.ledger.differs(&own.origin, "files and service share a route, with the settings of the location for files");
                }
                self.proxy(&behind, pass)
            }
            None => {
                self.ledger.close(&try_files.origin, "the named location has to have `proxy_pass`, and no protection or steps of its own");
                Keys::new()
            }
        }
    }
}
