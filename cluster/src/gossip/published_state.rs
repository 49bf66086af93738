//! The keys and values that a member publishes in a gossip group (ring). Only this module parses
//! and formats them.
//!
//! Each key is parsed by itself, and only when it has changed. A key that cannot be parsed is
//! ignored and counted, and the others are still used: a newer release may publish more than this
//! one understands. Each list has a maximum length.
//!
//! | key | ring | content |
//! |---|---|---|
//! | `f` | both | region, zone, protocol versions and build; without it the member is ignored |
//! | `s` `c` `l` | both | state, configuration, load |
//! | `g` | region | the seconds after which the member is to be forgotten once it is gone, if that is less than a day |
//! | `d` | both | `1`: the member has no `state_dir`; in the world ring, no member of its region has one |
//! | `D` | region | the other regions that the member hears with `d` |
//! | `h/SERVICE` | both | usable and total endpoints, as judged by the member; in the world ring, by its region |
//! | `p` | region | how many members may be behind a partition, if this side has no majority |
//! | `v` | region | the visibility row |
//! | `x/NAME` `X/REGION` | both | forget the member or region up to this generation |
//! | `w` | both | `1`: the member is a representative, and the keys below are valid |
//! | `m/NAME` | both | a [`MemberRecord`]: of its own region's members in the world ring, of other regions' members in the region ring |
//! | `n` | both | the member is in the world ring, and hears these regions there |
//! | `r/REGION` | region | the representatives of a region, and the regions that it hears |
//! | `q/REGION/SERVICE` | region | the region's `h/SERVICE` |
//! | `e` | world | the member is no representative any more and leaves the ring |

use super::member_record::MemberRecord;
use crate::{
    health::ServiceHealth,
    member::{MemberInfo, MemberState, REMEMBERED_FOR, is_name},
    visibility::VisibilityRow,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};
use strum::VariantArray;

/// The maximum length of the build identifier and of the configuration hash that a member publishes
/// by gossip.
const TOKEN_MAX: usize = 64;

/// The smallest `forget_after` that a member may publish: how long others keep it in their member
/// lists after it stops responding.
const FORGET_AFTER_MIN: Duration = Duration::from_secs(60);

const SERVICES_MAX: usize = 512;
const RECORDS_MAX: usize = 2_048;
const REGIONS_MAX: usize = 64;
const SPEAKERS_MAX: usize = 8;

/// The maximum number of members, and separately of regions, that a node records as removed from
/// the cluster by an operator.
pub(super) const FORGOTTEN_MAX: usize = 256;

/// The parsed keys and values that one incarnation (run) of a cluster member has published in one
/// gossip group.
#[derive(Default, PartialEq, Debug)]
pub(super) struct PublishedState {
    pub(super) static_info: Option<StaticInfo>,
    pub(super) state: Option<MemberState>,
    pub(super) configuration: Arc<str>,
    pub(super) load: u8,
    pub(super) forget_after: Option<Duration>,
    pub(super) is_diskless: bool,
    pub(super) diskless_regions: BTreeSet<Arc<str>>,
    pub(super) health: BTreeMap<Arc<str>, ServiceHealth>,
    pub(super) cut_off_from: u16,
    pub(super) row: Option<VisibilityRow>,
    pub(super) forgotten: BTreeMap<Arc<str>, u64>,
    pub(super) forgotten_regions: BTreeMap<Arc<str>, u64>,
    pub(super) is_representative: bool,
    pub(super) records: BTreeMap<Arc<str>, MemberRecord>,
    pub(super) heard_regions: BTreeSet<Arc<str>>,
    pub(super) notes: BTreeMap<Arc<str>, RegionNote>,
    pub(super) region_health: BTreeMap<Arc<str>, BTreeMap<Arc<str>, ServiceHealth>>,
    pub(super) ended: bool,
    /// The number of the member's gossip keys that could not be parsed.
    pub(super) unreadable: u64,
}

/// The part of a member's published state that does not change while its process runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct StaticInfo {
    pub(super) region: Arc<str>,
    pub(super) zone: Arc<str>,
    pub(super) protocol: (u16, u16),
    pub(super) build: Arc<str>,
}

/// What a representative (a member that gossips with other regions) tells its own region about
/// another one: that region's representatives, and the regions that it hears from.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct RegionNote {
    pub(super) representatives: BTreeSet<Arc<str>>,
    pub(super) heard_regions: BTreeSet<Arc<str>>,
}

impl PublishedState {
    /// Parses and stores the value of one of the member's gossip keys, or deletes the key if
    /// `value` is `None`.
    pub(super) fn update(&mut self, key: &str, value: Option<&str>) {
        let read = match key.split_once('/') {
            None => self.take_plain(key, value),
            Some((kind, name)) => self.take_named(kind, name, value),
        };

        if read.is_none() {
            self.unreadable += 1;
        }
    }

    fn take_plain(&mut self, key: &str, value: Option<&str>) -> Option<()> {
        match (key, value) {
            ("f", Some(value)) => self.static_info = Some(StaticInfo::read(value)?),
            ("s", Some(value)) => self.state = Some(state(value)?),
            ("c", Some(value)) => self.configuration = token(value)?,
            ("l", Some(value)) => self.load = number(value).filter(|load| *load <= 100)?,
            ("g", value) => {
                self.forget_after = value.and_then(forget_after);
                return (self.forget_after.is_some() == value.is_some()).then_some(());
            }
            ("v", value) => {
                self.row = value.and_then(VisibilityRow::read);
                return (self.row.is_some() == value.is_some()).then_some(());
            }
            ("p", value) => self.cut_off_from = value.map_or(Some(0), number)?,
            ("w", value) => self.is_representative = value == Some("1"),
            ("n", value) => self.heard_regions = regions(value)?,
            ("d", value) => self.is_diskless = value == Some("1"),
            ("D", value) => self.diskless_regions = regions(value)?,
            ("e", value) => self.ended = value == Some("1"),
            // Unknown keys come from a newer release. A deleted state or configuration keeps its
            // last value.
            _ => {}
        }

        Some(())
    }

    fn take_named(&mut self, kind: &str, name: &str, value: Option<&str>) -> Option<()> {
        match kind {
            "h" => put(
                &mut self.health,
                service(name)?,
                value,
                summary,
                SERVICES_MAX,
            ),
            "x" => put(
                &mut self.forgotten,
                named(name)?,
                value,
                number,
                FORGOTTEN_MAX,
            ),
            "X" => put(
                &mut self.forgotten_regions,
                named(name)?,
                value,
                number,
                FORGOTTEN_MAX,
            ),
            "m" => put(
                &mut self.records,
                named(name)?,
                value,
                MemberRecord::read,
                RECORDS_MAX,
            ),
            "r" => put(
                &mut self.notes,
                named(name)?,
                value,
                RegionNote::read,
                REGIONS_MAX,
            ),
            "q" => {
                let (region, name) = name.split_once('/')?;
                let (region, name) = (named(region)?, service(name)?);
                if !self.region_health.contains_key(region)
                    && self.region_health.len() >= REGIONS_MAX
                {
                    return None;
                }

                put(
                    self.region_health.entry(region.into()).or_default(),
                    name,
                    value,
                    summary,
                    SERVICES_MAX,
                )
            }
            _ => Some(()),
        }
    }

    /// Builds a member's info from its gossip keys. Returns `None` until it has published at least
    /// its static info (the key `f`) and its state (the key `s`).
    pub(super) fn member_info(&self, address: SocketAddr) -> Option<MemberInfo> {
        let StaticInfo {
            region,
            zone,
            protocol,
            build,
        } = self.static_info.clone()?;

        let (configuration, load, health) = (
            Arc::clone(&self.configuration),
            self.load,
            self.health.clone(),
        );
        let forget_after = self.forget_after.unwrap_or(REMEMBERED_FOR);

        Some(MemberInfo {
            region,
            zone,
            address,
            protocol,
            build,
            state: self.state?,
            configuration,
            load,
            forget_after,
            is_diskless: self.is_diskless,
            health,
        })
    }
}

fn regions(list: Option<&str>) -> Option<BTreeSet<Arc<str>>> {
    list.map_or_else(|| Some(BTreeSet::new()), |list| names(list, REGIONS_MAX))
}

/// Parses a member's `forget_after`: the seconds for which others keep listing it after it stops
/// responding. Returns `None` for a time too short for them to be sure that it is gone, or longer
/// than other members are remembered.
fn forget_after(seconds: &str) -> Option<Duration> {
    number(seconds)
        .map(Duration::from_secs)
        .filter(|after| (FORGET_AFTER_MIN..=REMEMBERED_FOR).contains(after))
}

fn put<T>(
    map: &mut BTreeMap<Arc<str>, T>,
    name: &str,
    value: Option<&str>,
    read: impl Fn(&str) -> Option<T>,
    most: usize,
) -> Option<()> {
    let Some(value) = value else {
        map.remove(name);
        return Some(());
    };

    // The old value is no longer true, even if the new one cannot be parsed.
    map.remove(name);
    if map.len() >= most {
        return None;
    }

    let value = read(value)?;
    map.insert(name.into(), value);

    Some(())
}

impl StaticInfo {
    pub(super) fn text(info: &MemberInfo) -> String {
        let (oldest, newest) = info.protocol;
        format!(
            "{} {} {oldest}-{newest} {}",
            info.region,
            to_token(&info.zone),
            to_token(&info.build)
        )
    }

    fn read(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let (region, zone, protocol) = (words.next()?, words.next()?, words.next()?);
        let build = token(words.next()?)?;
        let (oldest, newest) = protocol.split_once('-')?;
        let zone = if zone == "-" { "" } else { named(zone)? };
        let base = Self {
            region: named(region)?.into(),
            zone: zone.into(),
            protocol: (number(oldest)?, number(newest)?),
            build,
        };
        words.next().is_none().then_some(base)
    }
}

impl RegionNote {
    pub(super) fn text(&self) -> String {
        format!(
            "{} {}",
            list(&self.representatives),
            list(&self.heard_regions)
        )
    }

    pub(super) fn read(text: &str) -> Option<Self> {
        let (speakers, hears) = text.split_once(' ')?;
        Some(Self {
            representatives: names(speakers, SPEAKERS_MAX)?,
            heard_regions: names(hears, REGIONS_MAX)?,
        })
    }
}

/// Joins names with commas; `-` for an empty list.
pub(super) fn list(names: &BTreeSet<Arc<str>>) -> String {
    if names.is_empty() {
        "-".to_owned()
    } else {
        names
            .iter()
            .map(|name| &**name)
            .collect::<Vec<&str>>()
            .join(",")
    }
}

fn names(text: &str, most: usize) -> Option<BTreeSet<Arc<str>>> {
    if text == "-" {
        return Some(BTreeSet::new());
    }

    let mut names = BTreeSet::new();
    for name in text.split(',') {
        names.insert(named(name)?.into());
        if names.len() > most {
            return None;
        }
    }

    Some(names)
}

fn named(name: &str) -> Option<&str> {
    is_name(name).then_some(name)
}

/// Returns a service's name if its length and characters allow it to be part of a gossip key.
pub(super) fn service(name: &str) -> Option<&str> {
    (!name.is_empty()
        && name.len() <= 2 * TOKEN_MAX - 8
        && name.bytes().all(|byte| byte.is_ascii_graphic()))
    .then_some(name)
}

pub(super) fn summary_text(summary: ServiceHealth) -> String {
    format!("{}/{}", summary.usable, summary.total)
}

fn summary(text: &str) -> Option<ServiceHealth> {
    let (usable, total) = text.split_once('/')?;
    let summary = ServiceHealth {
        usable: number(usable)?,
        total: number(total)?,
    };
    (summary.usable <= summary.total).then_some(summary)
}

/// Parses a decimal number without sign or spaces.
pub(super) fn number<T: std::str::FromStr>(text: &str) -> Option<T> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        text.parse().ok()
    } else {
        None
    }
}

pub(super) fn address(text: &str) -> Option<SocketAddr> {
    text.parse().ok()
}

pub(super) fn state(text: &str) -> Option<MemberState> {
    MemberState::VARIANTS
        .iter()
        .copied()
        .find(|state| text == &state.name()[..1])
}

/// Sanitises a string for use as a gossip value: `-` if it is empty, truncated if it is too long,
/// with `_` for characters that are not allowed.
pub(super) fn to_token(text: &str) -> String {
    if text.is_empty() {
        return "-".to_owned();
    }

    let fit = |letter: char| {
        if letter.is_ascii_graphic() {
            letter
        } else {
            '_'
        }
    };

    text.chars().take(TOKEN_MAX).map(fit).collect()
}

pub(super) fn token(text: &str) -> Option<Arc<str>> {
    let sound = !text.is_empty()
        && text.len() <= TOKEN_MAX
        && text.bytes().all(|byte| byte.is_ascii_graphic());
    sound.then(|| if text == "-" { "".into() } else { text.into() })
}

#[cfg(test)]
mod tests;
