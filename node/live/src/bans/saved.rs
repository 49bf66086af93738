//! Saves the bans in the node's `state_dir`, so that they survive a restart even if the node has no
//! peers. Strikes (responses that count towards a ban) are not saved.

use super::Bans;
use cluster::{
    World,
    bans::{BanTime, SavedBans},
    log, offload,
};
use std::{
    io,
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

const FILE: &str = "bans";
const DAMAGED_FILE: &str = "bans.damaged";

/// The minimum time between two writes of the bans to disk. Each ban in the table adds
/// `PAUSE_FOR_EACH`.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_FOR_EACH: Duration = Duration::from_micros(200);

fn time_of(world: &dyn World) -> BanTime {
    BanTime {
        now: world.now(),
        wall: world.wall_time(),
    }
}

impl Bans {
    /// Loads the bans that the last run has saved. The node also starts if it cannot read the file.
    pub async fn restore(&self, world: &dyn World, state_dir: &Path) {
        if let Err(error) = self.load(world, state_dir).await {
            self.is_file_unread.store(true, Relaxed);
            log!(
                world.log(),
                Error,
                Bans,
                "cannot read {}: {error}; bans from the previous run were not restored",
                state_dir.join(FILE).display()
            );
        }
    }

    /// Adds the saved bans to the table. A file that cannot be decoded is kept under another name.
    async fn load(&self, world: &dyn World, state_dir: &Path) -> io::Result<()> {
        let disk = world.disk();
        let file = state_dir.join(FILE);
        let copy = state_dir.join(DAMAGED_FILE);
        let read = move || {
            let content = disk.read(&file)?;
            let saved = SavedBans::decode(&content);
            if saved.is_none() {
                disk.replace_secret(&copy, &content)?;
            }
            io::Result::Ok(saved)
        };

        match offload(world, read).await {
            Ok(Some(saved)) => self.change(|_, table| table.restore(saved, time_of(world))),
            Ok(None) => log!(
                world.log(),
                Error,
                Bans,
                "{} is corrupt or from a newer release and was copied to `{DAMAGED_FILE}`; \
                 bans from the previous run were not restored",
                state_dir.join(FILE).display()
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }

        Ok(())
    }

    /// Writes the bans to `state_dir` after each change.
    pub async fn keep_saved(self: &Arc<Self>, world: &dyn World, state_dir: &Path) {
        let mut has_failed = false;
        loop {
            self.unsaved.notified().await;
            let result = self.save(world, state_dir).await;
            if let (Err(error), false) = (&result, has_failed) {
                log!(
                    world.log(),
                    Warn,
                    Bans,
                    "failed to save bans for the next start (they remain in effect): {error}"
                );
            }

            has_failed = result.is_err();
            let (_, count) = self.table().state();
            tokio::time::sleep(PAUSE + PAUSE_FOR_EACH * count as u32).await;
        }
    }

    /// Writes the bans to their file, unless it is up to date.
    pub async fn save(self: &Arc<Self>, world: &dyn World, state_dir: &Path) -> io::Result<()> {
        let mut written = self.written.lock().await;
        if self.table().state() == *written {
            return Ok(());
        }

        if self.is_file_unread.load(Relaxed) {
            self.load(world, state_dir).await?;
            self.is_file_unread.store(false, Relaxed);
        }

        let bans = self.clone();
        let disk = world.disk();
        let file = state_dir.join(FILE);
        let time = time_of(world);
        let write = move || {
            let table = bans.table();
            let (state, saved) = (table.state(), table.saved(time));
            drop(table);
            disk.replace_secret(&file, &saved.encode()).map(|()| state)
        };

        *written = offload(world, write).await?;
        Ok(())
    }
}
