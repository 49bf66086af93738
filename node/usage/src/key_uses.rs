//! When each API key was last used at any node, in minutes since 1970.

use crate::{
    Usage, UsageState,
    messages::{ChangePosition, ChangedValues, Question},
};
use actors::credentials::api_keys::ApiKeyId;
use std::sync::Arc;

pub(super) const KEY_USES_FILE: &str = "key-uses.v1";

/// The most replies with changed entries, such as the last uses of API keys, that are fetched from
/// one member in a row.
pub(super) const ANSWERS_MAX: usize = 32;

/// The most last-use times that are kept for API keys which this node does not know; beyond it they
/// are all forgotten. Some are kept because the records of new keys may still be on their way.
const UNKNOWN_MAX: usize = 100_000;

impl Usage {
    /// Records when this node last used each API key, and tells the key registry of the uses at
    /// other nodes.
    pub(super) fn exchange_key_uses(&self, UsageState { key_uses, .. }: &mut UsageState) {
        let keys = &self.environment.keys;
        let mut count = 0;
        keys.exchange_last_uses(|id, minute| {
            count += 1;
            key_uses.add(*id.bytes(), minute)
        });

        if key_uses.values.len() > count + UNKNOWN_MAX {
            key_uses.values.retain(|id, _| {
                str::from_utf8(id)
                    .ok()
                    .and_then(ApiKeyId::parse)
                    .is_some_and(|id| keys.get(id).is_some())
            });
        }
    }

    pub(super) fn key_uses_after(
        &self,
        state: &mut UsageState,
        known: &ChangePosition,
    ) -> ChangedValues {
        self.exchange_key_uses(state);
        state.key_uses.changes_after(known)
    }

    /// Fetches the last uses of API keys from a member. If it does not answer, they are fetched
    /// another time.
    pub(super) async fn fetch_key_uses(self: &Arc<Self>, member: &str) {
        for _ in 0..ANSWERS_MAX {
            let position = self.state.lock().await.key_uses.position_at(member);
            let Ok(changes) = self
                .ask_peer::<ChangedValues>(member, Question::KeyUses(position))
                .await
            else {
                return;
            };

            let member = member.into();
            let has_more = changes.has_more;
            self.with_state(move |usage, state| {
                state.key_uses.take_changes(member, &changes);
                if !changes.entries.is_empty() {
                    usage.exchange_key_uses(state);
                }
            })
            .await;

            if !has_more {
                return;
            }
        }
    }
}
