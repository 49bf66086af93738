//! Reads TOML tables into structs. Every value keeps its location in the file, and reading
//! continues after each problem.

use super::{
    permission::Permissions,
    unfilled,
    value_schema::ValueSchema,
    variables::{self, StandIn},
};
use config::{
    Assumption, CarriedFiles, ConfigSource, RouteId, VaultSecret,
    bodies::CompiledFiles,
    documents::{document_path, normalize, split_document_path},
    header_names::{HeaderNameLog, HeaderNameMark, NamedHeaders},
    problem::{PatternError, ProblemList, codes},
    source::io_error_text,
    source_text::{SourceTexts, Span, Spanned},
    spelling::closest_match,
};
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    io,
    ops::Range,
    path::{Path, PathBuf},
    rc::Rc,
    sync::Arc,
};
use toml::de::{DeTable, DeValue};

/// A type that can be read from a value in a file.
pub trait ConfigValue: Sized {
    fn schema() -> ValueSchema;

    /// Reads the value from a TOML node. Returns `None` after reporting a problem to the reader.
    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self>;
}

/// A TOML value with its location in the file.
#[derive(Clone, Copy)]
pub struct TomlNode<'v> {
    pub(crate) value: &'v DeValue<'v>,
    pub(crate) at: Span,
}

/// A place where a route or its protection depends on a variable or a file of the node.
#[derive(Clone, Copy)]
pub(crate) struct NodeValueUse {
    pub(crate) at: Span,
    /// Whether the variable or file was unavailable to this run of the configuration check.
    pub(crate) is_lacking: bool,
}

/// State that is shared while a configuration is read.
pub struct ConfigReader<'s> {
    source: &'s dyn ConfigSource,
    pub texts: SourceTexts,
    pub problems: ProblemList,
    pub(crate) header_names: HeaderNameLog,
    /// Files that the configuration refers to, even if they could not be read. One may be here
    /// several times.
    pub(crate) referenced_files: Vec<PathBuf>,
    /// Directories in which includes with `*` were searched.
    pub(crate) searched_directories: BTreeSet<PathBuf>,
    pub(crate) carried: CarriedFiles,
    pub(crate) permissions: Permissions,
    pub(crate) compiled: CompiledFiles,
    /// Files and directories without secrets that files on disk name by a relative path. They are
    /// included when these files become a document.
    pub(crate) relative_public_paths: Vec<Spanned<PathBuf>>,
    /// The source of files and variables for each unchanged configuration document, which returns
    /// the content that the document read earlier.
    pub(crate) kept: HashMap<Arc<str>, &'s dyn ConfigSource>,
    pub(crate) closing: Closing,
    pub(crate) node_values: Vec<NodeValueUse>,
    /// The names that were referred to and that nothing defines.
    pub(crate) unresolved: Vec<Arc<str>>,
    /// Whether configuration documents are checked on their own, without any node's configuration
    /// file.
    pub(crate) is_for_any_node: bool,
    /// Whether only some of the documents are checked.
    pub(crate) has_only_some: bool,
    /// Whether the settings of a Kubernetes object are being read. They may use some values that a
    /// file may not.
    pub(crate) is_for_object: bool,
    /// Whether a TOML table header, or a whole file or document, could not be parsed. Definitions
    /// may then only seem to be missing.
    pub(crate) lost_header: bool,
    /// Whether there is a `[cluster]`.
    pub(crate) has_cluster: bool,
    /// Whether there is a `[redis]`.
    pub(crate) has_redis: bool,
    /// Whether there is a `state_dir`.
    pub(crate) has_state_dir: bool,
    /// Whether `{lookup.NAME}` is a placeholder in the table being read. It is text where neither
    /// the route nor its file or document has a lookup, as in files older than lookups.
    pub(crate) knows_lookups: bool,
    /// The header values of `[defaults]` that may name a capture which the current route lacks.
    pub(crate) spare_values: Vec<Span>,
    /// The form of a substitute for the value being read, if its variable is unknown.
    pub(super) stand_in: StandIn,
    /// The number by which spans refer to the configuration file being read.
    file: u32,
    /// While a default is read: the location of the table in which the key is missing.
    default_at: Option<Span>,
    /// Path of keys to the value that is being read.
    path: Vec<String>,
    /// Parsed defaults, so that each is parsed only once.
    defaults: HashMap<&'static str, Rc<DeValue<'static>>>,
}

impl<'s> ConfigReader<'s> {
    /// Reads a value that is in no file, as if it were written at this location.
    pub(crate) fn read_default<T: ConfigValue>(
        &mut self,
        default: &'static str,
        at: Span,
    ) -> Option<T> {
        let parse = || {
            Rc::new(
                DeValue::parse(default)
                    .expect("every default is TOML")
                    .into_inner(),
            )
        };

        let parsed = Rc::clone(self.defaults.entry(default).or_insert_with(parse));
        self.as_if_at(at, |r| T::read(TomlNode { value: &parsed, at }, r))
    }

    /// Runs `read`, and attributes everything that it finds to this location.
    pub(super) fn as_if_at<T>(&mut self, at: Span, read: impl FnOnce(&mut Self) -> T) -> T {
        let outer = self.default_at.replace(at);
        let value = read(self);
        self.default_at = outer;
        value
    }

    pub fn new(source: &'s dyn ConfigSource) -> Self {
        Self {
            source,
            texts: SourceTexts::default(),
            problems: ProblemList::default(),
            header_names: HeaderNameLog::default(),
            referenced_files: Vec::new(),
            searched_directories: BTreeSet::new(),
            carried: CarriedFiles::default(),
            permissions: Permissions::default(),
            compiled: CompiledFiles::default(),
            relative_public_paths: Vec::new(),
            kept: HashMap::new(),
            closing: Closing::default(),
            node_values: Vec::new(),
            unresolved: Vec::new(),
            is_for_any_node: false,
            has_only_some: false,
            is_for_object: false,
            lost_header: false,
            has_cluster: false,
            has_redis: false,
            has_state_dir: false,
            knows_lookups: false,
            spare_values: Vec::new(),
            stand_in: StandIn::Any,
            file: 0,
            default_at: None,
            path: Vec::new(),
            defaults: HashMap::new(),
        }
    }

    /// Reads the tables of a file that was parsed.
    pub(crate) fn file<T: ConfigValue>(&mut self, file: u32, value: &DeValue<'_>) -> Option<T> {
        self.file = file;
        T::read(
            TomlNode {
                value,
                at: Span::new(file, 0..0),
            },
            self,
        )
    }

    /// Returns the value of a table that is missing in the file, with all defaults.
    pub(crate) fn read_empty_table<T: ConfigValue>(&mut self, at: Span) -> T {
        self.read_generated(&DeValue::Table(DeTable::new()), at)
    }

    /// Reads a valid value that no file has, as if it were written at `at`.
    pub(crate) fn read_generated<T: ConfigValue>(&mut self, value: &DeValue<'_>, at: Span) -> T {
        self.try_read_generated(value, at)
            .expect("a generated value is valid")
    }

    /// Like [`Self::read_generated`], for a value that may have errors.
    pub(crate) fn try_read_generated<T: ConfigValue>(
        &mut self,
        value: &DeValue<'_>,
        at: Span,
    ) -> Option<T> {
        let outer = self.default_at.replace(at);
        let value = T::read(TomlNode { value, at }, self);
        self.default_at = outer;
        value
    }

    pub(crate) fn span(&self, range: Range<usize>) -> Span {
        self.default_at
            .unwrap_or_else(|| Span::new(self.file, range))
    }

    pub(crate) fn wrong_type<T>(
        &mut self,
        node: TomlNode<'_>,
        expected: &ValueSchema,
    ) -> Option<T> {
        let found = match node.value {
            DeValue::String(_) => "a string",
            DeValue::Integer(_) => "an integer",
            DeValue::Float(_) => "a float",
            DeValue::Boolean(_) => "a boolean",
            DeValue::Datetime(_) => "a date",
            DeValue::Array(_) => "a list",
            DeValue::Table(_) => "a table",
        };

        let key = self.current_key();
        self.problems.error(
            codes::WRONG_TYPE,
            node.at,
            format!("`{key}` must be {}, not {found}", expected.expected()),
        );

        None
    }

    /// Returns the key of the value that is being read.
    pub(crate) fn current_key(&self) -> String {
        self.path.last().cloned().unwrap_or_default()
    }

    /// Returns the keys that lead to the value that is being read.
    pub(super) fn current_keys(&self) -> &[String] {
        &self.path
    }

    /// Whether a `[[test]]` is being read, all of whose values are taken as they are written.
    pub(super) fn is_in_test(&self) -> bool {
        self.path.first().is_some_and(|section| section == "test")
    }

    /// Returns the name of the table that is being read, for messages: `[service.hello]`, or the
    /// key of a nested table and its section.
    fn table_name(&self) -> String {
        let named = |len: usize| self.path.len() >= len;
        let (header, len) = match self.path.first().map(String::as_str) {
            None => return "the file".to_string(),
            Some(list @ ("route" | "tunnel" | "test")) => (format!("[[{list}]]"), 1),
            Some(kind @ ("listen" | "service" | "limit" | "lookup")) if named(2) => {
                (format!("[{kind}.{}]", self.path[1]), 2)
            }
            Some(section) => (format!("[{section}]"), 1),
        };

        if self.path.len() > len {
            format!("`{}` of {header}", self.path[len..].join("."))
        } else {
            header
        }
    }

    /// Returns the top-level table whose own keys are being read, such as `route`. Empty at the top
    /// level, and for nested tables.
    fn section(&self) -> &str {
        match &self.path[..] {
            [section] => section,
            [section, _] if !matches!(&**section, "route" | "tunnel" | "test") => section,
            _ => "",
        }
    }

    pub(crate) fn text<'v>(
        &mut self,
        node: TomlNode<'v>,
        expected: &ValueSchema,
    ) -> Option<&'v str> {
        match node.value {
            DeValue::String(text) => Some(text),
            _ => self.wrong_type(node, expected),
        }
    }

    /// Reads the value of `key` within the current value.
    pub(crate) fn with_key<T>(&mut self, key: &str, read: impl FnOnce(&mut Self) -> T) -> T {
        self.path.push(strip_raw_prefix(key).to_string());
        let value = read(self);
        self.path.pop();
        value
    }

    pub(crate) fn has_external_values(&self) -> bool {
        self.source.has_external_values()
    }

    pub(crate) fn source(&self) -> &'s dyn ConfigSource {
        self.source
    }

    /// Runs `read` with the source of this document.
    pub(crate) fn in_document<T>(
        &mut self,
        document: &str,
        read: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let outer = self.source;
        self.source = self.kept.get(document).copied().unwrap_or(outer);
        let value = read(self);
        self.source = outer;
        value
    }

    /// Returns the value of an environment variable whose name is built into shoal. For one that
    /// the configuration names, use [`Self::variable`].
    pub(crate) fn implied_variable(&self, name: &str) -> Option<String> {
        self.source.env(name)
    }

    /// Resolves `path` against the directory of a configuration file, without checking permissions.
    /// For a path that a key names, use [`Self::node_path`] or [`Self::resolve_public`].
    pub(crate) fn resolve_from(&self, file: u32, path: &str) -> PathBuf {
        let file = if self.texts.document_of(file).is_some() {
            0
        } else {
            file
        };

        self.texts
            .path(file)
            .parent()
            .unwrap_or(Path::new(""))
            .join(path)
    }

    /// Resolves the path of a public file or directory, written `at`. In a document, a relative one
    /// is among the files of the document.
    pub(crate) fn resolve_public(&mut self, path: &str, at: Span) -> Option<PathBuf> {
        if Path::new(path).is_absolute() {
            return self.node_path(path, at);
        }
        if self.texts.document_of(at.file).is_some() {
            return self.resolve_in_document(path, at);
        }

        let path = self.resolve_from(at.file, path);
        self.relative_public_paths.push(Spanned {
            value: path.clone(),
            at,
        });

        Some(path)
    }

    /// Resolves a path that is written `at` in a document and has to stay within it.
    pub(crate) fn resolve_in_document(&mut self, path: &str, at: Span) -> Option<PathBuf> {
        let resolved =
            split_document_path(self.texts.path(at.file)).and_then(|(document, file)| {
                let joined = Path::new(file).parent()?.join(path);
                Some(document_path(document, &normalize(joined.to_str()?)?))
            });
        if resolved.is_none() {
            self.report_outside_document(Path::new(path), at);
        }

        resolved
    }

    pub(crate) fn report_outside_document(&mut self, path: &Path, at: Span) {
        let message = format!(
            "`{}` is outside the directory of the configuration being applied",
            path.display()
        );

        let help = "move the file into the main configuration file's directory or a subdirectory; \
                    if the file is not secret and exists on every node, you can use an absolute \
                    path instead";
        self.problems
            .error(codes::OUTSIDE_DOCUMENT, at, message)
            .help(help);
    }

    /// Notes a file whose changes can change the configuration.
    pub(crate) fn refer_to(&mut self, path: &Path) {
        if !self.carried.covers(path) {
            self.referenced_files.push(path.to_path_buf());
        }
    }

    pub(crate) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.carried
            .read(path)
            .unwrap_or_else(|| self.source.read(path))
    }

    pub(crate) fn list(&mut self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        if let Some(files) = self.carried.list(directory) {
            return Ok(files);
        }
        self.searched_directories.insert(directory.to_path_buf());
        self.source.list(directory)
    }

    pub(crate) fn read_file(&mut self, path: &Path, at: Span) -> Option<Vec<u8>> {
        self.refer_to(path);
        match self.read(path) {
            Ok(content) => Some(content),
            Err(error) => self.unreadable(path, at, &error),
        }
    }

    /// Reads a file without secrets. A check that lacks the node's files reports nothing if the
    /// file is missing.
    pub(crate) fn read_if_available(&mut self, path: &Path, at: Span) -> Option<Vec<u8>> {
        let content = match self.has_external_values() || self.carried.covers(path) {
            true => self.read_file(path, at)?,
            false => self
                .read(path)
                .inspect_err(|_| {
                    self.source.assume(Assumption::Rule(named_file(path)));
                    self.node_values.push(NodeValueUse {
                        at,
                        is_lacking: true,
                    })
                })
                .ok()?,
        };

        self.keep_text(path, &content, at);
        Some(content)
    }

    /// Records a schema or template that has been read. If the node's own file names it, it is
    /// saved together with that file.
    pub(crate) fn keep_text(&mut self, path: &Path, content: &[u8], at: Span) {
        if !self.carried.covers(path) {
            self.texts.mark_external(at);
        }

        if !self.is_in_document(at) && !self.compiled.texts.contains_key(path) {
            self.compiled.texts.extend(
                str::from_utf8(content)
                    .ok()
                    .map(|text| (path.to_path_buf(), text.into())),
            );
        }
    }

    /// Returns a file's content as a string, or reports an error if it is not UTF-8.
    pub(crate) fn utf8<'c>(&mut self, path: &Path, content: &'c [u8], at: Span) -> Option<&'c str> {
        let report = |_| {
            _ = self
                .problems
                .error(
                    codes::NOT_UTF8,
                    at,
                    format!("`{}` is not valid UTF-8", path.display()),
                )
                .help("save the file as UTF-8")
        };

        str::from_utf8(content).map_err(report).ok()
    }

    /// Checks that a file can be read, without using its content, and records it as one whose
    /// changes can change the configuration.
    pub(crate) fn check_readable(&mut self, path: &Path, at: Span) -> Option<()> {
        self.refer_to(path);
        self.check_readable_now(path, at)
    }

    /// Reports a file that cannot be read, for files that the node rereads by itself and whose
    /// changes need no reload.
    pub(crate) fn check_readable_now(&mut self, path: &Path, at: Span) -> Option<()> {
        match self.why_unreadable(path) {
            None => Some(()),
            Some(error) => self.unreadable(path, at, &error),
        }
    }

    pub(crate) fn is_readable_now(&mut self, path: &Path) -> bool {
        self.why_unreadable(path).is_none()
    }

    fn why_unreadable(&self, path: &Path) -> Option<io::Error> {
        if !self.has_external_values() && !self.carried.covers(path) {
            self.source.assume(Assumption::Value(named_file(path)));
            return None;
        }
        self.read(path).err()
    }

    fn unreadable<T>(&mut self, path: &Path, at: Span, error: &io::Error) -> Option<T> {
        let is_in_vault = VaultSecret::from_path(path).is_some();
        let reason = if is_in_vault {
            error.to_string()
        } else {
            io_error_text(error)
        };

        let help = match self.texts.document_of(at.file) {
            _ if is_in_vault && error.kind() == io::ErrorKind::PermissionDenied => {
                "make sure the secret is enabled and the node has the Key Vault Secrets User role"
            }
            _ if is_in_vault => {
                "see docs/secrets.md for how nodes access Key Vault and what they can read from it"
            }
            None => "relative paths are resolved from the directory of the file that contains them",
            Some(_) if self.carried.covers(path) => {
                "upload the file together with the configuration (`shoal apply` does this), or use \
                 its absolute path on the nodes"
            }
            Some(_) => {
                "the file must exist on every node; relative paths are resolved from the directory \
                 of the node's configuration file"
            }
        };

        self.problems
            .error(
                codes::UNREADABLE_FILE,
                at,
                format!("cannot read `{}`: {reason}", path.display()),
            )
            .help(help);

        None
    }
}

pub(super) fn named_file(path: &Path) -> String {
    format!("file `{}`", path.display())
}

/// A table that `section!` defines.
pub(crate) trait Section {
    fn meta(&self) -> &TableMeta;
}

/// The location of a table, and which of its keys are unreliable.
#[derive(Clone, Debug)]
pub(crate) struct TableMeta {
    pub(crate) at: Span,
    /// Header names that were parsed while the table was read. Most are parsed later, when it is
    /// checked.
    pub(crate) header_names: NamedHeaders,
    /// Keys with errors.
    bad: Vec<&'static str>,
    /// Keys that are missing and have their default.
    absent: Vec<&'static str>,
    /// Whether a key is unknown. It may be a misspelt one, so other keys may only seem to be
    /// missing.
    unknown: bool,
}

impl TableMeta {
    /// Returns whether a key with a default is written in the file.
    pub(crate) fn is_written(&self, key: &str) -> bool {
        !self.absent.contains(&key)
    }

    /// Marks a key as written, because its value is written elsewhere.
    pub(crate) fn mark_written(&mut self, key: &str) {
        self.absent.retain(|absent| *absent != key);
    }

    /// Makes a generated table stand for the `written` one, with its errors, and with those of
    /// `keys` that it has.
    pub(crate) fn take_over(&mut self, written: &Self, keys: &[&str]) {
        let mut absent = std::mem::take(&mut self.absent);
        absent.retain(|key| !keys.contains(key) || !written.is_written(key));
        *self = Self {
            absent,
            ..written.clone()
        };
    }

    /// Returns whether the values of these keys were read without errors, so that they can be
    /// checked further.
    pub(crate) fn has_valid(&self, keys: &[&str]) -> bool {
        !self.unknown && !self.bad.iter().any(|bad| keys.contains(bad))
    }

    pub(crate) fn is_valid(&self) -> bool {
        !self.unknown && self.bad.is_empty()
    }
}

/// Reads the keys of a table one by one. `finish` reports those that remain as unknown.
pub(crate) struct TableReader<'v> {
    table: &'v DeTable<'v>,
    keys: &'static [&'static str],
    meta: TableMeta,
    opened: HeaderNameMark,
}

impl<'v> TableReader<'v> {
    pub(crate) fn open(
        node: TomlNode<'v>,
        r: &mut ConfigReader<'_>,
        keys: &'static [&'static str],
    ) -> Option<Self> {
        match node.value {
            DeValue::Table(table) => {
                let meta = TableMeta {
                    at: node.at,
                    header_names: NamedHeaders::default(),
                    bad: Vec::new(),
                    absent: Vec::new(),
                    unknown: false,
                };
                Some(Self {
                    table,
                    keys,
                    meta,
                    opened: r.header_names.mark(),
                })
            }
            _ => r.wrong_type(node, &ValueSchema::Map(Box::new(ValueSchema::Boolean))),
        }
    }

    #[inline(never)]
    pub(crate) fn optional<T: ConfigValue>(
        &mut self,
        key: &'static str,
        r: &mut ConfigReader<'_>,
    ) -> Option<Spanned<T>> {
        let mut found = None;
        self.read_key(strip_raw_prefix(key), T::schema, r, &mut |node, r| {
            found = variables::read(node, r).map(|value| Spanned { value, at: node.at });
            found.is_some()
        });
        found
    }

    /// The part of `optional` that hundreds of types share, compiled once. `read` returns whether
    /// it has found a value.
    #[inline(never)]
    fn read_key(
        &mut self,
        key: &'static str,
        schema: fn() -> ValueSchema,
        r: &mut ConfigReader<'_>,
        read: ReadKey<'_>,
    ) {
        let Some(value) = self.table.get(key) else {
            return;
        };

        let node = TomlNode {
            value: value.get_ref(),
            at: r.span(value.span()),
        };
        let errors = r.problems.errors();
        let has_value = r.with_key(key, |r| read(node, r));

        if r.problems.errors() > errors {
            self.meta.bad.push(key);
        } else if !has_value && variables::is_variable(node, schema) {
            // Its variable is empty.
            self.meta.absent.push(key);
        } else if unfilled::may_have_any(node.value) && !r.is_in_test() {
            unfilled::check_key(
                (&r.path.last().cloned().unwrap_or_default(), key),
                node.value,
                node.at,
                schema,
                r,
            );
        }
    }

    pub(crate) fn required<T: ConfigValue>(
        &mut self,
        key: &'static str,
        r: &mut ConfigReader<'_>,
    ) -> Option<Spanned<T>> {
        if !self.table.contains_key(strip_raw_prefix(key)) {
            self.meta.bad.push(strip_raw_prefix(key));

            // A misspelt key and a syntax error have already been reported.
            let misspelt = self
                .unknown(r)
                .iter()
                .any(|(unknown, _)| closest_match(unknown, [strip_raw_prefix(key)]).is_some());

            if !misspelt && !r.texts.is_damaged(self.meta.at) {
                let table = r.table_name();
                let key = strip_raw_prefix(key);
                r.problems
                    .error(
                        codes::MISSING_KEY,
                        self.meta.at,
                        format!("missing required key `{key}` in {table}"),
                    )
                    .help(format!("add `{key} = …` with {}", T::schema().expected()));
            }

            return None;
        }

        let value = self.optional(key, r);
        if let Some(written) = self.table.get(strip_raw_prefix(key))
            && !self.meta.is_written(strip_raw_prefix(key))
        {
            self.meta.bad.push(strip_raw_prefix(key));
            let message = format!(
                "`{}` is required, but its environment variable is empty",
                strip_raw_prefix(key)
            );
            r.problems
                .error(codes::MISSING_ENV, r.span(written.span()), message)
                .help("set the variable, or add a non-empty default");
        }

        value
    }

    /// Reads the value of `key`, or returns `default` if the key is absent. An invalid value is
    /// reported, and also gives the default.
    #[inline(never)]
    pub(crate) fn with_default<T: ConfigValue>(
        &mut self,
        key: &'static str,
        default: &'static str,
        r: &mut ConfigReader<'_>,
    ) -> Spanned<T> {
        if let Some(value) = self.optional(key, r) {
            return value;
        }
        if !self.table.contains_key(strip_raw_prefix(key)) {
            self.meta.absent.push(strip_raw_prefix(key));
        }

        let at = self.meta.at;
        Spanned {
            value: r
                .with_key(key, |r| r.read_default(default, at))
                .expect("every default can be read"),
            at,
        }
    }

    /// Reports unknown keys.
    pub(crate) fn finish(mut self, r: &mut ConfigReader<'_>) -> TableMeta {
        for (key, at) in self.unknown(r) {
            self.meta.unknown = true;
            let table = r.table_name();
            let known = self.keys.iter().map(|key| strip_raw_prefix(key));
            if let Some(equivalent) = super::hints::equivalent_key(r.section(), &key) {
                let message =
                    format!("unknown key `{key}` in {table}; its equivalent is {equivalent}");
                r.problems.error(codes::UNKNOWN_KEY, at, message);
                continue;
            }

            let similar = closest_match(&key, known.clone())
                .map(|similar| format!("; did you mean `{similar}`?"))
                .unwrap_or_default();
            let elsewhere = super::tables_with(&key);
            let help = match &elsewhere[..] {
                [] => format!("valid keys: {}", known.collect::<Vec<_>>().join(", ")),
                tables => format!("`{key}` belongs in {}", tables.join(", ")),
            };

            r.problems
                .error(
                    codes::UNKNOWN_KEY,
                    at,
                    format!("unknown key `{key}` in {table}{similar}"),
                )
                .help(help);
        }

        self.meta.header_names = r.header_names.since(self.opened);
        self.meta
    }

    fn unknown(&self, r: &ConfigReader<'_>) -> Vec<(String, Span)> {
        let known = |key: &str| self.keys.iter().any(|known| strip_raw_prefix(known) == key);
        let unknown = self.table.keys().filter(|key| !known(key.get_ref()));
        unknown
            .map(|key| (key.get_ref().to_string(), r.span(key.span())))
            .collect()
    }
}

/// Returns a key as written in files. Rust needs `r#match` for `match`.
pub(crate) fn strip_raw_prefix(key: &str) -> &str {
    key.strip_prefix("r#").unwrap_or(key)
}

type ReadKey<'a> = &'a mut dyn FnMut(TomlNode<'_>, &mut ConfigReader<'_>) -> bool;

/// Text that is shared instead of copied.
pub(crate) type SharedStr = Arc<str>;

impl ConfigReader<'_> {
    /// Reports an error of the string `text`, which is written at `at`. Always returns `None`.
    pub(crate) fn report<T>(&mut self, error: PatternError, at: Span, text: &str) -> Option<T> {
        let at = self.texts.subspan(at, text, error.range);
        self.problems
            .error(error.code, at, error.message)
            .help(error.help);
        None
    }
}

/// Tracks, while a configuration is read, which documents are closed (cannot be served) and which
/// routes answer 503 as a result.
#[derive(Default)]
pub(crate) struct Closing {
    pub(crate) documents: BTreeSet<Arc<str>>,
    /// Whether the configuration document `main` cannot be served, so that its `[redis]` cannot be
    /// used.
    pub(crate) lacks_redis: bool,
    /// The name of a closed (unservable) configuration document on which the route being built
    /// depends.
    pub(crate) needed: Option<Arc<str>>,
    pub(crate) routes: HashSet<RouteId>,
    /// The documents with a route that may be protected and whose match cannot be read.
    pub(crate) unplaced: BTreeSet<Arc<str>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_word_is_recognised_and_another_word_is_not() {
        let keys = ["retry", "service", "max_body", "path"];
        for (written, expected) in [
            ("retires", Some("retry")),
            ("sevrice", Some("service")),
            ("maxbody", Some("max_body")),
            ("Path", Some("path")),
            ("timeout", None),
            ("x", None),
        ] {
            assert_eq!(closest_match(written, keys), expected, "{written}");
        }
    }
}
