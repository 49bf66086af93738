//! Makes a node serve the Kubernetes objects, at startup and whenever they change.

use crate::switch::ConfigurationSwitch;
use cluster::log;
use kubernetes::Objects;
use live::start_error::StartError;
use std::{
    sync::{Arc, Weak},
    time::Duration,
};

const RETRY_WAIT: Duration = Duration::from_secs(2);

/// At the node's start, loads the Kubernetes objects and binds all listeners. It binds them last,
/// so that no connection is accepted before the routes from those objects are in place.
pub(super) async fn serve_first(
    objects: &Arc<Objects>,
    switch: &ConfigurationSwitch,
) -> Result<(), StartError> {
    objects.load_first().await;
    objects.catch_up(switch.base()).await;
    let served = switch.serve_objects(true).await?;
    objects.finish(served).await;
    Ok(())
}

pub(super) async fn follow(objects: Arc<Objects>, switch: Weak<ConfigurationSwitch>) {
    let serve = async {
        let mut failure = String::new();
        while let Some(switch) = switch.upgrade() {
            objects.catch_up(switch.base()).await;
            let due = match switch.serve_objects(false).await {
                Ok(served) => objects.finish(served).await,
                Err(error) => {
                    if std::mem::replace(&mut failure, error.to_string()) != failure {
                        log!(
                            switch.node.world.log(),
                            Error,
                            Kubernetes,
                            "cannot apply object changes: {error}"
                        );
                    }
                    Some(switch.node.world.now() + RETRY_WAIT)
                }
            };

            drop(switch);
            objects.wait(due).await;
        }
    };

    tokio::join!(serve, objects.write());
}
