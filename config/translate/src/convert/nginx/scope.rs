//! Looks up the directives in effect in an nginx block: its own, and those that it inherits from
//! enclosing blocks.

use super::{
    directives::{BlockKind, Treatment, treatment},
    parameters::unknown_parameter,
    syntax::Directive,
};
use crate::convert::ledger::Ledger;
use std::{collections::BTreeMap, rc::Rc};

/// The directives of one nginx block that have to be converted.
#[derive(Default)]
pub(super) struct Block<'a> {
    pub(super) in_order: Vec<&'a Directive>,
    by_name: BTreeMap<&'a str, Vec<&'a Directive>>,
    /// The reasons why every route converted from this nginx block is closed, and so answers 503.
    pub(super) closing_reasons: Vec<String>,
    /// The first `include` whose file cannot be read, with its place.
    pub(super) missing_include: Option<String>,
}

impl<'a> Block<'a> {
    /// Collects the directives of an nginx block that have to be converted. Records in `ledger`
    /// what becomes of all others, such as that they are not needed or are lost.
    pub(super) fn read(directives: &'a [Directive], kind: BlockKind, ledger: &mut Ledger) -> Self {
        let mut block = Self::default();

        // Set aside the pending reasons for closing a route, so that the block gets only those of
        // its own directives.
        let earlier_reasons = ledger.take_reasons();
        for directive in directives {
            let origin = &directive.origin;

            // A directive counts as needless until another outcome is recorded for it.
            ledger.needless(origin);
            if directive.name() == "include" {
                block.record_missing_include(directive, kind, ledger);
                continue;
            }

            if let Some(parameter) = unknown_parameter(directive) {
                let why = format!("unknown parameter `{parameter}` that may affect security");
                ledger.close(origin, &why);
            }
            if directive.name() == "events" {
                let inner = Self::read(&directive.block, kind, ledger);
                ledger.reasons.extend(inner.closing_reasons);
            }

            match treatment(directive.name(), &directive.args, kind) {
                Treatment::Converted => {
                    block.in_order.push(directive);
                    block
                        .by_name
                        .entry(directive.name())
                        .or_default()
                        .push(directive);
                }
                Treatment::Needless => {}
                Treatment::Differs(how) => ledger.differs(origin, how),
                Treatment::Lost(what) => ledger.lost(origin, what),
                Treatment::Closes(why) => ledger.close(origin, why),
            }
        }

        block.closing_reasons = std::mem::replace(&mut ledger.reasons, earlier_reasons);
        block
    }

    /// Records an `include` that is still there because its file could not be read.
    fn record_missing_include(
        &mut self,
        include: &Directive,
        kind: BlockKind,
        ledger: &mut Ledger,
    ) {
        // At the top level, the files in a `modules` directory only load nginx modules. Nothing is
        // lost with them: a module's directives are reported as unknown where they are used.
        if kind == BlockKind::Main && include.arg(0).contains("modules") {
            return;
        }

        let why = format!(
            "included file `{}` is missing or unreadable",
            include.arg(0)
        );
        let reasons_before = ledger.reasons.len();
        ledger.close(&include.origin, &why);

        // `close` adds no reason if the user has accepted missing includes with `--ignore`.
        let closes_routes = ledger.reasons.len() > reasons_before;
        if closes_routes && self.missing_include.is_none() {
            self.missing_include = Some(format!("{}: {why}", include.origin));
        }
    }

    pub(super) fn all(&self, name: &str) -> &[&'a Directive] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the last directive of this name in the block.
    pub(super) fn one(&self, name: &str) -> Option<&'a Directive> {
        self.all(name).last().copied()
    }
}

/// A chain of nested nginx blocks, the outermost first, in which inherited directives are looked
/// up.
#[derive(Clone)]
pub(super) struct Scope<'a>(Vec<Rc<Block<'a>>>);

impl<'a> Scope<'a> {
    pub(super) fn new(block: Block<'a>) -> Self {
        Self(vec![Rc::new(block)])
    }

    /// Returns the scope of `block`, which is nested in this one.
    pub(super) fn enter(&self, block: impl Into<Rc<Block<'a>>>) -> Self {
        Self([self.0.clone(), vec![block.into()]].concat())
    }

    /// Returns the innermost block, and so only the directives that are not inherited.
    pub(super) fn own_block(&self) -> &Block<'a> {
        &self.0[self.0.len() - 1]
    }

    pub(super) fn blocks(&self) -> impl Iterator<Item = &Block<'a>> {
        self.0.iter().map(Rc::as_ref)
    }

    /// Returns the directives with these names from the innermost block that has any. That is how
    /// nginx inherits: one `allow` in a location cancels all those of its server.
    pub(super) fn all(&self, names: &[&str]) -> Vec<&'a Directive> {
        for block in self.0.iter().rev() {
            let mut found: Vec<_> = names
                .iter()
                .flat_map(|name| block.all(name))
                .copied()
                .collect();
            if !found.is_empty() {
                found.sort_by_key(|directive| directive.origin.serial);
                return found;
            }
        }

        Vec::new()
    }

    /// Returns each `add_header` in effect, as `add_header_inherit` has them inherited.
    pub(super) fn added_headers(&self) -> Vec<&'a Directive> {
        let mut headers = Vec::new();
        let mut mode = "on";
        for block in &self.0 {
            mode = block
                .one("add_header_inherit")
                .map_or(mode, |own| own.arg(0));
            let own = block.all("add_header");
            if mode == "off" || (mode != "merge" && !own.is_empty()) {
                headers.clear();
            }
            headers.splice(0..0, own.iter().copied());
        }

        headers
    }

    /// Returns the directive `name` in effect: the last one in the innermost block that has any.
    pub(super) fn one(&self, name: &str) -> Option<&'a Directive> {
        self.0.iter().rev().find_map(|block| block.one(name))
    }

    /// Returns the directive `name` in effect, unless its argument is `off`.
    pub(super) fn enabled(&self, name: &str) -> Option<&'a Directive> {
        self.one(name).filter(|directive| directive.arg(0) != "off")
    }
}
