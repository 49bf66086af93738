//! Admin commands for a queue in Redis: counting, listing, replaying, deleting and moving its
//! entries.

use super::{READ_MAX, RedisQueue, SCRIPTS, Source, Streams, message_of};
use api::queues::DeadLetter;
use queues::{BrokerMessage, DeadLetterCommand, JobCount, LISTED_MAX, MessageId, describe_dead};
use redis::RedisError;

/// An entry of a queue's Redis stream: its id, why its delivery has failed if it is a dead letter,
/// and its message.
type VisitedEntry = (String, String, BrokerMessage);

fn failed(error: RedisError) -> String {
    format!("redis: {error}")
}

impl RedisQueue<'_> {
    /// Returns the numbers of waiting messages and of dead letters.
    pub async fn counts(&self) -> Result<(u64, u64), String> {
        let Streams {
            mut link,
            keys: [stream, dead],
        } = self.streams()?;

        redis::pipe()
            .cmd("XLEN")
            .arg(stream)
            .cmd("XLEN")
            .arg(dead)
            .query_async(&mut link)
            .await
            .map_err(failed)
    }

    async fn entries(
        &self,
        is_dead: bool,
        from: &str,
        most: usize,
    ) -> Result<(Option<String>, Vec<VisitedEntry>), String> {
        let mut streams = self.streams()?;
        let key = streams.keys[usize::from(is_dead)].clone();
        let (next, entries) = streams
            .read(&key, (Source::All, ""), from, most)
            .await
            .map_err(failed)?;

        let visited = entries.into_iter().map(|(entry, mut fields)| {
            // A dead letter begins with its failure and the id that its entry had.
            let first = fields.drain(..if is_dead { fields.len().min(4) } else { 0 });
            let texts: Vec<_> = first
                .map(|text| String::from_utf8_lossy(&text).into_owned())
                .collect();
            let message = message_of(texts.get(3).unwrap_or(&entry), fields);
            (entry, texts.get(1).cloned().unwrap_or_default(), message)
        });

        Ok((next, visited.collect()))
    }

    pub async fn first_entries(&self, is_dead: bool) -> Result<Vec<VisitedEntry>, String> {
        self.entries(is_dead, "-", READ_MAX)
            .await
            .map(|(_, entries)| entries)
    }

    pub async fn delete(&self, is_dead: bool, entries: &[String]) -> Result<(), String> {
        let Streams { mut link, keys } = self.streams()?;
        match is_dead {
            true => {
                SCRIPTS[2]
                    .key(&keys)
                    .arg(false)
                    .arg(entries)
                    .invoke_async(&mut link)
                    .await
            }
            false => {
                SCRIPTS[1]
                    .key(&keys)
                    .arg(entries.iter().map(|entry| (entry, "")).collect::<Vec<_>>())
                    .invoke_async(&mut link)
                    .await
            }
        }
        .map_err(failed)
    }

    /// Deletes all currently waiting messages, or only the message `id`. A message that a node has
    /// already read may still be delivered.
    pub async fn remove_waiting(
        &self,
        id: Option<MessageId>,
        count: &JobCount,
    ) -> Result<(), String> {
        let mut from = Some("-".to_string());
        let mut left = self.counts().await?.0 as usize;
        while left > 0
            && let Some(at) = from
        {
            let entries;
            (from, entries) = self.entries(false, &at, READ_MAX.min(left)).await?;
            left -= entries.len();

            let chosen: Vec<_> = entries
                .into_iter()
                .filter(|(.., it)| id.is_none_or(|id| id == it.message_id()))
                .map(|(entry, ..)| entry)
                .collect();
            self.delete(false, &chosen).await?;
            count.add(chosen.len() as u64);
        }

        Ok(())
    }

    /// Runs an operator's command to list, replay or discard dead letters, and returns them for a
    /// list command. Dead letters that arrive meanwhile are not affected.
    pub async fn command_dead_letters(
        &self,
        order: DeadLetterCommand,
        count: &JobCount,
    ) -> Result<Vec<DeadLetter>, String> {
        let total = self.counts().await?.1;
        let mut from = Some("-".to_string());
        let mut listed = Vec::new();
        let mut left = total as usize;
        if order == DeadLetterCommand::List {
            count.add(total);
            left = left.min(LISTED_MAX);
        }

        while left > 0
            && let Some(at) = from
        {
            let entries;
            (from, entries) = self.entries(true, &at, READ_MAX.min(left)).await?;
            left -= entries.len();

            let DeadLetterCommand::Take { id, replays } = order else {
                listed.extend(entries.into_iter().map(|(_, failure, it)| {
                    describe_dead(&it.into_dead_letter(failure, self.world.wall_time()))
                }));
                continue;
            };

            let chosen: Vec<_> = entries
                .iter()
                .filter(|(.., it)| id.is_none_or(|id| id == it.message_id()))
                .map(|(entry, ..)| entry)
                .collect();

            let Streams { mut link, keys } = self.streams()?;
            count.add(
                SCRIPTS[2]
                    .key(&keys)
                    .arg(replays)
                    .arg(chosen)
                    .invoke_async(&mut link)
                    .await
                    .map_err(failed)?,
            );
        }

        Ok(listed)
    }
}
