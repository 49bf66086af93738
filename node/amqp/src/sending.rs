//! Sends a queue's messages to an AMQP broker without waiting for earlier ones to be confirmed, and
//! tells each caller the broker's outcome.

use crate::{AmqpClient, Ended, failure::AmqpFailure, messages};
use fe2o3_amqp::{
    Sender,
    link::SendError,
    types::{
        definitions::{AmqpError, ErrorCondition, LinkError},
        messaging::Outcome,
    },
};
use queues::{Outgoing, QueueRefusal};
use std::future::pending;
use tokio::{task::JoinSet, time::timeout};

impl AmqpClient<'_> {
    pub(super) async fn send_messages(&self) -> Ended {
        let attaching = async {
            let mut connection = self.connect().await?;
            Ok::<_, AmqpFailure>((self.attach_sender(&mut connection).await?, connection))
        };

        let (mut sender, mut connection) = match attaching.await {
            Ok(attached) => attached,
            Err(why) => return why.into(),
        };

        let attached = Some(self.outbound.world.now());
        self.queue
            .update_broker(|status| status.cannot_send = false);
        let why = tokio::select! {
            biased;
            why = self.send_on(&mut sender) => why,
            why = self.maintain(&mut connection.transport) => why,
        };

        Ended { attached, why }
    }

    pub(super) async fn refuse_messages(&self) -> ! {
        let mut outgoing = self.queue.broker.outgoing.lock().await;
        while let Some(Outgoing { reply, .. }) = outgoing.recv().await {
            _ = reply.send(Err(QueueRefusal::Unavailable));
        }
        pending().await
    }

    /// Sends the queue's outgoing messages on a link. Returns why the link cannot be used any more.
    async fn send_on(&self, sender: &mut Sender) -> AmqpFailure {
        let (mut outgoing, wait) = (self.queue.broker.outgoing.lock().await, self.wait);

        // Each ends with the reason if the link has failed.
        let mut confirmations = JoinSet::<Option<AmqpFailure>>::new();
        loop {
            let Outgoing { message, reply } = tokio::select! {
                biased;
                Some(ended) = confirmations.join_next() => match ended {
                    Ok(Some(why)) => return why,
                    Ok(None) | Err(_) => continue,
                },
                detached = sender.on_detach() => return AmqpFailure::from_link(&detached),
                Some(next) = outgoing.recv() => next,
            };

            if reply.is_closed() {
                continue;
            }

            let confirmation =
                match timeout(wait, sender.send_batchable(messages::to_amqp(message))).await {
                    Ok(Ok(confirmation)) => confirmation,
                    Ok(Err(SendError::MessageSizeExceeded(_))) => {
                        _ = reply.send(Err(QueueRefusal::TooLarge));
                        continue;
                    }
                    Ok(Err(error)) => return AmqpFailure::from_link(&error),
                    Err(_) => {
                        return format!(
                            "the broker accepted no messages for {wait:?}; it may be out of \
                             memory or disk space"
                        )
                        .into();
                    }
                };

            let queue = self.queue.clone();
            confirmations.spawn(async move {
                let outcome = match timeout(wait, confirmation).await {
                    Ok(Ok(outcome)) => outcome,
                    Ok(Err(error)) => return Some(AmqpFailure::from_link(&error)),
                    Err(_) => {
                        return Some(
                            format!("the broker did not confirm a message within {wait:?}").into(),
                        );
                    }
                };

                let result = verdict(&outcome).map_err(|(refusal, why)| {
                    queue.report(why);
                    refusal
                });
                _ = reply.send(result);
                None
            });
        }
    }
}

/// Converts the broker's outcome for a sent message to a result. The error's text is a phrase whose
/// subject is the broker, such as "refuses a message".
pub(super) fn verdict(outcome: &Outcome) -> Result<(), (QueueRefusal, String)> {
    let error = match outcome {
        Outcome::Accepted(_) => return Ok(()),
        Outcome::Rejected(rejected) => &rejected.error,
        _ => {
            return Err((
                QueueRefusal::Unavailable,
                "the broker returned a message undelivered; check that a queue is bound to the \
                 target address"
                    .into(),
            ));
        }
    };

    // RabbitMQ gives no reason.
    let Some(error) = error else {
        return Err((
            QueueRefusal::Full,
            "the broker rejected a message; its queue may be full".into(),
        ));
    };

    let refusal = match &error.condition {
        ErrorCondition::LinkError(LinkError::MessageSizeExceeded) => QueueRefusal::TooLarge,
        ErrorCondition::AmqpError(AmqpError::ResourceLimitExceeded) => QueueRefusal::Full,
        ErrorCondition::AmqpError(AmqpError::InternalError) => QueueRefusal::Unconfirmed,
        // AMQP has no condition for a timeout, so brokers name their own, such as
        // `com.microsoft:timeout`.
        ErrorCondition::Custom(name) if name.as_str().contains("timeout") => {
            QueueRefusal::Unconfirmed
        }
        _ => QueueRefusal::Unavailable,
    };

    Err((
        refusal,
        format!(
            "the broker rejected a message: {:?} {}",
            error.condition,
            error.description.as_deref().unwrap_or_default()
        ),
    ))
}
