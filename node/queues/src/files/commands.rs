//! Operator commands on the files of a queue: listing, replaying, deleting and moving messages.

use super::{Envelope, FILE_SIZE_MAX, Message, MessageId, Position, QueueFiles, RECORD_HEAD};
use std::io;

impl QueueFiles {
    /// The position after all dead letters, or after all waiting messages.
    pub fn end(&self, is_dead: bool) -> Position {
        if is_dead { &self.dead } else { &self.waiting }.end()
    }

    /// Reads the next dead letters, or waiting messages, without removing them. Also returns the
    /// position to continue from.
    pub fn look(
        &mut self,
        is_dead: bool,
        from: Position,
    ) -> io::Result<(Vec<(Position, Message)>, Position)> {
        let chunk = if is_dead {
            &mut self.dead
        } else {
            &mut self.waiting
        }
        .read(from)?;

        Ok((
            chunk
                .records
                .iter()
                .filter_map(|record| Some((record.at, Message::decode(&record.message)?)))
                .collect(),
            chunk.next,
        ))
    }

    /// Replays or discards one chunk of the dead letters between `from` and `end`, or only the one
    /// with `id` among them. Returns their number and the position to continue from.
    pub(crate) fn take_dead(
        &mut self,
        (from, end): (Position, Position),
        id: Option<MessageId>,
        replays: bool,
    ) -> io::Result<(u64, Position)> {
        let (mut letters, next) = self.look(true, from)?;
        letters.retain(|(at, letter)| *at < end && id.is_none_or(|id| id == letter.envelope.id));
        if replays && !letters.is_empty() {
            let anew = |letter: &Message| Message {
                envelope: Envelope {
                    stored: self.world.wall_time(),
                    ..letter.envelope
                },
                failure: String::new(),
                ..letter.clone()
            };

            let messages: Vec<_> = letters
                .iter()
                .map(|(_, letter)| anew(letter).encode())
                .collect();
            self.waiting.append(
                &messages.iter().map(Vec::as_slice).collect::<Vec<_>>(),
                self.file_size,
            )?;
        }

        self.counters.discarded += if replays { 0 } else { letters.len() as u64 };
        for (at, _) in letters.iter() {
            self.take_away(true, *at);
        }
        self.delete_finished(super::FILES_KEPT);

        Ok((letters.len() as u64, next))
    }

    /// Deletes one chunk of the waiting messages between `from` and `end`, or only the one with
    /// `id` among them. Returns their number and the position to continue from. A message that is
    /// being delivered may still reach its service.
    pub(crate) fn remove_waiting(
        &mut self,
        (from, end): (Position, Position),
        id: Option<MessageId>,
    ) -> io::Result<(u64, Position)> {
        let (mut messages, next) = self.look(false, from)?;
        messages.retain(|(at, message)| *at < end && id.is_none_or(|id| id == message.envelope.id));
        self.counters.discarded += messages.len() as u64;
        for (at, _) in messages.iter() {
            self.take_away(false, *at);
        }

        self.delete_finished(super::FILES_KEPT);
        Ok((messages.len() as u64, next))
    }

    /// Stores messages moved from another queue, without checking for duplicate ids. Returns
    /// `false` if they would exceed the limit `size`.
    pub fn take_over(
        &mut self,
        is_dead: bool,
        messages: &[Message],
        size: u64,
    ) -> io::Result<bool> {
        let encoded: Vec<_> = messages.iter().map(Message::encode).collect();
        let needed = encoded
            .iter()
            .map(|message| (RECORD_HEAD + message.len()) as u64)
            .sum::<u64>();

        self.file_size = (size / 16).min(FILE_SIZE_MAX);
        self.delete_finished(if self.used() + needed > size {
            0
        } else {
            super::FILES_KEPT
        });

        if self.used() + needed > size {
            return Ok(false);
        }

        if is_dead {
            self.dead.append(
                &encoded.iter().map(Vec::as_slice).collect::<Vec<_>>(),
                self.file_size,
            )?;
        } else {
            self.append_waiting(
                &messages
                    .iter()
                    .zip(&encoded)
                    .map(|(message, bytes)| (message.envelope, &bytes[..]))
                    .collect::<Vec<_>>(),
            )?;
        }

        self.counters.taken += messages.len() as u64;
        Ok(true)
    }

    /// Removes messages that were moved to another queue, and subtracts them from this queue's
    /// count of accepted messages, because the other queue counts them now.
    pub fn hand_over(&mut self, is_dead: bool, positions: &[Position]) -> io::Result<()> {
        for at in positions {
            // It may have been delivered or deleted meanwhile.
            if if is_dead {
                &mut self.dead
            } else {
                &mut self.waiting
            }
            .read_one(*at)?
            .is_some()
            {
                self.counters.taken = self.counters.taken.saturating_sub(1);
                self.take_away(is_dead, *at);
            }
        }

        self.delete_finished(0);
        Ok(())
    }

    fn take_away(&mut self, is_dead: bool, at: Position) {
        if is_dead {
            let written = self.dead.finish(at);
            return self.note(
                "cannot mark a dead letter as removed, so it will reappear after a restart",
                written,
            );
        }

        let read_at = self.moves.known_as(at);
        self.unburied.remove(&read_at);
        self.withdrawn
            .extend(self.waiting.held.contains(&at).then_some(read_at));
        self.finish(read_at);
    }
}
