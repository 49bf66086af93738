mod known_peers;

use super::*;
use crate::{
    FileStamp,
    inputs::input_size,
    keyring::{Keyring, SecretKey},
};
use config::Secret;
use proptest::prelude::*;
use std::{
    net::SocketAddr,
    sync::{
        OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

/// A disk in memory with faults.
#[derive(Default)]
struct Faulty(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    content: Option<Vec<u8>>,
    /// The maximum total length of all files.
    room: Option<usize>,
    read_only: bool,
    /// The number of writes until the power fails.
    writes_left: Option<usize>,
    open: BTreeSet<PathBuf>,
}

struct FaultyFile {
    state: Arc<Mutex<State>>,
    path: PathBuf,
    is_ours: AtomicBool,
}

impl Faulty {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no test panics with the disk")
    }

    fn content(&self) -> Vec<u8> {
        self.state().content.clone().expect("something was written")
    }
}

impl Disk for Faulty {
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state();
        if state.read_only && state.content.is_none() {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }

        if !state.open.insert(path.into()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if path.ends_with(NODE_FILE) {
            state.content.get_or_insert_default();
        }

        Ok(Box::new(FaultyFile {
            state: self.0.clone(),
            path: path.into(),
            is_ours: true.into(),
        }))
    }

    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        unreachable!("a memory is an open file")
    }

    fn replace(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        unreachable!("a memory is an open file")
    }

    fn replace_secret(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        assert_eq!(path, file(), "nothing else is secret");

        // The replacement is atomic.
        FaultyFile {
            state: self.0.clone(),
            path: beside(),
            is_ours: true.into(),
        }
        .change(|before| *before = content.to_vec())
    }

    fn append(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        unreachable!("a memory is an open file")
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        unreachable!("a memory is an open file")
    }

    fn stamp(&self, _: &Path) -> io::Result<FileStamp> {
        unreachable!("a memory is an open file")
    }
}

impl FaultyFile {
    fn change(&self, change: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut state = self.state.lock().expect("no test panics with the disk");
        if state.read_only {
            return Err(io::Error::from_raw_os_error(EBADF));
        }

        match &mut state.writes_left {
            Some(0) => return Err(io::ErrorKind::Other.into()),
            Some(left) => *left -= 1,
            None => {}
        }

        let mut content = state.content.clone().unwrap_or_default();
        change(&mut content);
        if state.room.is_some_and(|room| content.len() > room) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        state.content = Some(content);

        Ok(())
    }
}

impl DiskFile for FaultyFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self
            .state
            .lock()
            .expect("no test panics with the disk")
            .content
            .as_ref()
            .map_or(0, Vec::len) as u64)
    }

    fn resize(&self, length: u64) -> io::Result<()> {
        self.change(|content| content.resize(length as usize, 0))
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let state = self.state.lock().expect("no test panics with the disk");
        let content = state.content.as_deref().unwrap_or_default();
        let span = (offset as usize)
            .checked_add(into.len())
            .and_then(|end| content.get(offset as usize..end));
        into.copy_from_slice(span.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(|content| {
            let end = offset as usize + bytes.len();
            if content.len() < end {
                content.resize(end, 0);
            }
            content[offset as usize..end].copy_from_slice(bytes);
        })
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn unlock(&self) -> io::Result<()> {
        if let Ok(mut state) = self.state.lock()
            && self.is_ours.swap(false, Relaxed)
        {
            state.open.remove(&self.path);
        }
        Ok(())
    }

    fn lock(&self) -> io::Result<bool> {
        if !self
            .state
            .lock()
            .expect("no test panics with the disk")
            .open
            .insert(self.path.clone())
        {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        self.is_ours.store(true, Relaxed);
        Ok(true)
    }
}

impl Drop for FaultyFile {
    fn drop(&mut self) {
        let _ = self.unlock();
    }
}

fn directory() -> Option<&'static Path> {
    Some(Path::new("/var/lib/shoal"))
}

fn file() -> PathBuf {
    Path::new("/var/lib/shoal").join(NODE_FILE)
}

fn beside() -> PathBuf {
    file().with_extension("new")
}

fn open(disk: &Arc<Faulty>) -> NodeStore {
    NodeStore::open(disk.clone(), directory()).expect("no other node has it open")
}

/// Reads the records of the store file twice: one by one with `each`, and all at once with `read`.
fn read_in_both_ways(disk: &Arc<Faulty>) -> [Option<StoredRecords>; 2] {
    let file = redb::RedbFile::new(disk.clone(), file());
    let mut records = StoredRecords::new();
    let read = file.each(&mut |name, content| _ = records.insert(name.into(), content.into()));
    [read.is_ok().then_some(records), file.read().ok()]
}

fn at(milliseconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(milliseconds)
}

fn peer(name: &str, zone: &str, seen: u64) -> KnownPeer {
    let address = SocketAddr::from(([192, 0, 2, 1], 7900));
    KnownPeer {
        name: name.into(),
        address,
        region: "west".into(),
        zone: zone.into(),
        seen,
        generation: 1,
        is_former: false,
        is_presumed_dead: false,
    }
}

fn credentials() -> Credentials {
    Credentials {
        chain: "chain".into(),
        key: Secret::new("key"),
        roots: "roots".into(),
    }
}

fn signer(region: &str) -> RegionAuthority {
    RegionAuthority {
        region: region.into(),
        chain: "chain".into(),
        key: Secret::new("key"),
        life: Duration::from_secs(60),
    }
}

fn keyring() -> Keyring {
    Keyring::new([1, 2, 3].map(|seed| SecretKey::new([seed; 32])))
}

fn fill(node_store: &NodeStore) {
    node_store
        .keep_credentials(&credentials())
        .expect("a disk that can be written");
    node_store
        .keep_keyring(&keyring())
        .expect("a disk that can be written");
    node_store
        .save_region_authority(&signer("west"))
        .expect("a disk that can be written");
    node_store
        .save_region_authority(&signer("east"))
        .expect("a disk that can be written");
    node_store
        .keep_configuration(b"[node]")
        .expect("a disk that can be written");
    node_store
        .save_peers(vec![peer("a", "1", 5)])
        .expect("a disk that can be written");
}

#[test]
fn stored_data_survives_a_restart() {
    let disk = Arc::new(Faulty::default());
    fill(&open(&disk));

    let node_store = open(&disk);
    assert_eq!(node_store.last_error(), None);
    assert_eq!(node_store.credentials(), Some(credentials()));
    assert!(node_store.keyring() == Some(keyring()));
    assert_eq!(
        node_store.region_authorities(),
        [signer("east"), signer("west")]
    );
    assert_eq!(
        (
            node_store.region_authority("west"),
            node_store.region_authority("north")
        ),
        (Some(signer("west")), None)
    );
    assert_eq!(node_store.configuration().as_deref(), Some(&b"[node]"[..]));
    assert_eq!(node_store.peers(), [peer("a", "1", 5)]);

    node_store
        .forget(|peer| &*peer.name == "a")
        .expect("a disk that can be written");
    assert_eq!(node_store.peers(), []);
}

#[test]
fn generations_increase_whatever_the_clock_does() {
    let disk = Arc::new(Faulty::default());
    let lives: Vec<u64> = [1000, 5000, 4000, 0]
        .iter()
        .map(|wall| open(&disk).begin_generation(at(*wall)))
        .collect();
    assert_eq!(lives, [1000, 5000, 5001, 5002]);

    for (stored, wall, expected) in [
        (None, 7, 7),
        (Some(9), 7, 10),
        (Some(u64::MAX), 7, u64::MAX),
    ] {
        assert_eq!(next_generation(stored, at(wall)), expected);
    }
}

#[test]
fn a_second_node_in_the_same_folder_is_refused_but_commands_are_not() {
    let disk = Arc::new(Faulty::default());
    let node = open(&disk);
    fill(&node);
    let lock = Path::new("/var/lib/shoal").join(LOCK);
    assert_eq!(
        NodeStore::open(disk.clone(), directory()).err(),
        Some(StoreError::InUse { file: lock })
    );

    let beside = NodeStore::open_shared(disk.clone(), directory())
        .expect("the file is only open while something is written");
    let mut ring = beside.keyring().expect("it was kept");
    ring.add(crate::keyring::KeyPurpose::Hash, SecretKey::new([9; 32]))
        .expect("there is room");
    beside
        .keep_keyring(&ring)
        .expect("the node writes nothing right now");
    assert!(node.keyring() == Some(keyring()));

    node.reload().expect("no other process has it open");
    assert!(node.keyring() == Some(ring));

    drop(node);
    assert!(NodeStore::open(disk, directory()).is_ok());
}

#[test]
fn a_full_disk_is_reported_and_writes_are_repeated() {
    let disk = Arc::new(Faulty::default());
    disk.state().room = Some(100);

    let node_store = open(&disk);
    let full = StoreError::Full { file: file() };
    assert_eq!(
        node_store.keep_credentials(&credentials()),
        Err(full.clone())
    );
    assert_eq!(
        (node_store.credentials(), node_store.last_error()),
        (Some(credentials()), Some(full.clone()))
    );
    assert_eq!(
        (node_store.begin_generation(at(3)), node_store.flush()),
        (3, Err(full))
    );

    disk.state().room = None;
    node_store.flush().expect("there is room");
    assert_eq!(node_store.last_error(), None);

    drop(node_store);
    let node_store = open(&disk);
    assert_eq!(
        (node_store.credentials(), node_store.begin_generation(at(0))),
        (Some(credentials()), 4)
    );
}

#[test]
fn a_disk_that_turns_read_only_is_still_read() {
    let disk = Arc::new(Faulty::default());
    fill(&open(&disk));
    disk.state().read_only = true;

    let node_store = open(&disk);
    assert_eq!(
        (node_store.credentials(), node_store.last_error()),
        (Some(credentials()), None)
    );
    assert_eq!(node_store.begin_generation(at(3)), 3);
    assert_eq!(
        node_store.last_error(),
        Some(StoreError::NotWritable { file: file() })
    );
}

#[test]
fn a_node_starts_without_a_writable_disk() {
    let disk = Arc::new(Faulty::default());
    disk.state().read_only = true;
    let node_store = open(&disk);
    assert_eq!(
        node_store.last_error(),
        Some(StoreError::NotWritable { file: file() })
    );
    assert_eq!(node_store.begin_generation(at(3)), 3);

    let nowhere = NodeStore::open(disk, None).expect("without a folder there is no conflict");
    assert_eq!(
        (nowhere.begin_generation(at(3)), nowhere.last_error()),
        (3, Some(StoreError::NoStateDir))
    );
    assert_eq!(
        nowhere.keep_credentials(&credentials()),
        Err(StoreError::NoStateDir)
    );
    assert_eq!(nowhere.credentials(), Some(credentials()));
}

#[test]
fn a_foreign_file_is_not_changed() {
    for content in [b"hello".to_vec(), vec![0; 4096], vec![7; 1 << 20]] {
        let disk = Arc::new(Faulty::default());
        disk.state().content = Some(content.clone());

        let node_store = open(&disk);
        assert_eq!(
            node_store.last_error(),
            Some(StoreError::Damaged { file: file() })
        );
        assert_eq!(node_store.begin_generation(at(3)), 3);
        assert_eq!(
            node_store.keep_credentials(&credentials()),
            Err(StoreError::Damaged { file: file() })
        );
        assert_eq!(node_store.credentials(), Some(credentials()));
        assert_eq!(disk.content(), content);
        assert_eq!(
            NodeStore::open_shared(disk, directory()).err(),
            Some(StoreError::Damaged { file: file() })
        );
    }
}

#[test]
fn reading_changes_nothing_on_the_disk() {
    let disk = Arc::new(Faulty::default());
    fill(&open(&disk));
    let before = disk.content();
    let node_store = open(&disk);
    assert_eq!(node_store.credentials(), Some(credentials()));

    node_store.reload().expect("a sound file");
    assert!(disk.content() == before);
}

#[test]
fn a_damaged_record_does_not_affect_others() {
    struct Shelf;
    impl KeyValueStore for Shelf {
        fn read(&self) -> Result<StoredRecords, StoreError> {
            let sound = add_checksum(CONFIGURATION, b"[node]");
            let nonsense = add_checksum(CREDENTIALS, b"{}");
            Ok([
                (CONFIGURATION, sound.clone()),
                (KEYRING, sound),
                (PEERS, vec![1, 2]),
                (CREDENTIALS, nonsense),
            ]
            .map(|(name, bytes)| (name.to_string(), bytes))
            .into())
        }

        fn write(&self, _: &[(&str, Option<&[u8]>)]) -> Result<(), StoreError> {
            Ok(())
        }
    }

    let node_store = NodeStore::from_store(Box::new(Shelf));
    assert_eq!(node_store.configuration().as_deref(), Some(&b"[node]"[..]));
    assert!(
        node_store.keyring().is_none()
            && node_store.peers().is_empty()
            && node_store.credentials().is_none()
    );
    assert_eq!(
        (node_store.damaged(), node_store.last_error()),
        (
            [KEYRING, PEERS, CREDENTIALS].map(String::from).to_vec(),
            None
        )
    );
}

#[test]
fn writes_are_atomic_when_the_power_fails() {
    let before = Arc::new(Faulty::default());
    fill(&open(&before));
    let mut ended = false;
    for writes in 0.. {
        let disk = Arc::new(Faulty::default());
        disk.state().content = Some(before.content());
        let node_store = open(&disk);
        disk.state().writes_left = Some(writes);
        ended = node_store.keep_configuration(b"[new]").is_ok();
        drop(node_store);
        disk.state().writes_left = None;

        let torn = disk.content();
        let [one_by_one, at_once] = read_in_both_ways(&disk);
        assert!(
            one_by_one.is_some() && one_by_one == at_once && disk.content() == torn,
            "{writes}"
        );

        let node_store = open(&disk);
        assert_eq!(node_store.last_error(), None, "{writes}");

        let found = node_store.configuration().expect("one of both");
        assert!(found == b"[node]" || found == b"[new]", "{writes}");
        assert_eq!(node_store.credentials(), Some(credentials()));

        if ended {
            assert_eq!(found, b"[new]");
            break;
        }
    }

    assert!(ended);
}

#[test]
fn a_failed_first_write_leaves_no_damaged_file() {
    let first = |writes: usize| {
        let disk = Arc::new(Faulty::default());
        let node_store = open(&disk);
        disk.state().writes_left = Some(writes);
        let written = node_store.keep_credentials(&credentials()).is_ok();
        drop(node_store);
        disk.state().writes_left = None;
        (disk, written)
    };

    let enough = (0..1_000)
        .find(|writes| first(*writes).1)
        .expect("a file is made with fewer writes");
    for writes in 0..=enough {
        let (disk, written) = first(writes);
        let node_store = open(&disk);
        assert_eq!(
            (node_store.last_error(), node_store.credentials()),
            (None, written.then(credentials)),
            "{writes} of {enough}"
        );

        fill(&node_store);
        assert_eq!(
            open_again(node_store, &disk).credentials(),
            Some(credentials())
        );
    }
}

/// The content after this many writes of one record each.
fn after(writes: u8) -> StoredRecords {
    (1..=writes)
        .map(|number| (number.to_string(), vec![number; 2_000]))
        .collect()
}

fn write(writer: &redb::RedbFile, number: u8) -> Result<(), StoreError> {
    writer.write(&[(&number.to_string(), Some(&[number; 2_000]))])
}

#[test]
fn readers_of_an_open_file_see_every_write() {
    let disk = Arc::new(Faulty::default());
    let writer = redb::RedbFile::sole_writer(disk.clone(), file());
    for number in 1..=20 {
        write(&writer, number).expect("no other process reads it");
        let before = disk.content();
        assert_eq!(
            read_in_both_ways(&disk),
            [Some(after(number)), Some(after(number))]
        );
        assert!(disk.content() == before);
    }

    let reader = disk.open(&file()).expect("no other process writes it");
    assert_eq!(write(&writer, 21), Err(StoreError::InUse { file: file() }));

    drop(reader);
    disk.state().room = Some(disk.content().len());
    let stored = (21..=250)
        .take_while(|number| write(&writer, *number).is_ok())
        .count() as u8;
    assert!(stored < 230, "it was to be full");

    disk.state().room = None;
    write(&writer, 21 + stored).expect("there is room again");
    drop(writer);
    assert_eq!(
        read_in_both_ways(&disk),
        [Some(after(21 + stored)), Some(after(21 + stored))]
    );
}

#[test]
fn a_restored_older_file_is_used_with_later_writes() {
    let disk = Arc::new(Faulty::default());
    let writer = redb::RedbFile::sole_writer(disk.clone(), file());

    // This is more than the cache holds.
    for number in 1..=250 {
        write(&writer, number).expect("no other process reads it");
    }

    let older = disk.content();
    let other = |number: u8, content: u8| {
        writer.write(&[(&format!("other {number}"), Some(&[content; 9_000]))])
    };

    for number in 0..200 {
        other(number, number).expect("no other process reads it");
    }

    disk.state().content = Some(older);
    for number in 0..20 {
        other(number, 7).expect("it is opened anew");
    }

    drop(writer);
    let mut wanted = after(250);
    wanted.extend((0..20).map(|number| (format!("other {number}"), vec![7; 9_000])));
    assert!(read_in_both_ways(&disk) == [Some(wanted.clone()), Some(wanted)]);
}

#[test]
fn no_completed_write_to_an_open_file_is_lost_when_the_power_fails() {
    for left in 0.. {
        let disk = Arc::new(Faulty::default());
        let writer = redb::RedbFile::sole_writer(disk.clone(), file());
        write(&writer, 1).expect("the power is there");
        disk.state().writes_left = Some(left);

        let ended = 1
            + (2..=5)
                .take_while(|number| write(&writer, *number).is_ok())
                .count() as u8;
        drop(writer);
        disk.state().writes_left = None;

        let [one_by_one, at_once] = read_in_both_ways(&disk);
        assert!(
            one_by_one == at_once
                && (one_by_one == Some(after(ended)) || one_by_one == Some(after(ended + 1))),
            "{left}: {ended}"
        );

        if ended == 5 {
            return;
        }
    }
}

fn open_again(node_store: NodeStore, disk: &Arc<Faulty>) -> NodeStore {
    drop(node_store);
    open(disk)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: input_size(24, 200), ..ProptestConfig::default() })]

    /// Writes that the disk has confirmed but lost are detected before anything is overwritten.
    #[test]
    fn lost_writes_leave_an_earlier_state_or_a_damaged_file(
        writes in 2..12u8,
        stays_open: bool,
        lost in prop::collection::vec(
            (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
            1..12,
        ),
    ) {
        const SECTOR: usize = 512;
        let disk = Arc::new(Faulty::default());
        let make = if stays_open {
            redb::RedbFile::sole_writer
        } else {
            redb::RedbFile::new
        };
        let writer = make(disk.clone(), file());
        let mut past = Vec::new();
        for number in 1..=writes {
            write(&writer, number).expect("a disk that can be written");
            past.push(disk.content());
        }
        drop(writer);
        let mut content = disk.content();
        for (then, sector) in lost {
            let then = &past[then.index(past.len())];
            let differing: Vec<usize> = (0..then.len().min(content.len()) / SECTOR)
                .filter(|sector| {
                    then[sector * SECTOR..][..SECTOR] != content[sector * SECTOR..][..SECTOR]
                })
                .collect();
            if !differing.is_empty() {
                let lost = differing[sector.index(differing.len())] * SECTOR;
                content[lost..][..SECTOR].copy_from_slice(&then[lost..][..SECTOR]);
            }
        }
        disk.state().content = Some(content);
        let [one_by_one, at_once] = read_in_both_ways(&disk);
        prop_assert!(one_by_one == at_once);
        prop_assert!(
            at_once
                .as_ref()
                .is_none_or(|found| (1..=writes).any(|number| *found == after(number)))
        );
        let written = redb::RedbFile::new(disk.clone(), file()).write(&[("new", Some(b"content"))]);
        prop_assert_eq!(written.is_ok(), at_once.is_some());
        if let Some(mut found) = at_once {
            found.insert("new".into(), b"content".to_vec());
            prop_assert!(read_in_both_ways(&disk) == [Some(found.clone()), Some(found)]);
        }
    }

    /// A damaged file is read correctly, in part, or not at all, without panics.
    #[test]
    fn no_damage_to_the_file_stops_a_node(
        flips in prop::collection::vec((any::<prop::sample::Index>(), 1u8..), 0..12),
        cut in prop::option::of(any::<prop::sample::Index>()),
    ) {
        let disk = Arc::new(Faulty::default());
        fill(&open(&disk));
        let mut content = disk.content();

        // Most of the file consists of empty pages, where changes have no effect.
        let written: Vec<usize> = (0..content.len()).filter(|at| content[*at] != 0).collect();
        for (at, bits) in flips {
            content[written[at.index(written.len())]] ^= bits;
        }

        if let Some(cut) = cut {
            content.truncate(cut.index(content.len()));
        }

        disk.state().content = Some(content);
        let [one_by_one, at_once] = read_in_both_ways(&disk);
        prop_assert_eq!(one_by_one, at_once);

        let node_store = open(&disk);
        for found in [node_store.credentials()].into_iter().flatten() {
            prop_assert_eq!(found, credentials());
        }

        prop_assert!(node_store.keyring().is_none_or(|found| found == keyring()));
        prop_assert!(
            node_store
                .configuration()
                .is_none_or(|found| found == b"[node]")
        );

        let generation = node_store.begin_generation(at(3));
        prop_assert!(generation >= 3);
        let _ = node_store.keep_credentials(&credentials());
        prop_assert_eq!(node_store.credentials(), Some(credentials()));
    }
}

/// A slow disk, during whose writes the records change.
#[derive(Clone, Default)]
struct Slow(Arc<OnceLock<Weak<NodeStore>>>, Arc<Mutex<Vec<Vec<u8>>>>);

impl KeyValueStore for Slow {
    fn read(&self) -> Result<StoredRecords, StoreError> {
        Ok(StoredRecords::new())
    }

    fn write(&self, changes: &[(&str, Option<&[u8]>)]) -> Result<(), StoreError> {
        let node_store = self
            .0
            .get()
            .and_then(Weak::upgrade)
            .expect("it is there while it writes");
        let mut inner = node_store
            .inner
            .try_lock()
            .expect("reads do not wait for the disk");

        let mut written = self.1.lock().expect("no test panics with the lock");
        if written.is_empty() {
            inner.records.insert(SEED.into(), vec![2; 16]);
            inner.unwritten.insert(SEED.into());
        }

        written.extend(
            changes
                .iter()
                .filter(|(name, _)| *name == SEED)
                .filter_map(|(_, content)| Some(content.as_ref()?[CHECKSUM..].to_vec())),
        );

        Ok(())
    }
}

#[test]
fn reads_do_not_wait_for_the_disk_and_later_changes_are_written_next() {
    let disk = Slow::default();
    let node_store = Arc::new(NodeStore::from_store(Box::new(disk.clone())));
    disk.0
        .set(Arc::downgrade(&node_store))
        .expect("it is set once");

    node_store.write(SEED, vec![1; 16]).expect("there is room");
    node_store.flush().expect("there is room");
    node_store.flush().expect("nothing is left to write");
    assert_eq!(
        *disk.1.lock().expect("no test panics with the lock"),
        [vec![1; 16], vec![2; 16]]
    );
}
