//! Pages for APIs with several versions: who still calls which.

use super::{AdminReply, AdminRequest, AdminResult, members::MembersQuestion, pages::json_response_of};
use crate::{membership::member_pages::MemberAnswer, records::clients::format_date, telemetry::version_calls::VersionCalls};
use config::ApiConfig;
use serde_json::{Value, json};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

pub(super) fn versions_json(apis: &[Arc<ApiConfig>], calls: &VersionCalls) -> Value {
    let version = |api: &ApiConfig, index: usize| {
        let version = &api.versions[index];
        let callers = calls.of(&api.name, &version.name);
        let callers: Vec<Value> = callers
            .into_iter()
            .map(|(caller, calls)| {
                json!({ "caller": caller, "calls": calls.count, "first": format_date(calls.first), "last": format_date(calls.last) })
            })
            .collect();
        let mut shown = json!(version);
        shown["default"] = json!(api.default == Some(index));
        shown["callers"] = callers.into();
        shown
    };
    let shown = apis.iter().map(|api| {
        let versions: Vec<Value> = (0..api.versions.len()).map(|index| version(api, index)).collect();
        json!({ "api": api.name, "versions": versions })
    });
    shown.collect()
}

/// The calls of all members by API, version and caller. Versions that only some members have are listed, too.
fn merge(answers: Vec<MemberAnswer>) -> Value {
    let (mut apis, mut silent) = (BTreeMap::<String, Vec<Value>>::new(), Vec::new());
    for MemberAnswer { member, page, .. } in answers {
        let page = match page {
            Ok(page) => page,
            Err(why) => {
                silent.push(json!({ "name": member, "why": why }));
                continue;
            }
        };
        for api in list(&page) {
            let versions = apis.entry(text(&api["api"])).or_default();
            for version in list(&api["versions"]) {
                match versions.iter_mut().find(|known| known["name"] == version["name"]) {
                    Some(known) => add_callers(known, version),
                    None => versions.push(version.clone()),
                }
            }
        }
    }
    let items: Vec<Value> = apis.into_iter().map(|(api, versions)| json!({ "api": api, "versions": versions })).collect();
    json!({ "items": items, "silent": silent })
}

fn add_callers(known: &mut Value, more: &Value) {
    let Some(callers) = known["callers"].as_array_mut() else { return };
    for caller in list(&more["callers"]) {
        let Some(same) = callers.iter_mut().find(|known| known["caller"] == caller["caller"]) else {
            callers.push(caller.clone());
            continue;
        };
        same["calls"] = json!(same["calls"].as_u64().unwrap_or_default() + caller["calls"].as_u64().unwrap_or_default());
        // The times have the same form, so their order as text is their order in time.
        same["first"] = json!(text(&same["first"]).min(text(&caller["first"])));
        same["last"] = json!(text(&same["last"]).max(text(&caller["last"])));
    }
    callers.sort_by_key(|caller| Reverse(caller["calls"].as_u64()));
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_string()
}

impl AdminRequest<'_> {
    pub(super) fn versions(self) -> AdminResult {
        self.query.expect_empty()?;
        Ok(json_response_of(&self.backend.versions()).into())
    }

    pub(super) fn cluster_versions(self) -> AdminResult {
        self.query.expect_empty()?;
        Ok(AdminReply::AskAllMembers(MembersQuestion { path: "/v1/versions".into(), query: String::new(), merge: Box::new(merge) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn a_caller_is_listed_once_with_the_calls_of_all_members() {
        let page = |caller: &str, calls: u64, first: &str, last: &str| {
            let callers = [json!({ "caller": caller, "calls": calls, "first": first, "last": last })];
            json!([{ "api": "orders", "versions": [{ "name": "v1", "callers": callers }] }])
        };
        let answer = |member: &str, page| MemberAnswer { member: member.into(), page, waited: UNIX_EPOCH..UNIX_EPOCH };
        let merged = merge(vec![
            answer("a", Ok(page("acme", 2, "2026-01-02", "2026-01-03"))),
            answer("b", Ok(page("acme", 5, "2026-01-01", "2026-01-02"))),
            answer("c", Ok(page("globex", 9, "2026-01-01", "2026-01-01"))),
            answer("d", Err("it does not respond in time".into())),
        ]);
        let callers = json!([
            { "caller": "globex", "calls": 9, "first": "2026-01-01", "last": "2026-01-01" },
            { "caller": "acme", "calls": 7, "first": "2026-01-01", "last": "2026-01-03" },
        ]);
        assert_eq!(merged["items"], json!([{ "api": "orders", "versions": [{ "name": "v1", "callers": callers }] }]));
        assert_eq!(merged["silent"], json!([{ "name": "d", "why": "it does not respond in time" }]));
    }
}
