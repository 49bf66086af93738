//! A sample of recent requests, which is used to predict the effect of a proposed configuration.
//! The sample never leaves the node.
//!
//! A node with little traffic keeps every request. A busy node keeps a random share of each route's
//! requests, as `rates` decides, and weights each sampled request by the number of requests that it
//! represents. A request that is not sampled costs two reads and no write.

mod rates;
mod sampled_request;
mod shape;

pub use rates::SampleSlot;
pub use sampled_request::{HIDDEN_PARAMETER, KeptHeaders};
pub use sampled_request::{HiddenMatch, ProviderAnswer, SampledRequest};
pub use shape::{BodyShape, FieldHash, Shape};

use cluster::{World, lock};
use rates::SamplingRates;
use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The most requests that the traffic sample keeps. `BYTES_MAX` and `AGE_MAX` limit their size and
/// age. Beyond any of these limits, the oldest requests are removed.
const REQUESTS_MAX: usize = 5_000;
const BYTES_MAX: usize = 8 << 20;
const AGE_MAX: Duration = Duration::from_secs(600);

/// A sampled request counts against the sampling rates once more for each this many bytes, so that
/// large ones do not push the others out.
const BYTES_PER_COST: usize = 2_048;

pub struct RequestSample {
    /// The bit mask that sets the sampling rate of each route, by its `SampleSlot`. A request is
    /// sampled if its random number has no bit in common with its route's mask or with `node_mask`.
    route_masks: Box<[AtomicU32; SampleSlot::COUNT]>,
    node_mask: AtomicU32,
    kept: Mutex<KeptRequests>,
}

#[derive(Default)]
struct KeptRequests {
    /// The sampled requests, the oldest first, each with its size in bytes.
    requests: VecDeque<(Arc<SampledRequest>, usize)>,
    bytes: usize,
    rates: SamplingRates,
}

impl Default for RequestSample {
    fn default() -> Self {
        let masks: Box<[AtomicU32]> = (0..SampleSlot::COUNT).map(|_| AtomicU32::new(0)).collect();
        Self {
            route_masks: masks.try_into().expect("there is one for each slot"),
            node_mask: AtomicU32::new(0),
            kept: Mutex::default(),
        }
    }
}

impl RequestSample {
    /// Decides by the random number `random_bits` whether to sample a request. If so, returns its
    /// weight: the number of requests that it stands for.
    #[inline(always)]
    pub fn draw(&self, slot: SampleSlot, random_bits: u32) -> Option<u32> {
        let mask = self.route_masks[slot.index()].load(Relaxed) | self.node_mask.load(Relaxed);
        if random_bits & mask == 0 {
            Some(mask + 1)
        } else {
            None
        }
    }

    /// Adds a request to the traffic sample; to be called for each one that `draw` has chosen.
    /// `None` keeps nothing, but still counts towards lowering the sampling rates.
    #[inline]
    pub fn add(
        &self,
        slot: SampleSlot,
        request: Option<SampledRequest>,
    ) -> Option<Arc<SampledRequest>> {
        let size = request.as_ref().map_or(0, SampledRequest::size);
        let request = request.map(Arc::new);
        let mut kept = self.lock();
        let level = kept.rates.charge(slot, 1 + (size / BYTES_PER_COST) as u32);
        self.route_masks[slot.index()].store(mask(level), Relaxed);
        self.node_mask.store(mask(kept.rates.node_level()), Relaxed);
        kept.requests
            .extend(request.clone().map(|request| (request, size)));
        kept.grow(size);
        request
    }

    /// Stores the shape of a sampled request's body, once the body has come.
    pub fn add_shape(&self, request: &Arc<SampledRequest>, shape: BodyShape) {
        let more = if let BodyShape::Of(shape) = &shape {
            shape.size() * size_of::<(FieldHash, Shape)>()
        } else {
            0
        };

        let mut kept = self.lock();
        if let Some((_, size)) = kept
            .requests
            .iter_mut()
            .rfind(|(kept, _)| Arc::ptr_eq(kept, request))
            && request.shape.set(shape).is_ok()
        {
            *size += more;
            kept.grow(more);
        }
    }

    /// Returns the sampled requests that are not too old, the oldest first.
    pub fn requests(&self, now: Instant) -> Vec<Arc<SampledRequest>> {
        self.lock()
            .requests
            .iter()
            .map(|(request, _)| request)
            .filter(|request| !is_too_old(request, now))
            .cloned()
            .collect()
    }

    /// Each second, lets the sampling rates recover and removes old requests from the sample, until
    /// the future is dropped.
    pub async fn run(&self, world: &dyn World) {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            self.pass_second(world.now());
        }
    }

    fn pass_second(&self, now: Instant) {
        let mut kept = self.lock();
        kept.rates
            .pass_second(|slot, level| self.route_masks[slot.index()].store(mask(level), Relaxed));
        self.node_mask.store(mask(kept.rates.node_level()), Relaxed);
        kept.forget_while(|_, oldest| is_too_old(oldest, now));
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, KeptRequests> {
        lock(&self.kept)
    }
}

impl KeptRequests {
    #[inline]
    fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.forget_while(|kept, _| kept.requests.len() > REQUESTS_MAX || kept.bytes > BYTES_MAX);
    }

    fn forget_while(&mut self, has_to_go: impl Fn(&Self, &SampledRequest) -> bool) {
        while let Some((oldest, size)) = self.requests.front()
            && has_to_go(self, oldest)
        {
            self.bytes -= size;
            self.requests.pop_front();
        }
    }
}

#[inline]
fn mask(level: u32) -> u32 {
    (1 << level) - 1
}

fn is_too_old(request: &SampledRequest, now: Instant) -> bool {
    now.saturating_duration_since(request.at) > AGE_MAX
}

#[cfg(test)]
mod tests;
