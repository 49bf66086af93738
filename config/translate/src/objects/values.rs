//! Passes the tables translated from a Kubernetes object to the validator of configuration files. A
//! value's TOML span is not a position in a file, but an index into a list of origins, such as
//! annotations.

use super::table::{Entry, Origin, Table};
use serde_json::Value;
use std::collections::BTreeSet;
use toml::{
    Spanned,
    de::{DeArray, DeTable, DeValue},
};

/// A TOML table with the kind and name in its header: `[KIND.NAME]`, or `[[KIND]]` without a name.
pub(super) type PlacedTable<'t> = (&'t str, Option<&'t str>, &'t Table);

pub(super) struct Values<'t> {
    /// All numbers of the tables as strings. The TOML library builds a number only from a string
    /// that outlives it.
    numbers: &'t BTreeSet<String>,
    pub(super) origins: Vec<Option<Origin>>,
}

/// Returns all numbers in these tables as strings.
pub(super) fn numbers_of(tables: &[PlacedTable<'_>]) -> BTreeSet<String> {
    let mut open: Vec<&Value> = tables
        .iter()
        .flat_map(|(.., table)| &table.entries)
        .map(|entry| &entry.value)
        .collect();

    let mut numbers = BTreeSet::new();
    while let Some(value) = open.pop() {
        match value {
            Value::Number(number) => _ = numbers.insert(number.to_string()),
            Value::Array(items) => open.extend(items),
            Value::Object(members) => open.extend(members.values()),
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

    pub(super) fn root(&mut self, tables: &[PlacedTable<'t>]) -> DeTable<'t> {
        let mut root = DeTable::new();
        let mut routes = DeArray::new();
        for (kind, name, table) in tables {
            let origin = table.origin();
            let mut keys = DeTable::new();
            for Entry {
                path,
                value,
                origin,
            } in &table.entries
            {
                let value = self.value(value, origin.as_ref());
                self.insert(
                    &mut keys,
                    &path.iter().map(String::as_str).collect::<Vec<_>>(),
                    value,
                    origin.as_ref(),
                );
            }

            let keys = self.spanned(DeValue::Table(keys), origin);
            match name {
                Some(name) => self.insert(&mut root, &[kind, name], keys, origin),
                None => routes.push(keys),
            }
        }

        let routes = self.spanned(DeValue::Array(routes), None);
        self.insert(&mut root, &["route"], routes, None);

        root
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
            if !table
                .get(*key)
                .is_some_and(|inner| inner.get_ref().is_table())
            {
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
                DeValue::parse(text)
                    .map_or_else(|_| DeValue::String(text.into()), Spanned::into_inner)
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

    fn spanned<T>(&mut self, value: T, origin: Option<&Origin>) -> Spanned<T> {
        self.origins.push(origin.cloned());
        Spanned::new(self.origins.len() - 1..self.origins.len(), value)
    }
}
