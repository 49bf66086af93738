//! The routes, services and other cluster-wide sections of one configuration file or document,
//! after the checks that need no other source.

use super::{
    Definitions, NamedTables,
    api::{self, ApiDefinition},
    ban, limit, lookup, processor, provider,
    queue::{self, QueueDefinition},
    route_ids::WantedId,
    route_reuse::{BuiltRoutes, DefaultsIdentity},
    service,
};
use crate::{
    file::{
        ConfigReader, Root, RouteTable, ServiceTable,
        api::ApiTable,
        auth::ProviderTable,
        ban::BanTable,
        defaults::DefaultsTable,
        limit::{LimitTable, RedisTable},
        lookup::LookupTable,
        processor::ProcessorTable,
        queue::QueueTable,
        tokens::TokensTable,
    },
    loader::FileLoader,
    sections::FileRole,
    shared_definitions::{Definition, LookupDefinition, ProcessorDefinition},
};
use config::{
    AuthProvider, Document, Limit, ServiceConfig,
    documents::document_path,
    recording_source::ExternalInputs,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

/// The routes, services and other definitions from one source: the node's own file, or a
/// configuration document. They can be part of any number of configurations.
pub(crate) struct Part {
    pub(super) services: Vec<Definition<ServiceConfig>>,
    pub(super) limits: Vec<Definition<Limit>>,
    pub(super) providers: Vec<Definition<AuthProvider>>,
    pub(super) apis: Vec<Definition<ApiDefinition>>,
    pub(super) queues: Vec<Definition<QueueDefinition>>,
    pub(super) processors: Vec<Definition<ProcessorDefinition>>,
    pub(super) lookups: Vec<Definition<LookupDefinition>>,
    pub(super) bans: Vec<Definition<config::BanRule>>,
    pub(super) defaults: Vec<Spanned<DefaultsTable>>,
    pub(super) tokens: Vec<Spanned<TokensTable>>,
    pub(super) redis: Vec<Spanned<RedisTable>>,
    /// What identifies this source's `[defaults]`, so that routes built with them can be reused.
    /// `None` without `[defaults]`, and if the source has errors.
    pub(super) defaults_identity: Option<Arc<DefaultsIdentity>>,
    /// The number of the file that has `[defaults]`, and that file's text up to the end of the
    /// table.
    defaults_text: Option<(u32, Arc<str>)>,
    /// The preferred id of each route, written in the configuration or derived, in the order of the
    /// routes.
    pub(super) wanted_ids: Vec<WantedId>,
    /// The `[[route]]` tables. They take several times the memory of routes, so they are kept only
    /// until routes are first built.
    route_tables: Option<Vec<Spanned<RouteTable>>>,
    /// The configuration document from which the `[[route]]` tables can be read again.
    document: Option<Document>,
    /// The routes of this file or document as they were built for earlier configurations, the
    /// latest first.
    pub(super) built: Vec<BuiltRoutes>,
}

impl Part {
    /// Checks the named definitions of one source. Its routes are built later, because they may
    /// use definitions from other sources.
    pub(crate) fn new(
        tables: SharedTables,
        document: Option<&Document>,
        r: &mut ConfigReader<'_>,
    ) -> Self {
        r.has_redis |= !tables.redis.is_empty();

        let services = Definitions::new(
            "service",
            "[service.NAME]",
            tables.service,
            r,
            service::service,
        );
        let limits = Definitions::new("limit", "[limit.NAME]", tables.limit, r, limit::named_limit);
        let providers = Definitions::new(
            "provider",
            "[auth.NAME]",
            tables.auth,
            r,
            provider::provider,
        );
        let apis = Definitions::new("api", "[api.NAME]", tables.api, r, api::api);
        let queues = Definitions::new("queue", "[queue.NAME]", tables.queue, r, queue::queue);
        let processors = Definitions::new(
            "processor",
            "[processor.NAME]",
            tables.processor,
            r,
            processor::processor,
        );
        let lookups = Definitions::new("lookup", "[lookup.NAME]", tables.lookup, r, lookup::lookup);
        let bans = Definitions::new("ban", "[ban.NAME]", tables.ban, r, ban::rule);

        Self {
            services: services.all,
            limits: limits.all,
            providers: providers.all,
            apis: apis.all,
            queues: queues.all,
            processors: processors.all,
            lookups: lookups.all,
            bans: bans.all,
            defaults: tables.defaults,
            tokens: tables.tokens,
            redis: tables.redis,
            defaults_identity: None,
            defaults_text: tables
                .up_to_defaults
                .map(|at| (at.file, r.texts.text(at).into())),
            wanted_ids: tables
                .route
                .iter()
                .map(|table| WantedId::from_table(table))
                .collect(),
            route_tables: Some(tables.route),
            document: document.cloned(),
            built: Vec::new(),
        }
    }

    /// Records the text and the external inputs of this source's `[defaults]`, so that routes built
    /// with the same defaults can be reused. `inputs` are those of the whole source, which has no
    /// errors.
    pub(crate) fn identify_defaults(&mut self, inputs: &ExternalInputs) {
        // A source with `[defaults]` in two of its files gets an error later. It gets no identity,
        // because the text may belong to the table that is not in effect.
        let text = self.defaults_text.take();
        self.defaults_identity = match text {
            Some((file, text)) if self.defaults.len() == 1 => Some(Arc::new(DefaultsIdentity {
                file,
                text,
                inputs: inputs.clone(),
            })),
            _ => None,
        };
    }

    /// Makes the services, limits and providers that equal those of `other`, another version of the
    /// configuration document, share its allocations. Routes built with them then need not be
    /// changed.
    pub(crate) fn share_equal_definitions(&mut self, other: &Self) {
        share(&mut self.services, &other.services);
        share(&mut self.limits, &other.limits);
        share(&mut self.providers, &other.providers);
    }

    /// Drops the services, APIs, queues, processors and lookups of a document that cannot be
    /// served, so that the node prepares none of them. Its limits stay, so that they keep their
    /// counts. Its auth providers stay, because they name the credentials that have to be removed
    /// from requests.
    pub(crate) fn close(&mut self) {
        for service in &mut self.services {
            service.value = None;
        }

        for api in &mut self.apis {
            api.value = None;
        }

        for queue in &mut self.queues {
            queue.value = None;
        }

        for processor in &mut self.processors {
            processor.value = None;
        }

        for lookup in &mut self.lookups {
            lookup.value = None;
        }
    }

    /// Returns the `[[route]]` tables. After the first call, they are read from the document again.
    pub(super) fn take_route_tables(
        &mut self,
        r: &mut ConfigReader<'_>,
    ) -> Vec<Spanned<RouteTable>> {
        if let Some(tables) = self.route_tables.take() {
            return tables;
        }

        // Reading again records the same warnings again, but duplicates are not shown.
        let document = self
            .document
            .as_ref()
            .expect("only a document is built twice");
        let tables = r.in_document(&document.name, |r| SharedTables::read(document, r));
        tables.route
    }
}

/// Makes equal definitions share the allocation in `other`. Only definitions at the same position
/// are compared: one that has another position has nearly always moved to another line, too.
fn share<T: PartialEq>(own: &mut [Definition<T>], other: &[Definition<T>]) {
    for (own, other) in own.iter_mut().zip(other) {
        if own.value == other.value {
            own.value.clone_from(&other.value);
        }
    }
}

/// The sections that all nodes share, from any number of files.
#[derive(Default)]
pub(crate) struct SharedTables {
    service: NamedTables<ServiceTable>,
    limit: NamedTables<LimitTable>,
    pub(super) auth: NamedTables<ProviderTable>,
    api: NamedTables<ApiTable>,
    queue: NamedTables<QueueTable>,
    processor: NamedTables<ProcessorTable>,
    lookup: NamedTables<LookupTable>,
    ban: NamedTables<BanTable>,
    route: Vec<Spanned<RouteTable>>,
    defaults: Vec<Spanned<DefaultsTable>>,
    tokens: Vec<Spanned<TokensTable>>,
    redis: Vec<Spanned<RedisTable>>,
    /// The range from the start of the file that has `[defaults]` to the end of that table.
    up_to_defaults: Option<Span>,
}

impl SharedTables {
    pub(crate) fn read(document: &Document, r: &mut ConfigReader<'_>) -> Self {
        let path = document_path(&document.name, &document.content.main);
        let content = r.read(&path);
        let loaded = FileLoader::new(r, FileRole::Document(&document.name)).load(&path, content);
        let mut tables = Self {
            up_to_defaults: loaded.up_to_defaults,
            ..Self::default()
        };

        for mut root in loaded.roots {
            tables.take_from(&mut root);
        }

        tables
    }

    pub(super) fn take_from(&mut self, root: &mut Root) {
        // The version is checked while it is read, and nothing else depends on it.
        let _ = root.version;
        move_tables(&mut self.service, &mut root.service.value.0);
        self.limit.append(&mut root.limit.value.0);
        self.auth.append(&mut root.auth.value.0);
        self.api.append(&mut root.api.value.0);
        self.queue.append(&mut root.queue.value.0);
        self.processor.append(&mut root.processor.value.0);
        self.lookup.append(&mut root.lookup.value.0);
        self.ban.append(&mut root.ban.value.0);

        move_tables(&mut self.route, &mut root.route.value);
        for Spanned { value, at } in root.tunnel.value.drain(..) {
            self.route.push(Spanned { value: value.0, at });
        }

        self.defaults.extend(root.defaults.take());
        self.tokens.extend(root.tokens.take());
        self.redis.extend(root.redis.take());
    }
}

/// Appends `more` to `all`. The swap avoids a copy: ten thousand tables take tens of megabytes, and
/// most of them are in one file.
fn move_tables<T>(all: &mut Vec<T>, more: &mut Vec<T>) {
    if all.is_empty() {
        std::mem::swap(all, more);
    }
    all.append(more);
}
