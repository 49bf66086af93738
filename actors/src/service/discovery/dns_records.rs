//! Filters the records of a DNS response.

use super::ADDRESSES_MAX;
use cluster::dns::{DnsNotFound, DnsRecord, DnsRecordType, DnsResponse};
use std::sync::Arc;

/// The most records of one DNS response that are used, so that a forged response cannot fill the
/// memory.
const RECORDS_MAX: usize = 4 * ADDRESSES_MAX;

/// An SRV record with a target, in the order of preference of RFC 2782.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct SrvTarget {
    pub(super) priority: u16,
    pub(super) target: Arc<str>,
    pub(super) port: u16,
    pub(super) weight: u16,
}

impl SrvTarget {
    pub(super) fn from_record(record: &DnsRecord) -> Option<Self> {
        match record {
            DnsRecord::Srv {
                priority,
                weight,
                port,
                target,
            } => Some(Self {
                priority: *priority,
                target: Arc::clone(target),
                port: *port,
                weight: *weight,
            }),
            DnsRecord::Address(_) => None,
        }
    }
}

/// Keeps the records that match the type of the query, sorted. If none is left, the response counts
/// as empty.
pub(super) fn sanitize(kind: DnsRecordType, response: DnsResponse) -> DnsResponse {
    let DnsResponse::Records { records, ttl } = response else {
        return response;
    };

    let matches_query = |record: &DnsRecord| match (kind, record) {
        (DnsRecordType::A, DnsRecord::Address(ip)) => ip.is_ipv4() && !ip.is_unspecified(),
        (DnsRecordType::Aaaa, DnsRecord::Address(ip)) => ip.is_ipv6() && !ip.is_unspecified(),
        (DnsRecordType::Srv, DnsRecord::Srv { port, target, .. }) => {
            *port > 0 && !target.is_empty() && **target != *"."
        }
        _ => false,
    };

    let mut records: Vec<DnsRecord> = records
        .into_iter()
        .take(RECORDS_MAX)
        .filter(matches_query)
        .collect();
    records.sort();
    records.dedup();

    if records.is_empty() {
        DnsResponse::NotFound(DnsNotFound::NoRecord)
    } else {
        DnsResponse::Records { records, ttl }
    }
}
