//! The demo's buttons in the web console. They run the commands of `control`.

use super::{network::DemoNetwork, nodes::REGIONS, spike::SPIKE_ROUTES, traffic::StatusCounts};
use admin::DemoControl;
use api::console::{DemoSpikeCounts, DemoState};
use std::{array::from_fn, sync::Arc};
use tokio::sync::{Mutex, mpsc};

const COMMANDS: [&str; 5] = ["partition", "flood", "spike", "calm", "heal"];

/// The most commands from the demo's console buttons that are queued while another one is running.
/// Further ones are dropped, since they would only repeat the queued ones.
const WAITING_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct DemoButtons {
    network: Arc<DemoNetwork>,
    send: mpsc::Sender<&'static str>,
    receive: Mutex<mpsc::Receiver<&'static str>>,
    /// A marker whose reference count tells whether the demo is sending a flood of requests to a
    /// rate-limited route: each running flood holds a clone.
    floods: Arc<()>,
    /// The response counts of the demo's floods of requests, by region.
    flooded: [Arc<StatusCounts>; REGIONS.len()],
    /// A marker whose reference count tells whether the demo is sending a traffic spike: each
    /// running spike holds a clone.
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

    /// Waits until one of the demo's buttons in the web console is pressed, and returns the
    /// button's command.
    pub(super) async fn pressed(&self) -> &'static str {
        let command = self.receive.lock().await.recv().await;
        command.expect("the sender is here")
    }

    /// Returns the response counters for a flood of requests to this region. The flood is shown as
    /// running until the second value is dropped.
    pub(super) fn begin_flood(&self, region: &str) -> (Arc<StatusCounts>, Arc<()>) {
        let place = REGIONS
            .iter()
            .position(|known| *known == region)
            .unwrap_or_default();
        (self.flooded[place].clone(), self.floods.clone())
    }

    /// Returns the response counters for the demo's traffic spike, one for each route. The web
    /// console shows the spike as running until the second value is dropped.
    pub(super) fn begin_spike(&self) -> ([Arc<StatusCounts>; SPIKE_ROUTES.len()], Arc<()>) {
        (self.spiked.clone(), self.spikes.clone())
    }
}

impl DemoControl for DemoButtons {
    fn state(&self) -> DemoState {
        let counts = |responses: &StatusCounts| DemoSpikeCounts {
            served: responses.get(2),
            refused: responses.get(5),
        };

        DemoState {
            connected: self.network.is_connected(),
            flooded: Arc::strong_count(&self.floods) > 1,
            admitted: REGIONS
                .iter()
                .zip(&self.flooded)
                .map(|(region, responses)| (region.to_string(), responses.get(2)))
                .collect(),
            spiked: Arc::strong_count(&self.spikes) > 1,
            shop: SPIKE_ROUTES
                .iter()
                .zip(&self.spiked)
                .map(|(route, responses)| (route.to_string(), counts(responses)))
                .collect(),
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
