//! The services, limits and other definitions that routes refer to by name, and which of them are
//! used.

use super::{NamedTables, api::ApiDefinition, did_you_mean, queue::QueueDefinition};
use crate::{
    file::{ConfigReader, reader::Section, value::ConfigName},
    shared_definitions::{Definition, LookupDefinition, ProcessorDefinition},
};
use config::{
    AuthProvider, Limit, ListenerConfig, ServiceConfig,
    names::is_valid_name,
    problem::codes,
    routing_table::SegmentHashBuilder,
    source_text::{Span, Spanned},
};
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

/// All named definitions that routes can refer to, such as services, limits and providers.
pub(super) struct ConfigDefinitions {
    pub(super) listeners: Definitions<ListenerConfig>,
    pub(super) services: Definitions<ServiceConfig>,
    pub(super) limits: Definitions<Limit>,
    pub(super) providers: Definitions<AuthProvider>,
    pub(super) apis: Definitions<ApiDefinition>,
    pub(super) queues: Definitions<QueueDefinition>,
    pub(super) processors: Definitions<ProcessorDefinition>,
    pub(super) lookups: Definitions<LookupDefinition>,
    /// The address of the admin API.
    pub(super) admin: Option<std::net::SocketAddr>,
}

/// The definitions of one kind, such as all services, by name.
pub(super) struct Definitions<T> {
    /// The word for such a definition in messages, such as `service`.
    kind: &'static str,
    /// How the table of such a definition begins, such as `[service.NAME]`.
    header: &'static str,
    pub(super) all: Vec<Definition<T>>,
    /// The position in `all` of each name.
    index: HashMap<Arc<str>, usize, SegmentHashBuilder>,
    /// The positions of the definitions that were resolved since the last
    /// [`take_uses`](Self::take_uses).
    resolved: BTreeSet<usize>,
    /// Whether, since that call, a route has asked for all definitions or for all with a prefix.
    were_all_resolved: bool,
}

/// The named definitions of one kind, such as services or limits, that a set of routes refers to.
pub(super) struct Uses<T> {
    pub(super) definitions: Vec<Definition<T>>,
    /// Whether the routes use all definitions of this kind, such as all auth providers, so that
    /// adding one changes them.
    pub(super) are_all: bool,
}

impl<T> Definitions<T> {
    /// Checks each table with `make`, and collects the results. A table with errors still defines
    /// its name. Reports and skips duplicate names.
    pub(super) fn new<W: Section>(
        kind: &'static str,
        header: &'static str,
        written: NamedTables<W>,
        r: &mut ConfigReader<'_>,
        make: fn(&Arc<str>, Spanned<W>, &mut ConfigReader<'_>) -> Option<T>,
    ) -> Self {
        let mut definitions = Self::empty(kind, header);
        for (name, table) in written {
            if definitions.report_duplicate(&name, name.at, r) {
                continue;
            }
            if !is_valid_name(&name) {
                ConfigName::report_invalid(&name, name.at, r);
            }

            let names_mark = r.header_names.mark();
            r.header_names.include(&table.value.meta().header_names);
            let value = make(&name.value, table, r).map(Arc::new);
            definitions.push(Definition {
                name: name.value,
                at: name.at,
                value,
                header_names: r.header_names.since(names_mark),
                used: false,
            });
        }

        definitions
    }

    /// Collects the definitions of one kind, such as services, from several files or documents.
    /// Reports and skips duplicate names.
    pub(super) fn joined<'d>(
        kind: &'static str,
        header: &'static str,
        all: impl Iterator<Item = &'d Definition<T>>,
        r: &mut ConfigReader<'_>,
    ) -> Self
    where
        T: 'd,
    {
        let mut definitions = Self::empty(kind, header);
        for definition in all {
            if !definitions.report_duplicate(&definition.name, definition.at, r) {
                definitions.push(definition.clone());
            }
        }

        definitions
    }

    fn empty(kind: &'static str, header: &'static str) -> Self {
        Self {
            kind,
            header,
            all: Vec::new(),
            index: HashMap::default(),
            resolved: BTreeSet::new(),
            were_all_resolved: false,
        }
    }

    fn push(&mut self, definition: Definition<T>) {
        self.index
            .insert(Arc::clone(&definition.name), self.all.len());
        self.all.push(definition);
    }

    /// Reports an error if a definition already has this name, and returns whether one has.
    fn report_duplicate(&self, name: &str, at: Span, r: &mut ConfigReader<'_>) -> bool {
        let Some(earlier) = self.get(name) else {
            return false;
        };

        let problem = r.problems.error(
            codes::DUPLICATE_NAME,
            at,
            format!("{} `{name}` is defined twice", self.kind),
        );
        problem
            .help("rename or remove one of the definitions")
            .also(earlier.at);

        true
    }

    pub(super) fn get(&self, name: &str) -> Option<&Definition<T>> {
        self.index.get(name).map(|index| &self.all[*index])
    }

    /// Returns the definitions without errors, each with its location.
    pub(super) fn valid(&self) -> impl Iterator<Item = (Span, &Arc<T>)> {
        self.all
            .iter()
            .filter_map(|definition| Some((definition.at, definition.value.as_ref()?)))
    }

    /// Returns the definitions without errors.
    pub(super) fn values(&self) -> impl Iterator<Item = &Arc<T>> {
        self.valid().map(|(_, value)| value)
    }

    /// Marks a definition, such as a service, as used by the route being built. The header names
    /// that the definition mentions are added to those that the route may read or change.
    fn mark_used(&mut self, index: usize, r: &mut ConfigReader<'_>) {
        self.all[index].used = true;
        self.resolved.insert(index);
        r.note_use(self.all[index].at);
        r.header_names.include(&self.all[index].header_names);
    }

    /// Returns the definitions, such as services or limits, that were looked up by name since the
    /// last call.
    pub(super) fn take_uses(&mut self) -> Uses<T> {
        let definitions = std::mem::take(&mut self.resolved)
            .into_iter()
            .map(|index| self.all[index].clone())
            .collect();
        Uses {
            definitions,
            are_all: std::mem::take(&mut self.were_all_resolved),
        }
    }

    /// For routes that are reused from the last configuration: marks the definitions named in
    /// `uses` as used, and updates `uses` to their current values.
    pub(super) fn use_again(&mut self, uses: &mut Uses<T>) {
        for used in &mut uses.definitions {
            let definition = &mut self.all[self.index[&used.name]];
            definition.used = true;
            used.value.clone_from(&definition.value);
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.index.contains_key(name)
    }

    /// Returns the definition with this name and marks it as used. Returns `None` for an unknown
    /// name, which is reported, and `Some(None)` for a definition that has errors of its own.
    pub(super) fn resolve(
        &mut self,
        name: &Spanned<Arc<str>>,
        unknown_code: &'static str,
        r: &mut ConfigReader<'_>,
    ) -> Option<Option<Arc<T>>> {
        if let Some(index) = self.index.get(&name.value).copied() {
            self.mark_used(index, r);
            return Some(self.all[index].value.clone());
        }

        r.unresolved.push(Arc::clone(&name.value));
        // If a TOML table header could not be parsed, it may be the one that defines this name.
        if !r.lost_header {
            self.report_unknown(name, unknown_code, r);
        }

        None
    }

    fn report_unknown(
        &self,
        name: &Spanned<Arc<str>>,
        code: &'static str,
        r: &mut ConfigReader<'_>,
    ) {
        // A suggestion compares the name with all others, and all names of a file may be wrong.
        const SUGGESTIONS_MAX: usize = 50;

        let names = self.all.iter().map(|definition| &*definition.name);
        let suggestion = if r.problems.errors() < SUGGESTIONS_MAX {
            did_you_mean(name, names)
        } else {
            String::new()
        };
        let message = format!("unknown {} `{}`{suggestion}", self.kind, name.value);

        let header = self.header.replace("NAME", name);
        let help = if name.contains('*') {
            "use the full name; `*` is only allowed at the end of a name in a route's `limit` or \
             `auth`"
                .to_string()
        } else if suggestion.is_empty() {
            format!("add a {header} section")
        } else {
            format!("fix the name, or add a {header} section")
        };

        r.problems.error(code, name.at, message).help(help);
    }

    /// Resolves a name as `resolve` does, where `PREFIX*` stands for all definitions whose names
    /// begin with the prefix. Only those of the same file count, so that another author cannot add
    /// one. `None` stands for a definition that is missing or has errors.
    pub(super) fn resolve_pattern(
        &mut self,
        name: &Spanned<Arc<str>>,
        unknown_code: &'static str,
        r: &mut ConfigReader<'_>,
    ) -> Vec<Option<Arc<T>>> {
        let Some(prefix) = name.strip_suffix('*') else {
            return vec![self.resolve(name, unknown_code, r).flatten()];
        };

        let mut found = Vec::new();
        for index in 0..self.all.len() {
            let definition = &self.all[index];
            if definition.name.starts_with(prefix) && definition.at.file == name.at.file {
                found.push(definition.value.clone());
                self.mark_used(index, r);
            }
        }

        if found.is_empty() {
            let message = format!(
                "no {} in this file has a name starting with `{prefix}`",
                self.kind
            );
            let header = self.header.replace("NAME", &format!("{prefix}NAME"));
            r.problems
                .error(unknown_code, name.at, message)
                .help(format!("add a {header} section"));
            return vec![None];
        }

        self.were_all_resolved = true;
        found
    }

    /// Marks all definitions as used, and returns those without errors.
    pub(super) fn use_all(&mut self, r: &mut ConfigReader<'_>) -> Vec<Arc<T>> {
        for index in 0..self.all.len() {
            self.mark_used(index, r);
        }

        self.were_all_resolved = true;
        self.values().cloned().collect()
    }

    /// Marks the definitions for which `is_used` holds as used, although no route names them.
    pub(super) fn use_where(&mut self, is_used: impl Fn(&T) -> bool) {
        for definition in &mut self.all {
            definition.used |= definition.value.as_deref().is_some_and(&is_used);
        }
    }

    pub(super) fn report_unused(&self, r: &mut ConfigReader<'_>) {
        for unused in self.all.iter().filter(|definition| !definition.used) {
            let message = format!("{} `{}` is not used by any route", self.kind, unused.name);
            r.problems
                .warning(codes::UNUSED, unused.at, message)
                .help("reference it from a route, or remove it");
        }
    }

    pub(super) fn into_values(self) -> Vec<Arc<T>> {
        let mut values: Vec<_> = self
            .all
            .into_iter()
            .filter_map(|definition| definition.value)
            .collect();

        // `collect` has reused the allocation of the definitions, which are several times as large.
        values.shrink_to_fit();
        values
    }
}
