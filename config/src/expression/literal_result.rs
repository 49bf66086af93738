//! Finds results that are written in an expression, such as the keys in
//! `claim.tenant == 'a' ? 'key-1' : 'key-2'`. A request only chooses among those.

use super::library;
use cel::{
    IdedExpr,
    common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators},
};

/// Whether some result of a compiled expression is a literal text, or is made of such texts alone.
pub(super) fn may_be_literal(node: &IdedExpr) -> bool {
    match &node.expr {
        // An empty alternative says that there is no value.
        Expr::Literal(LiteralValue::String(text)) => !text.is_empty(),
        Expr::Select(select) => has_literal_item(&select.operand),
        Expr::Call(call) => may_return_literal(call),
        _ => false,
    }
}

fn may_return_literal(call: &CallExpr) -> bool {
    let mut operands = call.target.as_deref().into_iter().chain(&call.args);

    match &*call.func_name {
        operators::CONDITIONAL => operands.skip(1).any(may_be_literal),
        "or" | "orValue" => operands.any(may_be_literal),
        library::COUNT => operands.next().is_some_and(may_be_literal),
        operators::INDEX | operators::OPT_INDEX | operators::OPT_SELECT => {
            operands.next().is_some_and(has_literal_item)
        }
        _ => operands.next().is_some_and(may_be_literal) && operands.all(may_be_literal),
    }
}

fn has_literal_item(node: &IdedExpr) -> bool {
    match &node.expr {
        Expr::List(list) => list.elements.iter().any(has_literal_item),
        Expr::Map(map) => map.entries.iter().any(|entry| {
            matches!(&entry.expr, EntryExpr::MapEntry(entry) if has_literal_item(&entry.value))
        }),
        Expr::Call(call) if call.func_name == library::COUNT => {
            call.args.first().is_some_and(has_literal_item)
        }
        _ => may_be_literal(node),
    }
}
