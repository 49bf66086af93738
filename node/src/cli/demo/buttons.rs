//! The demo's buttons in the web console. They run the commands of `control`.

use super::{network::DemoNetwork, nodes::REGIONS, spike::SPIKE_ROUTES, traffic::StatusCounts};
use crate::admin::DemoControl;
use api::console::{DemoSpikeCounts, DemoState};
use config::ColdCollect as _;
use std::{array::from_fn, sync::Arc};
use tokio::sync::{Mutex, mpsc};

const COMMANDS: [&str; 5] = ["partition", "flood", "spike", "calm", "heal"];

/// The most commands that wait while another one is running. Further ones are dropped, since they would only repeat these.
const WAITING_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct DemoButtons {
    network: Arc<DemoNetwork>,
    send: mpsc::Sender<&'static str>,
    receive: Mutex<mpsc::Receiver<&'static str>>,
    /// Counts the demo's running floods of requests to a rate-limited route: each holds a clone.
    floods: Arc<()>,
    /// The response counts of the demo's floods of requests, by region.
    flooded: [Arc<StatusCounts>; REGIONS.len()],
    /// Counts the demo's running traffic spikes: each holds a clone.
    spikes: Arc<()>,
    /// The response counts of the demo's traffic spikes, by route.
    spiked: [Arc<StatusCounts>; SPIKE_ROUTES.len()],
}

impl DemoButtons {
    pub(super) fn new(network: Arc<DemoNetwork>) -> Self {
        let (send, receive) = mpsc::channel(WAITING_MAX);
        Self {
            network,
            send,
            receive: Mutex::new(receive),
            floods: Arc::default(),
            flooded: from_fn(|_| Arc::default()),
            spikes: Arc::default(),
            spiked: from_fn(|_| Arc::default()),
        }
    }

    /// Waits until a button is pressed, and returns its command.
    pub(super) async fn pressed(&self) -> &'static str {
        let command = self.receive.lock().await.recv().await;
        command.expect("the sender is here")
    }

    /// Returns the response counters for a flood of requests to this region. The flood is shown as running until the second value is
    /// dropped.
    pub(super) fn begin_flood(&self, region: &str) -> (Arc<StatusCounts>, Arc<()>) {
        let place = REGIONS.iter().position(|known| *known == region).unwrap_or_default();
        (self.flooded[place].clone(), self.floods.clone())
    }

    /// Returns the response counters of a spike, one for each route. The spike is shown as running until the second value is dropped.
    pub(super) fn begin_spike(&self) -> ([Arc<StatusCounts>; SPIKE_ROUTES.len()], Arc<()>) {
        (self.spiked.clone(), self.spikes.clone())
    }
}

impl DemoControl for DemoButtons {
    fn state(&self) -> DemoState {
        let counts = |responses: &StatusCounts| DemoSpikeCounts { served: responses.of(2), refused: responses.of(5) };
        DemoState {
            connected: self.network.is_connected(),
            flooded: Arc::strong_count(&self.floods) > 1,
            admitted: REGIONS.iter().zip(&self.flooded).map(|(region, responses)| (region.to_string(), responses.of(2))).cold_collect(),
            spiked: Arc::strong_count(&self.spikes) > 1,
            shop: SPIKE_ROUTES.iter().zip(&self.spiked).map(|(route, responses)| (route.to_string(), counts(responses))).cold_collect(),
        }
    }

    fn run(&self, command: &str) -> bool {
        let known = COMMANDS.into_iter().find(|known| *known == command);
        known.is_some_and(|command| {
            let _ = self.send.try_send(command);
            true
        })
    }
}
