//! Reads what the members of the cluster have answered to the same admin request.

use api::{ByMember, SilentMember};
use membership::member_api::MemberAnswer;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// Deserializes the members' responses. Returns them with the members' names, and the members
/// without a valid response.
pub(crate) fn read_answers<P: DeserializeOwned>(
    answers: Vec<MemberAnswer>,
) -> (Vec<(Arc<str>, P)>, Vec<SilentMember>) {
    let mut replies = Vec::new();
    let mut silent = Vec::new();
    for MemberAnswer { member, reply, .. } in answers {
        match reply.and_then(|reply| {
            serde_json::from_value(reply).map_err(|error| error.to_string().into())
        }) {
            Ok(reply) => replies.push((member, reply)),
            Err(why) => silent.push(SilentMember {
                name: member.to_string(),
                why,
            }),
        }
    }

    (replies, silent)
}

pub(crate) fn by_member<P: DeserializeOwned>(answers: Vec<MemberAnswer>) -> ByMember<P> {
    let (replies, silent) = read_answers(answers);
    ByMember {
        members: replies
            .into_iter()
            .map(|(member, reply)| (member.to_string(), reply))
            .collect(),
        silent,
    }
}
