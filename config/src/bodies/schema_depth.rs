//! Decides how deep a body may be nested for the validator of a JSON Schema to fit on the stack.
//!
//! The validator recurses for each subschema that it applies. A subschema for a member or an item
//! reads further into the body, whose depth is limited. Others, such as those of `$ref` and `allOf`,
//! apply to the same value, so nothing in the body ends a loop or a long chain of them.

use jsonschema::{ReferencingError, Registry, uri};
use jsonschema_graph::{Edge, Keyword, NodeId, Position, SchemaGraph};
use serde_json::Value;
use std::{cell::LazyCell, collections::BTreeSet};

/// The most subschemas in a row that may apply to one value.
const CHAIN_MAX: usize = 2_000;

/// The most subschemas that may be applied within each other to a body. The stack of a node's
/// threads has room for them.
const NESTED_MAX: usize = 10_000;

/// The limits below a schema with `unevaluatedProperties` or `unevaluatedItems`: on the subschemas
/// in a row, and on those in all branches. The validator follows each branch again for each of them.
const UNEVALUATED_CHAIN_MAX: usize = 64;
const UNEVALUATED_VISITS_MAX: usize = 10_000;

/// The deepest nesting of any body that is validated.
const BODY_DEPTH_MAX: usize = 100;

/// The start of each message about a schema that exceeds these limits.
pub(super) const TOO_RECURSIVE: &str = "too much recursion";

/// Which loops of subschemas for the same value are accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loops {
    None,
    /// Those that the validator ends by itself. In OpenAPI documents, a type often lists its
    /// subtypes in `oneOf`, and each of them names that type in `allOf`.
    Harmless,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DepthError {
    #[error(
        "at #{0}: the schema refers back to itself for the same value, so validation would never \
         end; a recursive reference must be below a keyword such as `properties` or `items`"
    )]
    Loop(String),
    #[error(
        "at #{0}: more than {CHAIN_MAX} schemas in a row apply to the same value; shorten the \
         chain of references"
    )]
    Chain(String),
    #[error(
        "at #{0}: `unevaluatedProperties` or `unevaluatedItems` would take too long over these \
         references; use `additionalProperties` or `items`"
    )]
    Unevaluated(String),
    #[error(transparent)]
    Reference(#[from] ReferencingError),
}

/// Returns the deepest nesting of a body that the schema at `address` can validate, or `None` if
/// that is any body.
pub(super) fn body_depth_max(
    registry: &Registry<'_>,
    address: &str,
    loops: Loops,
) -> Result<Option<usize>, DepthError> {
    let (file, pointer) = address.split_once('#').unwrap_or((address, ""));
    let resolver = registry.resolver(uri::from_str(file)?);
    let graph = SchemaGraph::build(resolver.lookup(&format!("#{pointer}"))?)?;
    let groups = groups(&graph, loops)?;

    let chains = deepest(&graph, &groups, &[]);
    let lengths = graph
        .nodes()
        .map(|node| (chains[node.index()], node.index()));
    let (longest, start) = lengths.max().unwrap_or_default();
    if longest > CHAIN_MAX
        && let Some(start) = graph.nodes().nth(start)
    {
        return Err(DepthError::Chain(graph.node(start).pointer().into()));
    }
    refuse_dynamic_loops(&graph, &groups)?;
    refuse_slow_unevaluated(&graph)?;

    // The graph does not show where a dynamic reference leads. It may be any schema, whose chain
    // then follows that of the reference.
    let mut edges = graph.nodes().flat_map(|node| graph.edges(node));
    if edges.any(is_dynamic) {
        let levels = NESTED_MAX / (2 * longest) - 1;
        return Ok(Some(levels).filter(|levels| *levels < BODY_DEPTH_MAX));
    }
    if longest * (BODY_DEPTH_MAX + 1) <= NESTED_MAX {
        return Ok(None);
    }

    let mut nested = chains;
    Ok((0..BODY_DEPTH_MAX).find(|_| {
        nested = deepest(&graph, &groups, &nested);
        nested[graph.root().index()] > NESTED_MAX
    }))
}

fn is_for_same_value(edge: &Edge<'_>) -> bool {
    edge.position == Position::Instance
}

fn has_unevaluated(graph: &SchemaGraph<'_>, node: NodeId) -> bool {
    let has = |keyword| graph.node(node).contents().get(keyword).is_some();
    has("unevaluatedProperties") || has("unevaluatedItems")
}

fn is_dynamic(edge: &Edge<'_>) -> bool {
    matches!(edge.keyword, Keyword::DynamicRef | Keyword::RecursiveRef)
}

/// Returns all subschemas, each after those that it applies to the same value. Those of one loop
/// form a group, and any other is alone in its group.
fn groups(graph: &SchemaGraph<'_>, loops: Loops) -> Result<Vec<Vec<NodeId>>, DepthError> {
    let components = graph.components_by(is_for_same_value);
    let is_refused = |node: &NodeId| {
        components.is_cyclic(components.of(*node))
            && (loops == Loops::None || has_unevaluated(graph, *node))
    };
    if let Some(node) = graph.nodes().find(is_refused) {
        return Err(DepthError::Loop(graph.node(node).pointer().into()));
    }

    let mut nodes: Vec<NodeId> = graph.nodes().collect();
    nodes.sort_by_key(|node| components.of(*node));
    let groups = nodes.chunk_by(|a, b| components.of(*a) == components.of(*b));
    Ok(groups.map(<[NodeId]>::to_vec).collect())
}

/// Returns for each subschema how many may be applied within each other from there on. `inner` has
/// the same numbers for the members and items of the value, and is empty for a value without any.
fn deepest(graph: &SchemaGraph<'_>, groups: &[Vec<NodeId>], inner: &[usize]) -> Vec<usize> {
    let mut nested = vec![0; graph.nodes().count()];
    for group in groups {
        let edges = group.iter().flat_map(|node| graph.edges(*node));
        let after = edges.filter_map(|edge| match edge.position {
            Position::Instance => nested.get(edge.target.index()),
            _ => inner.get(edge.target.index()),
        });

        let count = group.len() + after.max().unwrap_or(&0);
        for node in group {
            nested[node.index()] = count;
        }
    }

    nested
}

fn refuse_slow_unevaluated(graph: &SchemaGraph<'_>) -> Result<(), DepthError> {
    let components = LazyCell::new(|| graph.components());
    let is_recursive = |node| components.is_cyclic(components.of(node));

    let mut starts = graph.nodes().filter(|node| has_unevaluated(graph, *node));
    match starts.find(|start| is_slow(graph, *start, is_recursive)) {
        Some(start) => Err(DepthError::Unevaluated(graph.node(start).pointer().into())),
        None => Ok(()),
    }
}

/// Follows all branches from `start` that stay at the same value, and returns whether they exceed
/// the limits. A recursive pattern in two of them doubles the work with each level of the body.
fn is_slow(graph: &SchemaGraph<'_>, start: NodeId, is_recursive: impl Fn(NodeId) -> bool) -> bool {
    let (mut waiting, mut path, mut patterns) = (vec![(start, 0)], Vec::new(), BTreeSet::new());
    for _ in 0..=UNEVALUATED_VISITS_MAX {
        let Some((node, depth)) = waiting.pop() else {
            return false;
        };
        if depth == UNEVALUATED_CHAIN_MAX {
            return true;
        }

        path.truncate(depth);
        path.push(node);
        for edge in graph.edges(node) {
            if is_for_same_value(edge) && !path.contains(&edge.target) {
                waiting.push((edge.target, depth + 1));
            } else if edge.keyword == Keyword::PatternProperties
                && is_recursive(edge.target)
                && !patterns.insert(edge.target)
            {
                return true;
            }
        }
    }

    true
}

/// Refuses a schema that a dynamic reference may lead to, and that has such a reference for the
/// same value.
fn refuse_dynamic_loops(graph: &SchemaGraph<'_>, groups: &[Vec<NodeId>]) -> Result<(), DepthError> {
    let mut has_dynamic = vec![false; graph.nodes().count()];
    for node in groups.iter().flatten() {
        let mut edges = graph.edges(*node).iter().filter(|it| is_for_same_value(it));
        has_dynamic[node.index()] =
            edges.any(|it| is_dynamic(it) || has_dynamic[it.target.index()]);

        let schema = graph.node(*node);
        if has_dynamic[node.index()] && is_dynamic_target(schema.contents()) {
            return Err(DepthError::Loop(schema.pointer().into()));
        }
    }

    Ok(())
}

fn is_dynamic_target(schema: &Value) -> bool {
    schema["$dynamicAnchor"].is_string() || schema["$recursiveAnchor"] == true
}

/// Returns the addresses of the schemas within `value` that a dynamic reference may lead to. No
/// other reference needs to name them.
pub(super) fn dynamic_targets(value: &Value, address: &str) -> Vec<String> {
    let mut found = Vec::from_iter(is_dynamic_target(value).then(|| address.to_string()));
    for (name, inner) in value.as_object().into_iter().flatten() {
        let step = crate::percent::encode(&name.replace('~', "~0").replace('/', "~1"));
        found.extend(dynamic_targets(inner, &format!("{address}/{step}")));
    }
    for (index, inner) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(dynamic_targets(inner, &format!("{address}/{index}")));
    }

    found
}

/// Returns how deep the objects and lists of a well-formed JSON text are nested.
pub(super) fn depth_of(json: &[u8]) -> usize {
    let (mut depth, mut deepest, mut is_in_string) = (0, 0, false);
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match (byte, is_in_string) {
            (b'\\', _) => _ = bytes.next(),
            (b'"', _) => is_in_string = !is_in_string,
            (b'{' | b'[', false) => depth += 1,
            (b'}' | b']', false) => depth -= 1,
            _ => {}
        }
        deepest = depth.max(deepest);
    }

    deepest
}
