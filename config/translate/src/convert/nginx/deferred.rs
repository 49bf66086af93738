//! Puts off the steps of a `server` that only compute variables, until requests enter a location
//! that reads one of them.
//!
//! Each `if` splits the requests, so it would otherwise multiply the routes of all locations.

use super::{
    Converter,
    locations::Location,
    scope::Scope,
    steps::STEPS,
    syntax::Directive,
    values::{Variables, variable_name, variables_in},
};
use std::{collections::BTreeSet, rc::Rc};

type Names = BTreeSet<String>;

/// Steps that share variables with each other, and with no other step of their server.
#[derive(Default)]
pub(super) struct Computation<'a> {
    pub(super) steps: Vec<&'a Directive>,
    variables: Names,
    /// Whether a step reads the path, the query or a group, which a `rewrite` changes.
    reads_target: bool,
}

fn only_sets(step: &Directive) -> bool {
    let is_set =
        |it: &Directive| it.name() == "set" && !["$args", "$limit_rate"].contains(&it.arg(0));

    // A named group is a variable, too.
    is_set(step)
        || step.name() == "if"
            && step.block.iter().all(is_set)
            && !step.args.iter().any(|arg| arg.contains("(?"))
}

/// Returns the names of all named groups. A `set` that has waited would overwrite what such a group
/// has captured meanwhile.
pub(super) fn captured_variables(directives: &[Directive]) -> Names {
    let texts = directives.iter().flat_map(|directive| {
        directive
            .args
            .iter()
            .map(String::as_str)
            .chain([directive.name()])
    });
    let groups = texts
        .flat_map(|text| text.split("(?").skip(1))
        .filter_map(|group| group.split(['<', '>', '\'']).nth(1));

    groups
        .map(str::to_ascii_lowercase)
        .chain(
            directives
                .iter()
                .flat_map(|directive| captured_variables(&directive.block)),
        )
        .collect()
}

impl<'a> Converter<'a> {
    /// Takes out of a server's `steps` those that can wait.
    pub(super) fn defer(
        &self,
        steps: &mut Vec<&'a Directive>,
        server: &Scope<'a>,
    ) -> Vec<Rc<Computation<'a>>> {
        if self.needs_steps_in_order(steps, server) {
            return Vec::new();
        }

        // `break` and `rewrite … last` skip the steps after them, and any `rewrite` changes what
        // those before them have read.
        let has_rewrite = |step: &&Directive| {
            [*step]
                .into_iter()
                .chain(&step.block)
                .any(|it| ["rewrite", "break"].contains(&it.name()))
        };

        let first_rewrite = steps
            .iter()
            .copied()
            .find(has_rewrite)
            .map(|step| step.origin.serial);

        let mut all: Vec<Computation<'a>> = Vec::new();
        for step in steps.iter() {
            let (variables, others): (Names, Names) = self
                .mentioned([*step])
                .into_iter()
                .partition(|name| self.assigned.contains(name));

            let is_fixed = |name: &String| {
                [
                    "http",
                    "cookie_",
                    "request_method",
                    "remote_",
                    "server_",
                    "host",
                    "scheme",
                ]
                .iter()
                .any(|it| name.starts_with(it))
            };

            let mut joined = Computation {
                steps: vec![step],
                reads_target: !others.iter().all(is_fixed),
                variables: variables.clone(),
            };
            for other in all.extract_if(.., |other| !other.variables.is_disjoint(&variables)) {
                joined.steps.extend(other.steps);
                joined.variables.extend(other.variables);
                joined.reads_target |= other.reads_target;
            }

            joined.steps.sort_by_key(|step| step.origin.serial);
            all.push(joined);
        }

        let is_plain = |step: &&Directive| {
            let mut targets = [*step]
                .into_iter()
                .chain(&step.block)
                .filter(|it| it.name() == "set");
            only_sets(step)
                && first_rewrite.is_none_or(|first| step.origin.serial < first)
                && targets.all(|it| self.assigned.contains(&variable_name(it.arg(0))))
        };

        all.retain(|it| {
            it.steps.iter().any(|step| step.name() == "if")
                && it.steps.iter().all(is_plain)
                && it.variables.is_disjoint(&self.captured)
                && !(it.reads_target && first_rewrite.is_some())
        });

        if !all.is_empty() {
            let inherited = server
                .blocks()
                .flat_map(|block| &block.in_order)
                .copied()
                .filter(|it| !STEPS.contains(&it.name()));
            let inherited: Vec<_> = inherited.collect();

            // Such a directive may lead to a `rewrite` before a location reads the variable.
            let may_leave = inherited
                .iter()
                .any(|it| ["try_files", "error_page"].contains(&it.name()));
            let inherited = self.read_through(inherited);
            all.retain(|it| {
                it.variables.is_disjoint(&inherited) && !(it.reads_target && may_leave)
            });
        }

        steps.retain(|step| {
            !all.iter()
                .flat_map(|it| &it.steps)
                .any(|other| std::ptr::eq(*other, *step))
        });

        all.into_iter().map(Rc::new).collect()
    }

    /// Whether a step could act otherwise if it ran later: because a variable of nginx's own is
    /// overwritten, or because an error page leads on to other locations after a `return` has
    /// skipped the step.
    fn needs_steps_in_order(&self, steps: &[&'a Directive], server: &Scope<'a>) -> bool {
        let of_locations = self
            .locations
            .iter()
            .chain(self.named.values())
            .flat_map(|location| self.directives_of(location));
        let all: Vec<_> = of_locations
            .chain(steps.iter().copied())
            .flat_map(|it| [it].into_iter().chain(&it.block))
            .collect();

        let has_error_page = server
            .blocks()
            .flat_map(|block| &block.in_order)
            .any(|it| it.name() == "error_page");

        all.iter().any(|it| match it.name() {
            "set" => !self.assigned.contains(&variable_name(it.arg(0))),
            "rewrite" => has_error_page && !["break", "redirect", "permanent"].contains(&it.arg(2)),
            _ => false,
        })
    }

    /// Takes out of `deferred` what has to run before requests enter `location`, and returns its
    /// steps.
    pub(super) fn take_needed(
        &self,
        deferred: &mut Vec<Rc<Computation<'a>>>,
        location: &Location<'a>,
    ) -> Vec<&'a Directive> {
        let own = self.directives_of(location);
        let mut names = own
            .iter()
            .flat_map(|it| [*it].into_iter().chain(&it.block))
            .map(Directive::name);
        let leaves = names.any(|name| ["rewrite", "try_files", "error_page"].contains(&name));
        let read = self.read_through(own);
        let needed = deferred.extract_if(.., |it| {
            it.reads_target && leaves || !it.variables.is_disjoint(&read)
        });
        needed.flat_map(|it| it.steps.clone()).collect()
    }

    /// Returns the directives of a location and of the locations around it.
    fn directives_of(&self, location: &Location<'a>) -> Vec<&'a Directive> {
        location
            .scope
            .blocks()
            .skip(self.http.blocks().count() + 1)
            .flat_map(|block| block.in_order.clone())
            .collect()
    }

    /// Returns the variables in `directives`, and in all locations to which they may pass a request
    /// without a `rewrite`.
    fn read_through(&self, mut directives: Vec<&'a Directive>) -> Names {
        let mut others: Vec<_> = self.locations.iter().chain(self.named.values()).collect();
        let mut index = 0;
        while let Some(&directive) = directives.get(index) {
            index += 1;
            if directive.name() == "if" {
                directives.extend(&directive.block);
            }

            if ["auth_request", "error_page", "try_files"].contains(&directive.name()) {
                let target = directive
                    .args
                    .last()
                    .and_then(|it| it.split('?').next())
                    .unwrap_or_default();
                let is_reached = |it: &Location<'a>| {
                    target.contains('$')
                        || it.directive.is_some_and(|it| it.arg(0) == target)
                        || it.paths.contains(target)
                };

                directives.extend(
                    others
                        .extract_if(.., |it| is_reached(it))
                        .flat_map(|it| self.directives_of(it)),
                );
            }
        }

        self.mentioned(
            directives
                .into_iter()
                .filter(|it| !["http", "server", "location", "map", "geo"].contains(&it.name())),
        )
    }

    /// Returns the variables that directives and their blocks read or set, also through maps.
    fn mentioned(&self, directives: impl IntoIterator<Item = &'a Directive>) -> Names {
        let (mut names, mut open) = (Names::new(), Vec::from_iter(directives));
        while let Some(directive) = open.pop() {
            open.extend(&directive.block);
            for arg in directive.args.iter().filter(|arg| arg.contains('$')) {
                for name in variables_in(&Variables::default().resolve(&arg.to_ascii_lowercase())) {
                    if names.insert(name.into()) {
                        open.extend(self.maps.get(name));
                    }
                }
            }
        }

        names
    }
}
