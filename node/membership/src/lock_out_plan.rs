//! Decides what it takes to lock a node out, from what the members know of it and of each other.

use cluster::{
    keyring::{AuthorityId, LockOuts, ReplacedAuthority},
    store::NodeRole,
};
use std::{collections::BTreeSet, sync::Arc};

/// How many seconds later than its successor a CA may seem to have been made. The locked-out node
/// has reported that time itself.
const BELIEVED_AHEAD: u64 = 365 * 24 * 60 * 60;

pub(super) struct LockOutPlan<'a> {
    name: Arc<str>,
    before: &'a LockOuts,
    /// The versions of the node's role that members remember.
    own: Vec<&'a NodeRole>,
    others: Vec<&'a NodeRole>,
}

impl<'a> LockOutPlan<'a> {
    pub(super) fn new(
        name: &str,
        before: &'a LockOuts,
        roles: impl Iterator<Item = &'a NodeRole>,
    ) -> Self {
        let (own, others) = roles.partition(|role| *role.certificate.node == *name);
        Self {
            name: name.into(),
            before,
            own,
            others,
        }
    }

    pub(super) fn is_known(&self) -> bool {
        !self.own.is_empty() || self.is_done()
    }

    /// Whether an earlier lock-out refuses the node.
    pub(super) fn is_done(&self) -> bool {
        self.before.names.contains(&self.name)
            || !self.own.is_empty()
                && !self
                    .own
                    .iter()
                    .any(|role| self.before.admits(&role.certificate))
    }

    /// Whether the node has joined under a name that an earlier lock-out has left free.
    pub(super) fn is_successor(&self) -> bool {
        !self.own.is_empty()
            && !self.is_done()
            && self
                .before
                .regions
                .values()
                .any(|replaced| replaced.locked_out == self.name)
    }

    /// Whether any member is in this region or has its CA, now or as far as the others remember.
    pub(super) fn knows_region(&self, region: &str) -> bool {
        let is_of_region = |role: &&NodeRole| {
            role.certificate.region.as_deref() == Some(region)
                || role.signs.contains_key(region)
                || role.signed.contains_key(region)
        };
        self.before.regions.contains_key(region)
            || self.own.iter().chain(&self.others).any(is_of_region)
    }

    /// Whether no member remembers a node of this name, as when only a secret was stolen.
    pub(super) fn is_only_a_name(&self) -> bool {
        self.own.is_empty()
    }

    /// Whether an earlier lock-out of this name has replaced the region's CA.
    fn is_replaced(&self, region: &str) -> bool {
        let replaced = self.before.regions.get(region);
        self.is_done() && replaced.is_some_and(|it| it.locked_out == self.name)
    }

    /// Returns the regions that need a new CA, with those that the operator has named. Unless
    /// `again` is set, a repetition leaves out those whose CA it has replaced before.
    pub(super) fn regions(&self, named: &[String], again: bool) -> BTreeSet<Arc<str>> {
        let held = self
            .own
            .iter()
            .flat_map(|role| &role.signed)
            .filter(|(region, authority)| self.before.may_sign(region, authority));

        // The member that had a new CA may have lost it before any other got it.
        let has_signer = |region| {
            self.others
                .iter()
                .filter_map(|role| role.signs.get(region))
                .any(|it| self.before.may_sign(region, it))
        };

        let lost = self
            .before
            .regions
            .keys()
            .filter(|region| self.is_replaced(region) && !has_signer(*region));

        let named = named
            .iter()
            .filter(|region| again || !self.is_replaced(region))
            .map(|region| region.as_str().into());

        held.map(|(region, _)| region)
            .chain(lost)
            .cloned()
            .chain(named)
            .collect()
    }

    /// Returns the lock-outs with these new CAs.
    pub(super) fn lock_outs(&self, successors: &[(Arc<str>, AuthorityId)]) -> LockOuts {
        let mut next = self.before.clone();
        for (region, successor) in successors {
            next.regions
                .insert(region.clone(), self.replacement(region, successor));
        }

        // Otherwise the name stays free, because the next pod of a StatefulSet has it too.
        if self.own.is_empty() || self.own.iter().any(|role| next.admits(&role.certificate)) {
            next.names.insert(self.name.clone());
        }

        next
    }

    fn replacement(&self, region: &Arc<str>, successor: &AuthorityId) -> ReplacedAuthority {
        let earlier = self.before.regions.get(region);
        let held = self
            .others
            .iter()
            .filter_map(|role| role.signs.get(region))
            .map(|authority| authority.created_at);

        let stolen = self
            .own
            .iter()
            .filter_map(|role| role.signed.get(region))
            .map(|it| it.created_at.min(successor.created_at + BELIEVED_AHEAD));

        let is_signer = |role: &NodeRole| {
            role.signs.contains_key(region)
                || earlier.is_some_and(|it| it.signers.contains(&role.certificate.id))
        };

        let certificates = |signs: bool| {
            let here = self.others.iter().filter(|role| {
                role.certificate.region.as_ref() == Some(region)
                    && self.before.admits(&role.certificate)
            });
            here.filter(|role| is_signer(role) == signs)
                .map(|role| role.certificate.id.clone())
                .collect()
        };

        ReplacedAuthority {
            number: earlier.map_or(1, |earlier| earlier.number.saturating_add(1)),
            until: held
                .chain(stolen)
                .chain(earlier.map(|earlier| earlier.until))
                .fold(successor.created_at, u64::max),
            successor: successor.certificate.clone(),
            locked_out: self.name.clone(),
            members: certificates(false),
            signers: certificates(true),
        }
    }
}
