//! Named definitions with their locations, which a configuration keeps so that Kubernetes objects
//! can be checked against them later.

use crate::file::defaults::DefaultsTable;
use config::{
    AuthProvider, Limit, LookupConfig, NamedHeaders, ObjectsConfig, ProcessorConfig,
    source_text::{SourceTexts, Span, Spanned},
};
use std::{fmt, sync::Arc};

/// A named part of a configuration, such as a service, and where it is defined.
pub(crate) struct Definition<T> {
    pub(crate) name: Arc<str>,
    pub(crate) at: Span,
    /// The checked service, limit or other part; `None` if its definition has errors.
    pub(crate) value: Option<Arc<T>>,
    pub(crate) header_names: NamedHeaders,
    pub(crate) used: bool,
}

impl<T> Clone for Definition<T> {
    fn clone(&self) -> Self {
        Self {
            name: Arc::clone(&self.name),
            value: self.value.clone(),
            header_names: self.header_names.clone(),
            ..*self
        }
    }
}

/// The checked definition of an external processor, with the name of its service, which is resolved
/// later.
pub(crate) struct ProcessorDefinition {
    pub(crate) config: Arc<ProcessorConfig>,
    pub(crate) service: Spanned<Arc<str>>,
}

/// The checked definition of a lookup, with the name of its service, which is resolved later.
pub(crate) struct LookupDefinition {
    pub(crate) config: Arc<LookupConfig>,
    pub(crate) service: Spanned<Arc<str>>,
}

/// The definitions and defaults of the node's file or documents that the routes of Kubernetes
/// objects may use.
pub struct SharedDefinitions {
    pub(crate) limits: Vec<Definition<Limit>>,
    pub(crate) providers: Vec<Definition<AuthProvider>>,
    pub(crate) processors: Vec<Definition<ProcessorDefinition>>,
    pub(crate) defaults: Option<DefaultsTable>,
    /// The source files of these definitions, used to show where a configuration error is.
    pub(crate) texts: SourceTexts,
    pub(crate) has_cluster: bool,
    pub(crate) has_state_dir: bool,
}

impl SharedDefinitions {
    pub fn from_config(config: &ObjectsConfig) -> &Self {
        let shared = config.shared.downcast_ref();
        shared.expect("only the reader makes an `ObjectsConfig`")
    }
}

impl fmt::Debug for SharedDefinitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedDefinitions").finish_non_exhaustive()
    }
}
