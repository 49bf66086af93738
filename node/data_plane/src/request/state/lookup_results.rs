//! What the lookups of a request have returned.

use bodies::{looked_up::LookedUp, memory::ReservedMemory};
use config::{LookupConfig, LookupField};
use std::{
    borrow::Cow,
    sync::{Arc, OnceLock},
};

/// One result for each lookup of the route, by name.
pub(crate) struct LookupResults(Box<[(Arc<str>, Slot)]>);

/// Is set once, while other lookups read the results that are there. It has `None` if the request
/// goes on without the lookup.
type Slot = OnceLock<Option<LookupValues>>;

pub(crate) struct LookupValues {
    pub(crate) values: Arc<LookedUp>,
    /// `None` for values from the cache, which counts their memory.
    pub(crate) _memory: Option<ReservedMemory>,
}

impl LookupResults {
    pub(crate) fn new(lookups: &[Arc<LookupConfig>]) -> Self {
        let pending = lookups.iter().map(|it| (it.name.clone(), OnceLock::new()));
        Self(pending.collect())
    }

    fn slot(&self, name: &str) -> Option<&Slot> {
        let (_, slot) = self.0.iter().find(|(own, _)| **own == *name)?;
        Some(slot)
    }

    pub(crate) fn set(&self, name: &str, result: Option<LookupValues>) {
        if let Some(slot) = self.slot(name) {
            slot.get_or_init(|| result);
        }
    }

    pub(crate) fn has_ended(&self, name: &str) -> bool {
        self.slot(name).is_some_and(|slot| slot.get().is_some())
    }

    /// Returns what the route reads of a lookup, if that has succeeded.
    pub(crate) fn whole(&self, name: &str) -> Option<&LookedUp> {
        Some(&self.slot(name)?.get()?.as_ref()?.values)
    }

    /// Returns a value as JSON, byte for byte.
    pub(crate) fn json(&self, field: &LookupField) -> Option<&str> {
        self.whole(&field.lookup)?.written(&field.steps)
    }

    /// Returns a string, number or boolean as text. Other values have none.
    pub(crate) fn text(&self, field: &LookupField) -> Option<Cow<'_, str>> {
        let written = self.json(field)?;
        match written.bytes().next()? {
            b'"' => serde_json::from_str::<String>(written).ok().map(Cow::Owned),
            b'n' | b'[' | b'{' => None,
            _ => Some(written.into()),
        }
    }

    /// Returns the variable `lookup` of templates, which has the lookups that have succeeded.
    pub(crate) fn for_templates(&self) -> minijinja::Value {
        let succeeded = self.0.iter().filter_map(|(name, slot)| {
            Some((&**name, slot.get()?.as_ref()?.values.for_templates.clone()))
        });
        minijinja::Value::from_pairs(succeeded)
    }
}
