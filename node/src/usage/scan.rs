//! Adds up the rows of some files by group, one page of groups at a time.
//!
//! The key of a group is client, route, version and time with a zero between them, each empty unless the report is by it. A page has the
//! first groups after a key. So the pages of all members can be added up, and memory does not grow with the number of clients.

use super::{
    blocks::{self, BlockHead},
    file_name::{DAY, FileName, HOUR, MINUTE},
    messages::{Scan, ScanReply},
    query::{Dimension, month_of},
    rows::{self, CLIENTS, VERSIONS},
    store::UsageStore,
};
use std::{collections::HashMap, sync::Arc};

/// The most groups of a page.
pub(super) const GROUPS_MAX: usize = 32_768;

/// The most bytes of a page before it is compressed.
pub(super) const PAGE_SIZE_MAX: usize = 3 << 20;

/// Sums by key. Beyond twice its bound, it forgets the greatest keys and takes no more of those.
pub(super) struct GroupSums {
    table: u8,
    width: usize,
    bound: usize,
    keys: Vec<Arc<[u8]>>,
    /// `width` for each key.
    sums: Vec<u64>,
    positions: HashMap<Arc<[u8]>, usize>,
    /// The position of the key that was added last.
    last: usize,
    /// The greatest key that is still taken.
    pub(super) ends_at: Option<Arc<[u8]>>,
}

impl GroupSums {
    pub(super) fn new(table: u8, bound: usize) -> Self {
        let (width, bound) = (rows::number_count(table), bound.clamp(1, GROUPS_MAX));
        Self { table, width, bound, keys: Vec::new(), sums: Vec::new(), positions: HashMap::new(), last: 0, ends_at: None }
    }

    #[inline]
    pub(super) fn add(&mut self, key: &[u8], numbers: &[u8]) {
        // All files are sorted alike, so a key is mostly the next one or the same, and needs no hash.
        let near = [self.last + 1, self.last].into_iter().find(|at| self.keys.get(*at).is_some_and(|known| **known == *key));
        let Some(at) = near.or_else(|| self.position(key)) else { return };
        self.last = at;
        rows::add(self.table, &mut self.sums[at * self.width..][..self.width], numbers);
        if self.keys.len() > 2 * self.bound {
            self.sort();
        }
    }

    fn position(&mut self, key: &[u8]) -> Option<usize> {
        if self.ends_at.as_deref().is_some_and(|end| key > end) {
            return None;
        }
        Some(self.positions.get(key).copied().unwrap_or_else(|| {
            let key = Arc::<[u8]>::from(key);
            self.positions.insert(key.clone(), self.keys.len());
            self.keys.push(key);
            self.sums.resize(self.keys.len() * self.width, 0);
            self.keys.len() - 1
        }))
    }

    /// Takes no key after this one, because somebody has not told all of theirs.
    pub(super) fn end_at(&mut self, key: &[u8]) {
        if self.ends_at.as_deref().is_none_or(|end| key < end) {
            self.ends_at = Some(key.into());
        }
    }

    fn sort(&mut self) {
        let mut order: Vec<usize> =
            (0..self.keys.len()).filter(|at| self.ends_at.as_ref().is_none_or(|end| self.keys[*at] <= *end)).collect();
        order.sort_by_key(|at| &self.keys[*at]);
        if order.len() > self.bound {
            order.truncate(self.bound);
            self.ends_at = Some(self.keys[order[self.bound - 1]].clone());
        }
        self.sums = order.iter().flat_map(|at| &self.sums[at * self.width..][..self.width]).copied().collect();
        self.keys = order.iter().map(|at| self.keys[*at].clone()).collect();
        self.positions = self.keys.iter().cloned().zip(0..).collect();
    }

    pub(super) fn sorted(&mut self) -> impl Iterator<Item = (&[u8], &[u64])> {
        self.sort();
        self.keys.iter().map(|key| &**key).zip(self.sums.chunks(self.width))
    }
}

pub(super) fn scan(store: &mut UsageStore, scan: &Scan) -> ScanReply {
    let mut sums = GroupSums::new(scan.table as u8, scan.groups_max as usize);
    let mut reply = ScanReply::default();
    for id in &scan.files {
        match scan_file(store, *id, scan, &mut sums) {
            Some(true) => continue,
            Some(false) => store.mark_damaged(*id),
            None => {}
        }
        reply.unreadable.push(*id);
    }
    let mut page = Vec::new();
    let full_at = sums.sorted().find_map(|(key, numbers)| {
        rows::append(&mut page, key, numbers);
        (page.len() > PAGE_SIZE_MAX - (4 << 10)).then(|| key.to_vec())
    });
    ScanReply { rows: blocks::pack(&page), ends_at: full_at.or(sums.ends_at.map(|key| key.to_vec())), ..reply }
}

/// Returns whether the file is intact, or `None` if it is not there.
fn scan_file(store: &UsageStore, id: u64, scan: &Scan, sums: &mut GroupSums) -> Option<bool> {
    let file = store.files.get(&id)?;
    let content = store.content(file).ok()?;
    let (mut is_intact, mut end, mut group) = (true, 0, Vec::new());
    let whole_file = time_of_group(scan, file.name.begins);
    for block in content.blocks() {
        end = block.end();
        if !may_have_groups(&block.head, scan, sums.ends_at.as_deref()) {
            continue;
        }
        let Some(unpacked) = content.rows(&block) else {
            is_intact = false;
            continue;
        };
        for (key, numbers) in rows::each(&unpacked) {
            let Some(texts) = key.strip_prefix(&[scan.table as u8]) else { continue };
            group.clear();
            if write_group(&mut group, texts, scan, (&file.name, &whole_file)).is_some() && (scan.after.is_empty() || group > scan.after) {
                sums.add(&group, numbers);
            }
        }
    }
    Some(is_intact && end == content.length() && !file.is_damaged)
}

/// Where the keys of groups begin like those of rows, blocks before and after the page are left packed.
fn may_have_groups(head: &BlockHead, scan: &Scan, ends_at: Option<&[u8]>) -> bool {
    let table = scan.table as u8;
    let (first, last) = match &scan.client {
        Some(client) => (client.as_bytes(), Some(client.as_bytes())),
        None if table == VERSIONS || Dimension::Client.is_in(scan.by) => {
            (rows::split(&scan.after).0, ends_at.map(|key| rows::split(key).0))
        }
        None => (&[][..], None),
    };
    fn start(key: &[u8]) -> Option<(u8, &[u8])> {
        key.split_first().map(|(table, texts)| (*table, rows::split(texts).0))
    }
    let is_before = start(&head.last_key).is_none_or(|start| start < (table, first));
    let is_after = start(&head.first_key).is_none_or(|start| start > (table, last.unwrap_or(&[u8::MAX])));
    !is_before && !is_after
}

/// `None` if the row is not asked for.
#[inline]
fn write_group(group: &mut Vec<u8>, texts: &[u8], scan: &Scan, (file, time_of_file): (&FileName, &[u8])) -> Option<()> {
    let (client, whole_route, minute) = match (scan.table as u8, rows::split(texts)) {
        (VERSIONS, _) => {
            group.extend_from_slice(texts);
            return Some(());
        }
        (CLIENTS, (client, route)) => (client, route, &[][..]),
        (_, (route, minute)) => (&[][..], route, minute),
    };
    if scan.client.as_ref().is_some_and(|wanted| wanted.as_bytes() != client) {
        return None;
    }
    let (mut route, mut version) = (whole_route, &[][..]);
    if (scan.route.is_some() || Dimension::Route.is_in(scan.by) || Dimension::Version.is_in(scan.by))
        && let Some(at) = memchr::memchr(b'@', whole_route)
    {
        (route, version) = (&whole_route[..at], &whole_route[at + 1..]);
    }
    if scan.route.as_ref().is_some_and(|wanted| wanted.as_bytes() != route && wanted.as_bytes() != whole_route) {
        return None;
    }
    for (dimension, text) in [(Dimension::Client, client), (Dimension::Route, route), (Dimension::Version, version)] {
        if dimension.is_in(scan.by) {
            group.extend_from_slice(text);
        }
        group.push(0);
    }
    if minute.is_empty() {
        group.extend_from_slice(time_of_file);
    } else {
        let time = file.begins + MINUTE * u64::from(str::from_utf8(minute).ok()?.parse::<u8>().ok()?);
        group.extend((scan.from..scan.until).contains(&time).then(|| time_of_group(scan, time))?);
    }
    Some(())
}

/// The beginning of the group's time in eight bytes, or none.
fn time_of_group(scan: &Scan, time: u64) -> Vec<u8> {
    let begins = match Dimension::ALL.into_iter().find(|dimension| dimension.is_time() && dimension.is_in(scan.by)) {
        Some(Dimension::Minute) => time,
        Some(Dimension::Hour) => time - time % HOUR,
        Some(Dimension::Day) => time - time % DAY,
        Some(_) => month_of(time).start,
        None => return Vec::new(),
    };
    begins.to_be_bytes().into()
}
