//! Passes the tables translated from a Kubernetes object to the validator of configuration files. A
//! value's TOML span is not a position in a file, but an index into a list of origins, such as
//! annotations.

use super::table::{Origin, Table};
use serde_json::Value;
use std::collections::BTreeSet;
use toml::{
    Spanned,
    de::{DeArray, DeTable, DeValue},
};

/// A TOML table with the kind and name in its header: `[KIND.NAME]`, or `[[KIND]]` without a name.
#[derive(Hash)]
pub(super) struct PlacedTable<'t> {
    pub(super) kind: &'t str,
    pub(super) name: Option<&'t str>,
    pub(super) table: &'t Table,
}

/// Builds the TOML values of tables, and records the origin of each.
pub(super) struct Values<'t> {
    /// All numbers of the tables as strings. The TOML library builds a number only from a string
    /// that outlives it.
    numbers: &'t BTreeSet<String>,
    /// The origin of each key and value, indexed by the start of its span.
    pub(super) origins: Vec<Option<Origin>>,
}

/// Returns all numbers in these tables as strings.
pub(super) fn numbers_of(tables: &[PlacedTable<'_>]) -> BTreeSet<String> {
    let mut pending: Vec<&Value> = tables
        .iter()
        .flat_map(|placed| &placed.table.entries)
        .map(|entry| &entry.value)
        .collect();

    let mut numbers = BTreeSet::new();
    while let Some(value) = pending.pop() {
        match value {
            Value::Number(number) => {
                numbers.insert(number.to_string());
            }
            Value::Array(items) => pending.extend(items),
            Value::Object(members) => pending.extend(members.values()),
            Value::Null | Value::Bool(_) | Value::String(_) => {}
        }
    }

    numbers
}

impl<'t> Values<'t> {
    pub(super) fn new(numbers: &'t BTreeSet<String>) -> Self {
        Self {
            numbers,
            origins: Vec::new(),
        }
    }

    /// Returns the document that a file with these tables would be parsed into.
    pub(super) fn root(&mut self, tables: &[PlacedTable<'t>]) -> DeTable<'t> {
        let mut root = DeTable::new();
        let mut routes = DeArray::new();
        let mut tunnels = DeArray::new();
        for PlacedTable { kind, name, table } in tables {
            let origin = table.origin();
            let keys = self.table(table);
            let keys = self.spanned(DeValue::Table(keys), origin);
            match name {
                Some(name) => self.insert(&mut root, &[kind, name], keys, origin),
                None if *kind == "tunnel" => tunnels.push(keys),
                None => routes.push(keys),
            }
        }

        let routes = self.spanned(DeValue::Array(routes), None);
        self.insert(&mut root, &["route"], routes, None);
        if !tunnels.is_empty() {
            let tunnels = self.spanned(DeValue::Array(tunnels), None);
            self.insert(&mut root, &["tunnel"], tunnels, None);
        }

        root
    }

    fn table(&mut self, table: &'t Table) -> DeTable<'t> {
        let mut keys = DeTable::new();
        for entry in &table.entries {
            let origin = entry.origin.as_ref();
            let path: Vec<&str> = entry.path.iter().map(String::as_str).collect();
            let value = self.value(&entry.value, origin);
            self.insert(&mut keys, &path, value, origin);
        }

        keys
    }

    /// Inserts `value` at `path`, creating the tables that lead to it.
    fn insert(
        &mut self,
        mut table: &mut DeTable<'t>,
        path: &[&'t str],
        value: Spanned<DeValue<'t>>,
        origin: Option<&Origin>,
    ) {
        let Some((last, outer)) = path.split_last() else {
            return;
        };

        for key in outer {
            let is_table = table
                .get(*key)
                .is_some_and(|inner| inner.get_ref().is_table());
            if !is_table {
                table.insert(
                    self.spanned((*key).into(), origin),
                    self.spanned(DeValue::Table(DeTable::new()), origin),
                );
            }

            let Some(DeValue::Table(inner)) = table.get_mut(*key).map(Spanned::get_mut) else {
                unreachable!("it is a table by now")
            };
            table = inner;
        }

        table.insert(self.spanned((*last).into(), origin), value);
    }

    fn value(&mut self, value: &'t Value, origin: Option<&Origin>) -> Spanned<DeValue<'t>> {
        let value = match value {
            Value::Null => DeValue::String("".into()),
            Value::Bool(value) => DeValue::Boolean(*value),
            Value::String(text) => DeValue::String(text.into()),
            Value::Number(number) => {
                let text = self
                    .numbers
                    .get(&number.to_string())
                    .expect("all numbers were collected");
                match DeValue::parse(text) {
                    Ok(number) => number.into_inner(),
                    Err(_) => DeValue::String(text.into()),
                }
            }
            Value::Array(items) => {
                let mut array = DeArray::new();
                for item in items {
                    array.push(self.value(item, origin));
                }
                DeValue::Array(array)
            }
            Value::Object(members) => {
                let mut table = DeTable::new();
                for (key, member) in members {
                    table.insert(self.spanned(key.into(), origin), self.value(member, origin));
                }
                DeValue::Table(table)
            }
        };

        self.spanned(value, origin)
    }

    /// Wraps a key or value in a span that points at its entry in `origins`.
    fn spanned<T>(&mut self, value: T, origin: Option<&Origin>) -> Spanned<T> {
        let index = self.origins.len();
        self.origins.push(origin.cloned());
        Spanned::new(index..index + 1, value)
    }
}
