//! Computes how much a request is charged against its limits, from the usage that its response
//! reports (such as LLM tokens) and from how the request ended.
//!
//! The response body is scanned in chunks of any size, without buffering: `unpacker` decompresses
//! it, `events` finds the JSON in it, and `fields` extracts the numbers from that JSON.
//! `request/features/cost.rs` passes the response in, and charges the result to the limits.

pub mod background;
mod events;
mod fields;
mod unpacker;

use crate::content_head::ContentHead;
use background::{ChargedWork, StoredWork};
use config::{CostSource, ReportedCost};
use events::EventReader;
use http::{HeaderMap, HeaderName, StatusCode};
use std::sync::Arc;
use strum::{EnumString, IntoStaticStr};
use unpacker::Unpacker;

/// The bytes per model token, as a rule of thumb for English text.
const BYTES_PER_TOKEN: u64 = 4;

pub struct CostMeter {
    settings: Arc<ReportedCost>,
    /// The response status. `None` until an endpoint's response to this request has begun.
    status: Option<StatusCode>,
    /// The cost reported in headers or trailers.
    reported: Reported,
    body: Option<Unpacker>,
    is_complete: bool,
}

/// The cost that a response has reported so far.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct Reported {
    /// The sum of the reported costs. `None` if the response has had no number.
    sum: Option<u64>,
    /// Whether a cost field of the response was not a number, or the body could not be
    /// decompressed.
    has_invalid: bool,
    /// The estimated LLM tokens of the text that has been streamed since the response last reported
    /// a count.
    uncounted_tokens: u64,
    stored: StoredWork,
}

/// Facts about a finished request that affect its cost and are not in the response.
#[derive(Clone, Copy, Default)]
pub struct RequestEnd {
    /// Whether the caller has left while an endpoint worked on the request, before the head of the
    /// response.
    pub is_abandoned: bool,
    pub is_failed_call: bool,
    pub bytes_in: u64,
    /// A hash of the request's path, if its method is safe, such as GET. It identifies an LLM
    /// background job whose response has no id.
    pub read_path: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Charge {
    /// The cost that the request is charged against its limits, between the `min` and `max` of the
    /// route's cost settings.
    pub cost: u64,
    pub basis: CostBasis,
}

/// How the cost charged for a request was determined, such as from the response's own number or
/// from the route's minimum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum CostBasis {
    Reported,
    Capped,
    Partial,
    Missing,
    Invalid,
    Minimum,
}

impl CostBasis {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns an explanation for operators of how the cost charged for a request was determined.
    pub fn text(self) -> &'static str {
        match self {
            Self::Reported => "reported by the response",
            Self::Capped => "capped at the route's `max` because the response reported more",
            Self::Partial => "the response was truncated before its final usage count",
            Self::Missing => "the response reported no cost",
            Self::Invalid => {
                "the reported cost is negative or not a number, or decompressing the response \
                 failed"
            }
            Self::Minimum => {
                "charged the route's `min` because the request failed, no endpoint processed it, \
                 or its tokens were charged to another request"
            }
        }
    }
}

impl CostMeter {
    pub fn new(settings: Arc<ReportedCost>) -> Self {
        Self {
            settings,
            status: None,
            reported: Reported::default(),
            body: None,
            is_complete: false,
        }
    }

    /// Reads the cost from a response head. Returns whether the body has to be read, too.
    pub fn read_head(&mut self, status: StatusCode, headers: &HeaderMap) -> bool {
        self.status = Some(status);
        match &self.settings.source {
            CostSource::Headers(names) => {
                (self.reported, self.is_complete) = (Reported::in_fields(names, headers), true)
            }
            // A call of gRPC without a message has its trailers in the head.
            CostSource::Trailers(names) => self.reported = Reported::in_fields(names, headers),
            CostSource::Json(_) => {
                self.body = ContentHead::from_headers(headers)
                    .coding
                    .and_then(|it| Unpacker::new(it, EventReader::new(self.settings.clone())));
                self.reported.has_invalid = self.body.is_none();
            }
        }

        !self.is_complete
    }

    pub fn read_data(&mut self, data: &[u8]) {
        if let Some(body) = &mut self.body {
            body.read(data);
        }
    }

    pub fn read_trailers(&mut self, trailers: &HeaderMap) {
        if let CostSource::Trailers(names) = &self.settings.source
            && names.iter().any(|name| trailers.contains_key(name))
        {
            self.reported = Reported::in_fields(names, trailers);
        }
    }

    /// Records that the endpoint has sent the whole response.
    pub fn end(&mut self) {
        self.is_complete = true;
    }

    /// Computes what the request costs. For a background job of an LLM API, also returns what other
    /// nodes have to know: the job's id, and the tokens charged for it.
    pub fn charge(&self, end: RequestEnd, charged: &ChargedWork) -> (Charge, Option<(u64, u64)>) {
        let reported = self.body.as_ref().map_or(self.reported, Unpacker::reported);
        let Reported {
            sum,
            uncounted_tokens,
            stored,
            ..
        } = reported;

        let charge = self.charge_of_own(reported, end);
        let least = Charge {
            cost: self.settings.min,
            basis: CostBasis::Minimum,
        };

        // The results of a batch do not name it.
        let id = if stored.is_background {
            stored.id.or(end.read_path)
        } else {
            stored.id
        };

        let Some(id) = id else { return (charge, None) };
        if charge.basis == CostBasis::Minimum {
            return (charge, None);
        }

        if !(stored.is_background || stored.is_unfinished || charged.knows(id)) {
            return (
                if end.read_path.is_some() {
                    least
                } else {
                    charge
                },
                None,
            );
        }

        let has_tokens =
            sum.is_some() || end.read_path.is_none() && (uncounted_tokens > 0 || !self.is_complete);
        let tokens = if has_tokens { charge.cost } else { 0 };
        match charged.raise(id, tokens) {
            Some(before) if before >= tokens => (least, None),
            None if tokens == 0 => (least, Some((id, 0))),
            before => (
                Charge {
                    cost: (tokens - before.unwrap_or(0)).max(least.cost),
                    ..charge
                },
                Some((id, tokens)),
            ),
        }
    }

    /// Computes a request's cost from its response alone, ignoring what other requests were charged
    /// for the same background job.
    fn charge_of_own(
        &self,
        Reported {
            sum,
            has_invalid,
            uncounted_tokens,
            ..
        }: Reported,
        end: RequestEnd,
    ) -> Charge {
        let ReportedCost {
            min, max, missing, ..
        } = *self.settings;
        let is_served = self
            .status
            .map_or(end.is_abandoned, |status| status.as_u16() < 300);
        let (cost, basis) = match sum {
            Some(sum) if sum > max => (max, CostBasis::Capped),
            // A stream may also end properly with an event that reports an error in the place of
            // its last count.
            Some(sum) if uncounted_tokens > 0 => (sum + uncounted_tokens, CostBasis::Partial),
            Some(sum) if !has_invalid => (sum, CostBasis::Reported),
            None if !is_served || end.is_failed_call => (min, CostBasis::Minimum),
            _ => {
                // Without text, a complete response of a model's API is one that has no tokens,
                // such as that to an upload.
                let has_prompt = self.has_model() && (uncounted_tokens > 0 || !self.is_complete);
                let unknown = missing.unwrap_or(if has_prompt {
                    end.bytes_in.div_ceil(BYTES_PER_TOKEN)
                } else {
                    min
                });

                let basis = match has_invalid {
                    true => CostBasis::Invalid,
                    false if self.is_complete => CostBasis::Missing,
                    false => CostBasis::Partial,
                };

                (unknown.max(sum.unwrap_or(0)) + uncounted_tokens, basis)
            }
        };

        Charge {
            cost: cost.clamp(min, max),
            basis,
        }
    }

    fn has_model(&self) -> bool {
        matches!(&self.settings.source, CostSource::Json(fields) if fields.api.is_some())
    }
}

impl Reported {
    fn in_fields(names: &[HeaderName], fields: &HeaderMap) -> Self {
        let mut reported = Self::default();
        for value in names
            .iter()
            .filter_map(|name| fields.get_all(name).iter().next_back())
        {
            match parse_cost(value.as_bytes()) {
                Some(cost) => reported.sum = Some(reported.sum.unwrap_or(0).saturating_add(cost)),
                None => reported.has_invalid = true,
            }
        }

        reported
    }
}

/// Parses a cost as a non-negative decimal number, rounded up. A number beyond the range becomes
/// `u64::MAX`.
fn parse_cost(text: &[u8]) -> Option<u64> {
    // Rust would also take `inf` and `NaN`.
    let text = str::from_utf8(text.trim_ascii())
        .ok()
        .filter(|text| text.starts_with(|first: char| first.is_ascii_digit()))?;
    text.parse::<f64>().ok().map(|number| number.ceil() as u64)
}

#[cfg(test)]
mod tests;
