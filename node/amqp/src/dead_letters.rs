//! Lists, replays and discards the dead letters of a queue in Service Bus.
//!
//! Other brokers are not supported: they have no fixed dead-letter address, and may count each read
//! of a dead letter as a failed delivery.

use crate::{
    AmqpClient,
    connection::step,
    failure::AmqpFailure,
    messages::{self, AnyBody},
    sending::verdict,
    service_bus::{DEAD_LETTER_DESCRIPTION, DEAD_LETTER_REASON},
};
use api::queues::DeadLetter;
use cluster::BoxFuture;
use fe2o3_amqp::types::messaging::{Header, Message, MessageId};
use queues::{DeadLetterCommand, JobCount, LISTED_MAX, describe_dead};
use std::{collections::HashSet, time::Duration};
use tokio::time::timeout;

/// The limit on dead letters that one command of an operator examines, unless it only lists them.
const VISITED_MAX: usize = 50_000;

/// How long to wait for the next dead letter before asking the broker whether there are more. A
/// busy Service Bus namespace delivers nothing for two seconds.
const SILENCE: Duration = Duration::from_secs(3);

/// How many receive timeouts (`SILENCE`) in a row an admin command tolerates while the broker still
/// has dead letters. The first value is for listing them, the second for other commands.
const SILENCES_MAX: (usize, usize) = (2, 20);

impl AmqpClient<'_> {
    /// Runs an operator's command to list, replay or discard dead letters. Returns the dead letters
    /// for a list command.
    // Boxed, because `node` would compile its own copy of the AMQP client for an `async fn`.
    #[inline(never)]
    pub fn command_dead_letters<'a>(
        &'a self,
        order: DeadLetterCommand,
        count: &'a JobCount,
    ) -> BoxFuture<'a, Result<Vec<DeadLetter>, String>> {
        Box::pin(async move {
            if !self.is_service_bus {
                return Err(
                    "dead-lettering for this queue is handled by the broker, if enabled there; use \
                     the broker's own tools to manage dead letters"
                        .into(),
                );
            }

            tokio::select! {
                biased;
                never = self.fetch_tokens() => match never {},
                done = self.visit_dead_letters(order, count) => done,
            }
        })
    }

    /// Receives the dead letters from Service Bus, and lists, replays or discards them as `order`
    /// says. Those that stay in the broker are kept locked until the end, so that none is received
    /// twice.
    async fn visit_dead_letters(
        &self,
        order: DeadLetterCommand,
        count: &JobCount,
    ) -> Result<Vec<DeadLetter>, String> {
        let mut connection = self.connect().await?;
        let world = &self.outbound.world;
        let address = format!("{}/$deadletterqueue", self.settings.address);
        let mut receiver = self.attach_receiver(&mut connection, &address).await?;
        let mut sender = self.attach_sender(&mut connection).await?;
        let mut staying = Vec::new();
        let mut listed = Vec::new();
        let mut taken = HashSet::new();

        let (most, silences_max) = if order == DeadLetterCommand::List {
            (LISTED_MAX, SILENCES_MAX.0)
        } else {
            (VISITED_MAX, SILENCES_MAX.1)
        };

        let mut left = (order != DeadLetterCommand::List)
            .then(|| format!("reached the limit of {VISITED_MAX} messages per run"));
        'letters: for _ in 0..most {
            step("granting link credit", receiver.set_credit(1)).await?;
            let mut silences = 0;
            let received = loop {
                if let Ok(received) = timeout(SILENCE, receiver.recv::<AnyBody>()).await {
                    break received;
                }

                silences += 1;
                left = match self
                    .has_more_than(staying.len(), &address, &mut connection.session)
                    .await
                {
                    Ok(true) if silences < silences_max => continue,
                    Ok(has_more) => has_more.then(|| {
                        "the broker is busy, or another consumer has locked the messages".into()
                    }),
                    Err(why) => Some(why.message),
                };

                break 'letters;
            };

            let (delivery, message) = received
                .map_err(|error| AmqpFailure::new("receiving a dead letter", &error))?
                .into_parts();
            let letter =
                messages::from_amqp(message.clone(), || world.random_u64()).unwrap_or_default();
            let own_id = letter.message_id();
            match order {
                // One that was taken has died again.
                DeadLetterCommand::Take { id, replays }
                    if id.is_none_or(|id| id == own_id) && taken.insert(own_id) =>
                {
                    if replays {
                        // A queue that detects duplicates would accept the same id, and drop the
                        // message.
                        let anew = renamed(
                            message,
                            format!("{own_id}-{:08x}", world.random_u64() as u32),
                        );
                        verdict(&step("replaying", sender.send(anew)).await?)
                            .map_err(|(_, why)| why)?;
                    }

                    step("settling", receiver.accept(delivery)).await?;
                    count.add(1);
                }
                DeadLetterCommand::Take { .. } => staying.push(delivery),
                DeadLetterCommand::List => {
                    let failure = [DEAD_LETTER_DESCRIPTION, DEAD_LETTER_REASON]
                        .iter()
                        .find_map(|name| letter.properties.get(*name));
                    let failure =
                        String::from_utf8_lossy(failure.map_or(&[][..], |text| text)).into();
                    listed.push(describe_dead(
                        &letter.into_dead_letter(failure, world.wall_time()),
                    ));
                    staying.push(delivery);
                    count.add(1);
                }
            }
        }

        let closing = async {
            for delivery in staying {
                step("settling", receiver.release(delivery)).await?;
            }
            step("closing", receiver.close()).await?;
            step("closing", sender.close()).await?;
            connection.close().await
        };

        let closed = closing.await.map_err(String::from);
        left.map_or(closed.map(|()| listed), |why| {
            Err(format!(
                "more dead letters may remain ({why}); re-run the command"
            ))
        })
    }
}

fn renamed(mut message: Message<AnyBody>, id: String) -> Message<AnyBody> {
    message.properties.get_or_insert_default().message_id = Some(MessageId::String(id));
    if let Some(properties) = &mut message.application_properties {
        for name in [DEAD_LETTER_REASON, DEAD_LETTER_DESCRIPTION].iter() {
            properties.0.shift_remove(*name);
        }
    }

    Message {
        header: Some(Header {
            durable: true,
            ..Header::default()
        }),
        delivery_annotations: None,
        message_annotations: None,
        ..message
    }
}
