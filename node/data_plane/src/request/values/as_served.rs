//! Describes a request as it will actually be served. Every access check evaluates this form.
//!
//! A route may treat several spellings of a path as the same, change the method, serve a file with
//! a different name, or translate to gRPC, where a field has two names. Each of these could bypass
//! a check that saw only what the caller sent.

use super::{caller_values::PathOwner, transform};
use crate::request::{
    rejection::{PathRefusal, Rejection},
    state::head::CheckedRequest,
};
use config::{Expression, ListenerConfig, Route, RoutingRequest, RoutingTable};
use http::{HeaderMap, Method, request::Parts, uri::PathAndQuery};
use live::{grpc_methods::GrpcMethods, snapshot::LiveRoute};
use protocol::{
    content_coding::ContentCoding,
    request_target::{self, NormalPath, unescape},
};
use std::borrow::Cow;
use strum::VariantArray;
use transcoding::GrpcCall;

/// The caller's HTTP method, and the one that the endpoint gets.
#[derive(Clone, Copy)]
pub(crate) struct Methods<'a> {
    pub(crate) sent: &'a Method,
    pub(crate) served: &'a Method,
}

impl<'a> Methods<'a> {
    pub(crate) fn new(route: Option<&'a Route>, parts: &'a Parts) -> Self {
        Self {
            sent: &parts.method,
            served: route.map_or(&parts.method, |route| {
                route.request.method_for(&parts.method)
            }),
        }
    }

    /// Returns the caller's method, and the endpoint's if it differs.
    pub(crate) fn both(self) -> impl Iterator<Item = &'a Method> {
        let other = (self.served != self.sent).then_some(self.served);
        [self.sent].into_iter().chain(other)
    }
}

/// Returns a second spelling of `path` for which a CEL condition is evaluated, or `None` if it is
/// the same. Route matching merges repeated slashes and may ignore case, so a caller could
/// otherwise reach the route with a spelling that evades the condition. For
/// `path.startsWith("/Admin")` on a route that ignores case, `//ADMIN/X` becomes `/Admin/x`.
pub(crate) fn routed_path(route: &Route, path: &str, condition: &Expression) -> Option<String> {
    let mut routed = Cow::Borrowed(path);
    if path.contains("//") {
        routed = with_merged_slashes(path).into();
    }
    if route.matcher.ignores_case {
        routed = condition.in_own_case(&routed).into();
    }

    match routed {
        Cow::Owned(routed) if routed != path => Some(routed),
        _ => None,
    }
}

/// Like [`routed_path`], for the path from which the condition's captures are also taken. Only the
/// words that occur in the condition's string literals change their case, because a capture may be
/// compared with a name.
pub(crate) fn routed_captures(route: &Route, path: &str, condition: &Expression) -> Option<String> {
    let merged = with_merged_slashes(path);
    let routed = if route.matcher.ignores_case {
        condition.with_own_words(&merged)
    } else {
        merged
    };
    (routed != path).then_some(routed)
}

pub(crate) fn with_merged_slashes(path: &str) -> String {
    String::from_utf8_lossy(&request_target::merge_slashes(path.as_bytes())).into_owned()
}

/// Decodes the percent-encoded spaces and non-ASCII bytes of a path, if a path literal in the CEL
/// condition has such characters unescaped, so that the two can be compared. All other escapes
/// stay.
pub(crate) fn as_condition_writes<'p>(path: &'p str, condition: &Expression) -> Cow<'p, str> {
    if !path.contains('%') || !condition.has_unescaped_text() {
        return path.into();
    }

    let mut pieces = path.split('%');
    let mut text = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        if let Some((digits, rest)) = piece.split_at_checked(2)
            && let Ok(byte) = u8::from_str_radix(digits, 16)
            && (byte == b' ' || !byte.is_ascii())
        {
            text.push(byte);
            text.extend_from_slice(rest.as_bytes());
        } else {
            text.push(b'%');
            text.extend_from_slice(piece.as_bytes());
        }
    }

    String::from_utf8_lossy(&text).into_owned().into()
}

/// Returns the other paths under which a file's content is served. `added` is what shoal has
/// appended to the caller's `path` to find the file, such as `index.html`. A precompressed file,
/// such as `/app.js.gz`, also has the content of its original, `/app.js`.
pub(crate) fn paths_of_file(path: &str, added: &str) -> Vec<String> {
    let full_path = [path, added].concat();

    let mut paths = Vec::new();
    if let Some(original) = ContentCoding::VARIANTS
        .iter()
        .find_map(|coding| full_path.strip_suffix(coding.file_ending()))
    {
        paths.push(original.to_string());
    }
    if !added.is_empty() {
        paths.push(full_path);
    }

    paths
}

/// Returns the shorter paths to which a route may add an ending or the name of its index file, and
/// so arrive at `full_path`. For `/a/index.html` these are `/a/index`, `/a/` and `/a`.
pub(crate) fn shorter_paths_of_file(full_path: &str) -> impl Iterator<Item = &str> {
    let name_start = full_path.rfind('/').map_or(0, |slash| slash + 1);
    let (directory, name) = full_path.split_at(name_start);

    // A file's name has at most 255 bytes, which bounds the number of dots.
    let without_endings = name
        .match_indices('.')
        .map(move |(dot, _)| &full_path[..name_start + dot]);
    let without_slash = directory.strip_suffix('/').filter(|path| !path.is_empty());
    without_endings.chain([directory]).chain(without_slash)
}

/// Returns the route that matches `path`, if that is another than `route` and has an access check
/// which `route` lacks.
pub(crate) fn stricter_owner<'t>(
    route: &Route,
    path: &str,
    checked: &CheckedRequest<'_>,
    (table, listener): (&'t RoutingTable, &ListenerConfig),
    headers: &HeaderMap,
) -> Option<&'t Route> {
    let asked = RoutingRequest {
        path,
        ..checked.routing_request(table, listener, &Method::GET, headers)
    };
    let owner = table.find(&asked, &mut ())?;

    let may_serve = owner.id == *route.id_without_operation()
        || route
            .protection()
            .is_at_least_as_strict_as(owner.protection());
    if may_serve { None } else { Some(owner) }
}

/// Tells which query parameters name the same field of a gRPC call, as `user_id` and `userId` do.
/// Has an entry for each service of the route that translates to gRPC: the call that the request
/// becomes there, or `None` if that is not known.
pub(crate) struct FieldNames(Vec<Option<GrpcCall>>);

impl FieldNames {
    /// Looks up the gRPC methods that a request may call. Returns `None` unless a service of the
    /// route translates to gRPC.
    pub(crate) fn new(
        live: &LiveRoute,
        checked: &CheckedRequest<'_>,
        method: &Method,
    ) -> Option<Self> {
        let calls: Vec<_> = live
            .sides()
            .iter()
            .filter_map(|to| to.service.methods.as_ref())
            .map(|methods| find_call(methods, &live.route, checked, method))
            .collect();

        (!calls.is_empty()).then_some(Self(calls))
    }

    pub(crate) fn are_same(&self, one: &str, other: &str) -> bool {
        one == other
            || self
                .0
                .iter()
                .any(|call| is_same_field(call.as_ref(), one, other))
    }

    /// Returns the values that a query string gives a gRPC field, under any of the field's names.
    pub(crate) fn values<'q>(
        &'q self,
        query: &'q str,
        name: &'q str,
    ) -> impl Iterator<Item = Vec<u8>> + 'q {
        config::percent::query_pairs(query)
            .filter(move |(sent_name, _)| {
                self.are_same(name, &String::from_utf8_lossy(&unescape(sent_name)))
            })
            .map(|(_, value)| unescape(value))
    }

    /// Removes the query parameters that are other names for a gRPC field that the route removes or
    /// sets. If the route sets `user_id`, a caller could otherwise override that with `userId`.
    pub(crate) fn without_other_names(&self, route: &Route, target: PathAndQuery) -> PathAndQuery {
        let edits = &route.request;
        let set = edits
            .query_set
            .iter()
            .map(|(name, _)| name)
            .chain(edits.query_templates.iter().map(|(name, _)| name));
        let edited: Vec<&str> = set.chain(&edits.query_remove).map(|name| &**name).collect();

        let query = target.query().unwrap_or_default();
        let kept = request_target::filter_query(query, |name| self.is_alias(name, &edited), &[]);
        let mark = if kept.is_empty() { "" } else { "?" };
        PathAndQuery::try_from([target.path(), mark, &kept].concat())
            .expect("parts of a target are one")
    }

    /// Whether `name` is not among `names`, but names the same field as one of them.
    fn is_alias(&self, name: &[u8], names: &[&str]) -> bool {
        let name = String::from_utf8_lossy(name);
        !names.contains(&&*name) && names.iter().any(|listed| self.are_same(listed, &name))
    }
}

fn find_call(
    methods: &GrpcMethods,
    route: &Route,
    checked: &CheckedRequest<'_>,
    method: &Method,
) -> Option<GrpcCall> {
    let path = transform::rewritten_path(route, &checked.path, PathOwner::Anyone).ok()?;
    let path = PathAndQuery::try_from(&*path).ok()?;
    let method = route.request.method_for(method);
    methods.transcoder()?.find(method, &path).ok()
}

fn is_same_field(call: Option<&GrpcCall>, one: &str, other: &str) -> bool {
    match call {
        Some(call) => call.is_same_field(one, other),
        // The service's method definitions are not known yet, but may arrive before the request is
        // translated. So go by the usual naming rule.
        None => transcoding::usual_json_name(one) == transcoding::usual_json_name(other),
    }
}

/// Refuses a path with an encoded slash, a semicolon or a double escape, unless the route allows
/// it.
#[inline]
pub(crate) fn check_spelling(path: &NormalPath<'_>, route: &Route) -> Result<(), Rejection> {
    if path.encoded_slash && !route.encoded_slash {
        return Err(Rejection::Path(PathRefusal::EncodedSlash));
    }
    if path.semicolon && !route.semicolon {
        return Err(Rejection::Path(PathRefusal::Semicolon));
    }
    if path.double_escape && !route.double_escape {
        return Err(Rejection::Path(PathRefusal::DoubleEscape));
    }

    Ok(())
}
