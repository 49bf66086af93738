//! Retries a request to a cluster member when the connection to that member has just closed.
//!
//! All peer connections of a node close at once when the certificate that they were opened with
//! expires. They are reopened a moment later.

use super::ClusterNode;
use cluster::{
    backoff::Backoff,
    peers::{AskReply, AskRequest, PeerCallError},
};
use std::time::Duration;

/// The pauses between retries of a request to another cluster member. Together they outlast the
/// first attempts of both sides to reconnect.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(150), Duration::from_millis(350));
const RETRIES: usize = 3;

impl ClusterNode {
    /// Asks a member, and retries after errors other than a timeout. Only for questions that do no
    /// harm if they arrive twice.
    pub(super) async fn ask_with_retries(
        &self,
        ask: AskRequest,
    ) -> Result<AskReply, PeerCallError> {
        with_retries(|| self.forward_ask(None, ask.clone())).await
    }
}

async fn with_retries<F: Future<Output = Result<AskReply, PeerCallError>>>(
    mut ask: impl FnMut() -> F,
) -> F::Output {
    let mut pauses = PAUSES;
    for _ in 0..RETRIES {
        match ask().await {
            ended @ (Ok(_) | Err(PeerCallError::TimedOut)) => return ended,
            Err(_) => tokio::time::sleep(pauses.next_delay()).await,
        }
    }

    ask().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    /// Whether the retries reach a member if the first attempts end with `failures`.
    async fn is_reached_after(failures: &[PeerCallError]) -> bool {
        let mut failures = failures.iter().cloned();
        with_retries(|| ready(failures.next().map_or(Ok(AskReply::default()), Err)))
            .await
            .is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_link_is_waited_for_briefly_and_a_silent_member_is_not_asked_again() {
        assert!(
            is_reached_after(&[
                PeerCallError::Failed("its certificate has expired".into()),
                PeerCallError::Unknown
            ])
            .await
        );
        assert!(is_reached_after(&[PeerCallError::Refused(Default::default())]).await);
        assert!(!is_reached_after(&[const { PeerCallError::Unknown }; RETRIES + 1]).await);
        assert!(!is_reached_after(&[PeerCallError::TimedOut]).await);
    }
}
