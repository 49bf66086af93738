//! Finds results that are written in an expression, such as the keys in
//! `claim.tenant == 'a' ? 'key-1' : 'key-2'`. A request only chooses among those.

use super::library;
use cel::{
    IdedExpr,
    common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators},
};

/// Whether some result of a compiled expression has literal text, and no value of the request.
pub(super) fn may_be_literal(node: &IdedExpr) -> bool {
    match &node.expr {
        // An empty alternative says that there is no value.
        Expr::Literal(LiteralValue::String(text)) => !text.is_empty(),
        Expr::Literal(_) => true,
        Expr::List(list) => list.elements.iter().any(may_be_literal),
        Expr::Map(map) => map.entries.iter().any(|entry| {
            matches!(&entry.expr, EntryExpr::MapEntry(entry) if may_be_literal(&entry.value))
        }),
        Expr::Select(select) => may_be_literal(&select.operand),
        Expr::Call(call) => may_return_literal(call),
        Expr::Ident(_) | Expr::Comprehension(_) | Expr::Struct(_) | Expr::Unspecified => false,
    }
}

fn may_return_literal(call: &CallExpr) -> bool {
    let mut operands = call.target.as_deref().into_iter().chain(&call.args);

    match &*call.func_name {
        operators::CONDITIONAL => operands.skip(1).any(may_be_literal),
        "or" | "orValue" => operands.any(may_be_literal),
        operators::INDEX | operators::OPT_INDEX | operators::OPT_SELECT | library::COUNT => {
            operands.next().is_some_and(may_be_literal)
        }
        _ => operands.all(may_be_literal),
    }
}
