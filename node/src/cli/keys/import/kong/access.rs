//! Finds the Kong plugins that apply to each consumer: plugins nested under it, plugins that refer
//! to it, and those of its consumer groups.

use super::{
    super::{key_file::KeyFile, key_state::KeyState, row::RowProblem},
    ConsumerName, Consumers, list,
    plugins::{Plugin, Restrictions},
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The plugins and consumer groups of an imported Kong file, with their references not yet
/// resolved, because an entry may refer to one that comes later in the file.
#[derive(Default)]
pub(super) struct KongAccess<'a> {
    /// Whether the file is known to list all of Kong's plugins. Replies of Kong's admin API have
    /// them only if they were asked for.
    has_plugins: bool,
    plugins: Vec<(Plugin<'a>, PluginScope<'a>)>,
    /// The names of Kong's consumer groups by their ids.
    group_names: BTreeMap<&'a str, &'a str>,
    /// The Kong consumer groups for which the imported file has the list of members, even an empty
    /// one.
    complete_groups: Vec<&'a Value>,
    /// Pairs of a Kong consumer and a consumer group that it belongs to.
    members: Vec<(&'a Value, &'a Value)>,
}

#[derive(Clone, Copy)]
enum PluginScope<'a> {
    Consumer(&'a Value),
    Group(&'a Value),
    AllCallers,
}

/// The access restrictions that the plugins of a Kong export impose, by consumer and by group.
#[derive(Default)]
pub(super) struct ResolvedAccess<'a> {
    of_consumers: BTreeMap<ConsumerName<'a>, Restrictions>,
    of_groups: BTreeMap<&'a str, Restrictions>,
    groups: BTreeMap<ConsumerName<'a>, BTreeSet<&'a str>>,
    /// The groups that a Kong `acl` plugin denies, even if only on one route. Groups are imported
    /// as scopes, and no shoal route can deny a scope.
    denied: BTreeSet<&'a str>,
}

impl<'a> KongAccess<'a> {
    /// Adds an item from Kong's admin API that is neither an API key nor a consumer, and returns
    /// its kind.
    pub(super) fn add_item(&mut self, item: &'a Value) -> Option<&'static str> {
        if item["config"].is_object() || item["enabled"].is_boolean() && item["host"].is_null() {
            self.has_plugins = true;
            self.add_plugin(item, &Value::Null, PluginScope::AllCallers, false);
            return Some("plugins");
        }

        self.group_names
            .extend(item["id"].as_str().zip(item["name"].as_str()));
        None
    }

    /// Adds the plugins and consumer groups of a Kong decK dump, a declarative configuration, or a
    /// reply of Kong's admin API about one consumer group.
    pub(super) fn add_declared(&mut self, document: &'a Value) {
        if document["consumer_group"].is_object() {
            return self.add_group(&document["consumer_group"], document, document);
        }

        self.has_plugins = true;
        for consumer in list(document, "consumers") {
            for item in list(consumer, "plugins") {
                self.add_plugin(item, document, PluginScope::Consumer(consumer), false);
            }

            self.members.extend(
                list(consumer, "groups")
                    .chain(list(consumer, "consumer_groups"))
                    .map(|group| (consumer, group)),
            );
        }

        for group in list(document, "consumer_groups") {
            self.add_group(group, group, document);
        }

        self.members.extend(
            list(document, "consumer_group_consumers")
                .map(|member| (&member["consumer"], &member["consumer_group"])),
        );

        for item in list(document, "plugins").chain(list(document, "consumer_group_plugins")) {
            self.add_plugin(item, document, PluginScope::AllCallers, false);
        }

        let routes = list(document, "services")
            .flat_map(|service| list(service, "routes"))
            .chain(list(document, "routes"));
        for item in list(document, "services")
            .chain(routes)
            .flat_map(|parent| list(parent, "plugins"))
        {
            self.add_plugin(item, document, PluginScope::AllCallers, true);
        }
    }

    /// Adds a consumer group. `parent` is the object that has the group's members and plugins.
    fn add_group(&mut self, group: &'a Value, parent: &'a Value, document: &'a Value) {
        self.group_names
            .extend(group["id"].as_str().zip(group["name"].as_str()));
        self.complete_groups.push(group);
        self.members
            .extend(list(parent, "consumers").map(|consumer| (consumer, group)));
        for item in list(parent, "plugins") {
            self.add_plugin(item, document, PluginScope::Group(group), false);
        }
    }

    /// Adds a Kong plugin with the consumer or group that it applies to. `parent` is the scope of
    /// the entry in which the plugin is nested.
    fn add_plugin(
        &mut self,
        item: &'a Value,
        document: &'a Value,
        parent: PluginScope<'a>,
        is_nested: bool,
    ) {
        let scope = match parent {
            PluginScope::AllCallers if !item["consumer"].is_null() => {
                PluginScope::Consumer(&item["consumer"])
            }
            PluginScope::AllCallers if !item["consumer_group"].is_null() => {
                PluginScope::Group(&item["consumer_group"])
            }
            parent => parent,
        };

        self.plugins
            .extend(Plugin::new(item, document, is_nested).map(|plugin| (plugin, scope)));
    }

    /// Works out the restrictions of consumers and groups. `None` if the file says nothing about
    /// plugins. Adds warnings to `file` for what is not carried over.
    pub(super) fn resolve(
        &self,
        consumers: &Consumers<'a>,
        file: &mut KeyFile,
    ) -> Option<ResolvedAccess<'a>> {
        if !self.has_plugins && self.plugins.is_empty() {
            let warning = "cannot determine which consumers Kong blocks: the file contains no \
                           plugins; append the output of `curl $KONG/plugins?size=1000`";
            file.warnings.push(warning.into());
            return None;
        }

        let consumer = |reference: &'a Value| {
            ConsumerName::from_consumer(reference)
                .or_else(|| ConsumerName::from_consumer(consumers.find(reference)?))
        };

        let mut access = ResolvedAccess::default();
        let mut warnings = BTreeSet::new();
        for (member, group) in self
            .members
            .iter()
            .filter_map(|(member, group)| consumer(member).zip(self.group(group)))
        {
            access.groups.entry(member).or_default().insert(group);
        }

        for (plugin, scope) in &self.plugins {
            let name = plugin.name;
            match (*scope, plugin.restrictions()) {
                (PluginScope::AllCallers, restrictions) => {
                    warnings.extend(access.add_for_all(plugin, restrictions.is_some()))
                }
                (_, None) => warnings.extend([format!(
                    "plugin `{name}` on consumers or consumer groups is not imported"
                )]),
                (PluginScope::Consumer(reference), Some(restrictions)) => match consumer(reference)
                {
                    Some(consumer) => access
                        .of_consumers
                        .entry(consumer)
                        .or_default()
                        .add(&restrictions),
                    None => warnings.extend([format!(
                        "plugin `{name}` refers to consumer {reference}, which is not in the file"
                    )]),
                },
                (PluginScope::Group(group), Some(restrictions)) => {
                    access
                        .of_groups
                        .entry(self.group(group).unwrap_or_default())
                        .or_default()
                        .add(&restrictions);
                }
            }
        }

        let listed = self
            .complete_groups
            .iter()
            .copied()
            .chain(self.members.iter().map(|(_, group)| *group));
        let listed: BTreeSet<&str> = listed.filter_map(|group| self.group(group)).collect();
        file.problems.extend(
            access
                .of_groups
                .keys()
                .filter(|group| !listed.contains(*group))
                .map(|group| RowProblem {
                    place: format!("consumer group `{group}`"),
                    column: None,
                    why: format!(
                        "a plugin restricts this group, but the file does not list its members; \
                         append the output of `curl $KONG/consumer_groups/{group}`, or use decK"
                    ),
                }),
        );
        file.warnings.extend(warnings);

        Some(access)
    }

    /// The name of a Kong consumer group, or its id if the imported file does not have the name.
    fn group(&self, reference: &'a Value) -> Option<&'a str> {
        let text = [reference, &reference["name"], &reference["id"]]
            .into_iter()
            .find_map(Value::as_str)?;
        Some(self.group_names.get(text).copied().unwrap_or(text))
    }
}

impl<'a> ResolvedAccess<'a> {
    /// Adds a Kong plugin that applies to all consumers. It belongs in routes and is not imported,
    /// so this returns a warning if it blocks callers.
    fn add_for_all(&mut self, plugin: &Plugin<'a>, is_restricting: bool) -> Option<String> {
        self.denied.extend(plugin.denied_groups());
        let (name, key) = match plugin.name {
            name @ "ip-restriction" => (name, "`allow` or `deny`"),
            name @ "request-termination" if is_restricting => (name, "`respond`"),
            _ => return None,
        };

        Some(format!(
            "global, service-level or route-level plugin `{name}` is not imported; set {key} on \
             the routes instead"
        ))
    }

    /// Returns the access restrictions of a Kong consumer that is in these `acl` groups.
    pub(super) fn get(
        &self,
        consumer: ConsumerName<'a>,
        acl_groups: &BTreeSet<&str>,
    ) -> Restrictions {
        let mut restrictions = self
            .of_consumers
            .get(&consumer)
            .cloned()
            .unwrap_or_default();

        // Kong runs each plugin once, with the consumer's own settings before those of a group.
        let has_own_networks = restrictions.networks.is_some();
        for of_group in self
            .groups
            .get(&consumer)
            .into_iter()
            .flatten()
            .filter_map(|group| self.of_groups.get(group))
        {
            let networks = of_group.networks.clone().filter(|_| !has_own_networks);
            restrictions.add(&Restrictions {
                state: of_group.state.clone(),
                networks,
            });
        }

        if let Some(group) = acl_groups.iter().find(|group| self.denied.contains(*group)) {
            restrictions.add(&Restrictions {
                state: KeyState::Restricted(format!(
                    "Kong's `acl` plugin denies this consumer's group `{group}`"
                )),
                networks: None,
            });
        }

        restrictions
    }
}
