//! The extra JSON fields that an error response (RFC 9457) needs so that LLM and MCP clients show
//! its text.

use config::{CostSource, ErrorCode};
use live::snapshot::LiveRoute;
use protocol::problem_document::ProblemValue;
use serde_json::{Value, json};

/// The JSON-RPC error code of a rejection. JSON-RPC leaves this code to servers.
const SERVER_ERROR: i32 = -32_000;

/// A request extension with the JSON-RPC id by which an MCP client finds the call that is refused.
#[derive(Clone, Debug)]
pub(crate) struct McpRequestId(pub(crate) Value);

/// The members that are added to a problem document for LLM or MCP clients.
pub(crate) struct ClientForm {
    members: Vec<(&'static str, Value)>,
    is_mcp: bool,
}

/// Returns the extra JSON fields that LLM or MCP clients need in an error response to show its
/// text. `None` for a route that has no such clients. `id` is the JSON-RPC id of an MCP call.
pub(crate) fn client_form(
    live: &LiveRoute,
    id: Option<&Value>,
    title: &str,
    detail: &str,
    code: ErrorCode,
) -> Option<ClientForm> {
    let route = &live.route;
    let counts_llm_tokens = route.reported_cost.as_ref().is_some_and(
        |cost| matches!(&cost.source, CostSource::Json(fields) if fields.api.is_some()),
    );
    // No setting says that a route serves LLM or MCP clients. It shows in that the route counts the
    // tokens of a language model, or is chosen by the model or tool that the body names.
    if !counts_llm_tokens && !route.is_selected_by_body() {
        return None;
    }

    let message = format!("{title}: {detail} ({code})");
    let members = if live.is_mcp {
        vec![
            ("jsonrpc", json!("2.0")),
            ("id", json!(id)),
            ("error", json!({ "code": SERVER_ERROR, "message": message })),
        ]
    } else {
        vec![(
            "error",
            json!({ "message": message, "type": "gateway_error", "code": code }),
        )]
    };

    Some(ClientForm {
        members,
        is_mcp: live.is_mcp,
    })
}

impl ClientForm {
    pub(crate) fn members(&self) -> impl Iterator<Item = (&str, ProblemValue<'_>)> {
        self.members
            .iter()
            .map(|(name, value)| (*name, ProblemValue::Json(value)))
    }

    /// Returns `application/json` for MCP clients, which read an error only from this type.
    pub(crate) fn content_type(&self) -> Option<&'static str> {
        self.is_mcp.then_some("application/json")
    }
}
