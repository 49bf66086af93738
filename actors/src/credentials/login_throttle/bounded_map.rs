//! A fixed-size map whose keys are hashes. Each key maps to a group of 16 entries. If the group is
//! full, a new entry evicts the group's least valuable one, so no operation has to search the whole
//! map while requests wait for its lock.
//!
//! Keys are hashes that callers cannot compute, so an attacker who wants to displace one entry has
//! to fill all groups.

const GROUP: usize = 16;

#[derive(Debug)]
pub(super) struct BoundedMap<V> {
    /// The entries in groups of 16. Not allocated until the first entry is inserted.
    groups: Vec<Vec<(u64, V)>>,
    count: usize,
}

impl<V> BoundedMap<V> {
    /// Creates an empty map for at most `capacity` entries, which has to be a multiple of 16.
    pub(super) const fn new(capacity: usize) -> Self {
        Self {
            groups: Vec::new(),
            count: capacity / GROUP,
        }
    }

    pub(super) fn get(&self, key: u64) -> Option<&V> {
        self.groups
            .get(self.group(key))?
            .iter()
            .find(|(other, _)| *other == key)
            .map(|(_, value)| value)
    }

    /// Returns the value of `key`, and inserts the result of `new` if the key is absent. If the
    /// key's group of entries is full, the entry with the lowest `worth` is evicted and passed to
    /// `new`.
    pub(super) fn get_or_insert<W: Ord>(
        &mut self,
        key: u64,
        worth: impl Fn(&V) -> W,
        new: impl FnOnce(Option<&V>) -> V,
    ) -> &mut V {
        if self.groups.is_empty() {
            self.groups.resize_with(self.count, Vec::new);
        }

        let group = self.group(key);
        let group = &mut self.groups[group];
        let at = match group.iter().position(|(other, _)| *other == key) {
            Some(at) => at,
            None if group.len() < GROUP => {
                group.push((key, new(None)));
                group.len() - 1
            }
            None => {
                let least = (0..GROUP)
                    .min_by_key(|at| worth(&group[*at].1))
                    .expect("a group is not empty");
                group[least] = (key, new(Some(&group[least].1)));
                least
            }
        };

        &mut group[at].1
    }

    pub(super) fn get_mut(&mut self, key: u64) -> Option<&mut V> {
        let group = self.group(key);
        self.groups
            .get_mut(group)?
            .iter_mut()
            .find(|(other, _)| *other == key)
            .map(|(_, value)| value)
    }

    pub(super) fn clear(&mut self) {
        self.groups = Vec::new();
    }

    fn group(&self, key: u64) -> usize {
        (key % self.count as u64) as usize
    }

    #[cfg(test)]
    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.groups.iter().flatten().map(|(_, value)| value)
    }
}
