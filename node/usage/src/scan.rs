//! Adds up the rows of some usage files by group, as SQL's `GROUP BY` does, one page of a usage
//! report at a time.
//!
//! A group's key is client, route, version and time, separated by zero bytes. A part is empty
//! unless the report is grouped by it. A page has the first groups after a given key. So the pages
//! of all members can be added up, and memory does not grow with the number of clients.

use crate::{
    blocks::{self, BlockHead, Unpacker},
    file_name::{DAY, FileName, HOUR, MINUTE},
    group_sums::GroupSums,
    messages::{Scan, ScanReply},
    query::{Dimension, month_of},
    rows::{self, CLIENTS, VERSIONS},
    store::UsageStore,
};
use strum::VariantArray;

/// The size limit of one page of usage sums before it is compressed, in bytes.
pub(super) const PAGE_SIZE_MAX: usize = 3 << 20;

pub(super) fn scan(store: &mut UsageStore, scan: &Scan) -> ScanReply {
    let mut sums = GroupSums::new(scan.table as u8, scan.groups_max as usize);
    let (mut reply, mut unpacker) = (ScanReply::default(), Unpacker::default());
    for id in &scan.files {
        match scan_file(store, *id, scan, &mut sums, &mut unpacker) {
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

    ScanReply {
        rows: blocks::pack(&page),
        ends_at: full_at.or(sums.ends_at),
        ..reply
    }
}

/// Adds the rows of one usage file to `sums`. Returns whether the file is intact, or `None` if it
/// is not there.
fn scan_file(
    store: &UsageStore,
    id: u64,
    scan: &Scan,
    sums: &mut GroupSums,
    unpacker: &mut Unpacker,
) -> Option<bool> {
    let file = store.files.get(&id)?;
    let content = store.content(file).ok()?;
    let (mut is_intact, mut end, mut group) = (true, 0, Vec::new());
    let whole_file = time_of_group(scan, file.name.begins);
    for block in content.blocks() {
        end = block.end();
        if !may_have_groups(&block.head, scan, sums.ends_at.as_deref()) {
            continue;
        }

        let Some(unpacked) = unpacker.rows(&content, &block) else {
            is_intact = false;
            continue;
        };

        let is_after = scan.after.is_empty()
            || is_in_order(scan)
                && first_text(&block.head.first_key)
                    > Some((scan.table as u8, rows::split(&scan.after).0));

        for (key, numbers) in rows::each(unpacked) {
            let Some(texts) = key.strip_prefix(&[scan.table as u8]) else {
                continue;
            };

            group.clear();
            if write_group(&mut group, texts, scan, (&file.name, &whole_file)).is_some()
                && (is_after || group > scan.after)
            {
                sums.add(&group, numbers);
            }
        }
    }

    Some(is_intact && end == content.length() && !file.is_damaged)
}

/// Whether the keys by which a usage report is grouped begin like those of the stored usage rows,
/// so that both sort alike.
fn is_in_order(scan: &Scan) -> bool {
    scan.table as u8 == VERSIONS || Dimension::Client.is_in(scan.by)
}

/// Splits a usage row's key into the leading byte that names its table, and the first string after
/// that byte.
fn first_text(key: &[u8]) -> Option<(u8, &[u8])> {
    key.split_first()
        .map(|(table, texts)| (*table, rows::split(texts).0))
}

/// Whether a block of a usage file may have rows for the requested page of a report. Other blocks
/// are not decompressed.
fn may_have_groups(head: &BlockHead, scan: &Scan, ends_at: Option<&[u8]>) -> bool {
    let table = scan.table as u8;
    let (first, last) = match &scan.client {
        Some(client) => (client.as_bytes(), Some(client.as_bytes())),
        None if is_in_order(scan) => (
            rows::split(&scan.after).0,
            ends_at.map(|key| rows::split(key).0),
        ),
        None => (&[][..], None),
    };

    let is_before = first_text(&head.last_key).is_none_or(|start| start < (table, first));
    let is_after =
        first_text(&head.first_key).is_none_or(|start| start > (table, last.unwrap_or(&[u8::MAX])));
    !is_before && !is_after
}

/// Writes the key under which a report sums up this usage row into `group`. `None` if the filters
/// of `scan` exclude the row.
#[inline]
fn write_group(
    group: &mut Vec<u8>,
    texts: &[u8],
    scan: &Scan,
    (file, time_of_file): (&FileName, &[u8]),
) -> Option<()> {
    let (client, whole_route, minute) = match (scan.table as u8, rows::split(texts)) {
        (VERSIONS, _) => {
            group.extend_from_slice(texts);
            return Some(());
        }
        (CLIENTS, (client, route)) => (client, route, &[][..]),
        (_, (route, minute)) => (&[][..], route, minute),
    };

    if scan
        .client
        .as_ref()
        .is_some_and(|wanted| wanted.as_bytes() != client)
    {
        return None;
    }

    let (mut route, mut version) = (whole_route, &[][..]);
    if (scan.route.is_some()
        || Dimension::Route.is_in(scan.by)
        || Dimension::Version.is_in(scan.by))
        && let Some(at) =
            memchr::memchr2(b'@', b':', whole_route).filter(|at| whole_route[*at] == b'@')
    {
        (route, version) = (&whole_route[..at], &whole_route[at + 1..]);
    }

    // A route has its versions and operations.
    let is_within = |wanted: &String| {
        matches!(
            whole_route.strip_prefix(wanted.as_bytes()),
            Some([] | [b'@' | b':', ..])
        )
    };

    if !scan.route.as_ref().is_none_or(is_within) {
        return None;
    }

    for (dimension, text) in [
        (Dimension::Client, client),
        (Dimension::Route, route),
        (Dimension::Version, version),
    ] {
        if dimension.is_in(scan.by) {
            group.extend_from_slice(text);
        }
        group.push(0);
    }

    if minute.is_empty() {
        group.extend_from_slice(time_of_file);
    } else {
        let time =
            file.begins + MINUTE * u64::from(str::from_utf8(minute).ok()?.parse::<u8>().ok()?);
        group.extend(
            (scan.from..scan.until)
                .contains(&time)
                .then(|| time_of_group(scan, time))?,
        );
    }

    Some(())
}

/// Encodes the start of the minute, hour, day or month that `time` is grouped into, in eight bytes.
/// Empty if the scan does not group by time.
fn time_of_group(scan: &Scan, time: u64) -> Vec<u8> {
    let begins = match Dimension::VARIANTS
        .iter()
        .copied()
        .find(|dimension| dimension.is_time() && dimension.is_in(scan.by))
    {
        Some(Dimension::Minute) => time,
        Some(Dimension::Hour) => time - time % HOUR,
        Some(Dimension::Day) => time - time % DAY,
        Some(_) => month_of(time).start,
        None => return Vec::new(),
    };

    begins.to_be_bytes().into()
}
