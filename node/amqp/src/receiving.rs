//! Receives as many AMQP messages as the queue's delivery task asks for, keeps them locked while
//! they wait, and settles them with the broker once their outcome is known.

use crate::{
    AmqpClient, Ended,
    connection::step,
    failure::AmqpFailure,
    messages::{self, AnyBody},
    service_bus::Locks,
};
use fe2o3_amqp::{
    Receiver,
    link::{RecvError, delivery::DeliveryInfo},
    session::SessionHandle,
};
use futures_util::future::OptionFuture;
use queues::Position;
use std::collections::BTreeMap;
use tokio::time::sleep;

impl AmqpClient<'_> {
    pub(super) async fn receive_messages(&self) -> Ended {
        let attaching = async {
            let mut connection = self.connect().await?;
            let locks = OptionFuture::from(
                self.is_service_bus
                    .then(|| self.attach_locks(&mut connection.session)),
            )
            .await
            .transpose()?;

            Ok::<_, AmqpFailure>((
                self.attach_receiver(&mut connection, &self.settings.address)
                    .await?,
                locks,
                connection,
            ))
        };

        let (mut receiver, locks, mut connection) = match attaching.await {
            Ok(attached) => attached,
            Err(why) => return why.into(),
        };

        let attached = Some(self.outbound.world.now());
        self.queue
            .update_broker(|status| status.cannot_receive = false);

        let why = tokio::select! {
            biased;
            Err(why) = self.receive_on(&mut receiver, locks, &mut connection.session) => why,
            why = self.maintain(&mut connection.transport) => why,
        };
        self.queue.broker.inbox().give_all_back();
        self.queue.changed.notify_one();

        Ended { attached, why }
    }

    async fn receive_on(
        &self,
        receiver: &mut Receiver,
        mut locks: Option<Locks>,
        session: &mut SessionHandle<()>,
    ) -> Result<!, AmqpFailure> {
        let link = &self.queue.broker;
        let world = &self.outbound.world;
        let mut held = BTreeMap::<Position, DeliveryInfo>::new();
        loop {
            let settled = link.inbox().take_settled();
            let has_settled = !settled.is_empty();
            for (at, failure) in settled {
                match (held.remove(&at), failure) {
                    (Some(delivery), None) => step("settling", receiver.accept(delivery)).await?,
                    (Some(delivery), Some(why)) => {
                        step(
                            "settling",
                            receiver.reject(delivery, self.dead_letter_error(why)),
                        )
                        .await?
                    }
                    (None, _) => {}
                }
            }

            if has_settled {
                link.inbox().sent();
                self.queue.changed.notify_one();
            }

            // Credit is never taken back, because messages for it may be on their way.
            let wanted = link.inbox().wanted as u32;
            if wanted > 2 * receiver.credit() {
                step("granting link credit", receiver.set_credit(wanted)).await?;
            }

            let renewal = match &locks {
                Some(locks) if !held.is_empty() => {
                    Some(locks.due.saturating_duration_since(world.now()))
                }
                _ => None,
            };

            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(renewal.map(sleep)) => {
                    let name = receiver.name().to_string();
                    let deliveries = held.values();
                    self.renew_locks(
                        locks.as_mut().expect("a renewal is due"),
                        session,
                        name,
                        deliveries,
                    )
                    .await?;
                }
                () = link.changed.notified() => {}
                received = receiver.recv::<AnyBody>() => {
                    let (delivery, why) = match received.map(|delivery| delivery.into_parts()) {
                        Ok((delivery, message)) => {
                            if let Some(locks) = &mut locks {
                                locks.note(&message, held.is_empty(), &**world);
                            }

                            match messages::from_amqp(message, || world.random_u64()) {
                                Some(message) => {
                                    held.insert(link.inbox().add(message), delivery);
                                    self.queue.changed.notify_one();
                                    continue;
                                }
                                None => {
                                    (delivery, "the message body is neither binary nor \
                                                text".to_string())
                                }
                            }
                        }
                        Err(RecvError::MessageDecode(error)) => {
                            (error.info, format!("cannot decode the message: {}", error.source))
                        }
                        Err(error) => return Err(AmqpFailure::from_link(&error)),
                    };

                    self.queue.report(format!("dead-lettered a message: {why}"));
                    self.queue.count("dead", 1);
                    step(
                        "settling",
                        receiver.reject(delivery, self.dead_letter_error(why)),
                    )
                    .await?;
                }
            }
        }
    }
}
