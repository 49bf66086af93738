//! The record of one cluster member's state that a region's representative relays by gossip, to
//! other regions or into its own region.
//!
//! Several representatives may relay different records of the same member. Receivers keep the
//! newest data. A later incarnation (run) of the member wins over an earlier one. Within one
//! incarnation, the member info with the higher version wins, and so does the liveness with the
//! later heartbeat. No coordination is needed, and a representative with stale information does no
//! harm.

use super::{
    chitchat_format::IncarnationId,
    published_state::{address, number, state, to_token, token},
    ring_table::IncarnationStatus,
    view_builder::ENTRY_COUNT_BITS,
};
use crate::member::{MemberInfo, MemberState, REMEMBERED_FOR, is_name};
use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct MemberRecord {
    pub(super) incarnation: u64,
    /// The version of the state that the member has published in its region's gossip group.
    pub(super) version: u64,
    /// The last heartbeat number that was received from the member in its region's gossip group.
    pub(super) heartbeat: u64,
    pub(super) gone: bool,
    /// What the member publishes about itself, without the health of services, which regions
    /// exchange as a summary.
    pub(super) info: Arc<MemberInfo>,
}

impl MemberRecord {
    /// Makes a provisional member record from what the member gossips about itself between regions.
    /// It is used until a representative of its region relays a real record.
    pub(super) fn from_published(id: &IncarnationId, status: &IncarnationStatus) -> Option<Self> {
        let info = status.published.member_info(id.address)?;

        // The entry counts of the two rings are unrelated. Without it, any real record is newer
        // than this one.
        let incarnation = id.incarnation >> ENTRY_COUNT_BITS << ENTRY_COUNT_BITS;
        Some(Self {
            incarnation,
            version: 0,
            heartbeat: 0,
            gone: false,
            info: Arc::new(MemberInfo {
                health: BTreeMap::new(),
                ..info
            }),
        })
    }

    /// Merges whatever is newer in another record of the same member. Returns whether anything was
    /// newer.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        match self.incarnation.cmp(&other.incarnation) {
            Ordering::Greater => false,
            Ordering::Less => {
                *self = other.clone();
                true
            }
            Ordering::Equal => {
                let knows_more = other.version > self.version;
                if knows_more {
                    (self.version, self.info) = (other.version, Arc::clone(&other.info));
                }

                // If two representatives received the same last heartbeat, the one that reports the
                // member as gone has waited longer for the next.
                let heard_more = (other.heartbeat, other.gone) > (self.heartbeat, self.gone);
                if heard_more {
                    (self.heartbeat, self.gone) = (other.heartbeat, other.gone);
                }

                knows_more || heard_more
            }
        }
    }

    /// Whether merging `other` into this member record would change nothing but heartbeats and
    /// load.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let mut merged = self.clone();
        merged.merge(other);
        merged.is_equivalent_to(self)
    }

    /// Whether two member records are equal apart from heartbeats and load, which change all the
    /// time and are not worth a message.
    pub(super) fn is_equivalent_to(&self, other: &Self) -> bool {
        let (one, two) = (&self.info, &other.info);
        self.incarnation == other.incarnation
            && self.gone == other.gone
            && (one.state, one.address, one.protocol) == (two.state, two.address, two.protocol)
            && (&one.region, &one.zone, &one.build, &one.configuration)
                == (&two.region, &two.zone, &two.build, &two.configuration)
    }

    pub(super) fn text(&self) -> String {
        let MemberInfo {
            region,
            zone,
            address,
            protocol,
            build,
            state,
            configuration,
            load,
            forget_after: _,
            is_diskless: _,
            health: _,
        } = &*self.info;

        format!(
            "{:x} {:x} {:x} {} {} {load} {address} {}-{} {region} {} {} {}",
            self.incarnation,
            self.version,
            self.heartbeat,
            if self.gone { 'g' } else { 'a' },
            &state.name()[..1],
            protocol.0,
            protocol.1,
            to_token(zone),
            to_token(build),
            to_token(configuration),
        )
    }

    /// Parses the gossip value in which a region's representative relays the state of one member.
    /// Returns `None` if the string is not valid.
    pub(super) fn read(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let mut word = || words.next();
        let hex = |word: &str| u64::from_str_radix(word, 16).ok();
        let (incarnation, version, heartbeat) = (hex(word()?)?, hex(word()?)?, hex(word()?)?);
        let gone = match word()? {
            "g" => true,
            "a" => false,
            _ => return None,
        };

        let state: MemberState = state(word()?)?;
        let load = number(word()?).filter(|load| *load <= 100)?;
        let address = address(word()?)?;
        let (oldest, newest) = word()?.split_once('-')?;
        let protocol = (number(oldest)?, number(newest)?);
        let (region, zone) = (word()?, word()?);
        let (build, configuration) = (token(word()?)?, token(word()?)?);
        if words.next().is_some() || !is_name(region) || !(is_name(zone) || zone == "-") {
            return None;
        }

        let zone = if zone == "-" { "" } else { zone };
        let (region, zone) = (region.into(), zone.into());
        let (forget_after, health) = (REMEMBERED_FOR, BTreeMap::new());
        let info = MemberInfo {
            region,
            zone,
            address,
            protocol,
            build,
            state,
            configuration,
            load,
            forget_after,
            is_diskless: false,
            health,
        };

        Some(Self {
            incarnation,
            version,
            heartbeat,
            gone,
            info: Arc::new(info),
        })
    }
}

#[cfg(test)]
mod tests;
