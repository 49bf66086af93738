//! Decides the next step of a key rotation.
//!
//! No node may activate a key before all nodes hold it, and no node may remove a key before all
//! have stopped using it. An unreachable node counts as one that has not taken the step. If it will
//! not come back, an operator has to remove it from the cluster first.

use super::{KeyId, KeyPurpose, Keyring};
use std::sync::Arc;

/// Which of the cluster's secret keys for one purpose another node holds, and which one it uses, as
/// it reports them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeKeys {
    pub node: Arc<str>,
    pub keys: Vec<KeyId>,
    pub used: KeyId,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RotationStep {
    /// The next step is to add a new key to the keyring, which begins a rotation. So far all nodes
    /// have only one key for this purpose.
    Add,
    /// The key rotation waits for these nodes, which have not completed the previous step.
    Wait {
        key: KeyId,
        nodes: Vec<Arc<str>>,
    },
    Use(KeyId),
    Remove(KeyId),
}

impl Keyring {
    /// Returns the step of a key rotation that this node may take next, given the keys of the other
    /// nodes.
    pub fn next_step(&self, purpose: KeyPurpose, others: &[NodeKeys]) -> RotationStep {
        let newest = self
            .ids(purpose)
            .last()
            .expect("a keyring holds a key for each purpose");

        let used = self.active_key_id(purpose);
        if newest != used {
            return wait_for(newest, others, |other| other.keys.contains(&newest))
                .unwrap_or(RotationStep::Use(newest));
        }

        let Some(old) = self.ids(purpose).find(|id| *id != used) else {
            // Nodes that are behind have to catch up first: a third key would leave them two steps
            // back.
            return wait_for(used, others, |other| other.keys == [used])
                .unwrap_or(RotationStep::Add);
        };

        wait_for(used, others, |other| other.used == used).unwrap_or(RotationStep::Remove(old))
    }
}

fn wait_for(
    key: KeyId,
    others: &[NodeKeys],
    is_there: impl Fn(&NodeKeys) -> bool,
) -> Option<RotationStep> {
    let nodes: Vec<_> = others
        .iter()
        .filter(|other| !is_there(other))
        .map(|other| other.node.clone())
        .collect();
    (!nodes.is_empty()).then_some(RotationStep::Wait { key, nodes })
}
