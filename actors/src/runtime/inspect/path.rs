//! The id of an actor: its path in the tree, such as `root/services/shop/pool:10.0.0.1:80`.
//!
//! A path is built from the actor's purpose. It is the same after a restart, on every node and in
//! every run of a simulation.

use std::{cmp::Ordering, fmt, sync::Arc};

/// An actor's path in the tree. Paths sort by segments, so that everything below an actor directly
/// follows it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ActorPath(Arc<str>);

impl ActorPath {
    pub fn root() -> Self {
        Self("root".into())
    }

    /// The path of a child. `/`, `%`, white space and control characters in the segment are written
    /// as `%` and their bytes in hexadecimal, and an empty segment as `%`. So two different
    /// segments never lead to the same path.
    #[must_use]
    pub fn child(&self, segment: &str) -> Self {
        let mut path = format!("{}/", self.0);
        if segment.is_empty() {
            path.push('%');
        }

        for c in segment.chars() {
            if c == '/' || c == '%' || c.is_whitespace() || c.is_control() {
                let mut bytes = [0; 4];
                for byte in c.encode_utf8(&mut bytes).bytes() {
                    path.push_str(&format!("%{byte:02X}"));
                }
            } else {
                path.push(c);
            }
        }

        Self(path.into())
    }

    /// Takes a path as it is. There need not be an actor with this path.
    pub fn from_text(path: &str) -> Self {
        Self(path.into())
    }

    /// Takes a path as an operator types it: the leading `root/` may be missing.
    pub fn from_operator_input(path: &str) -> Self {
        if path == "root" || path.starts_with("root/") {
            Self::from_text(path)
        } else {
            Self(format!("root/{path}").into())
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn segments(&self) -> impl Iterator<Item = &str> {
        self.0.split('/')
    }

    /// Number of segments below the root, which has depth 0.
    pub fn depth(&self) -> usize {
        self.segments().count() - 1
    }

    /// Whether `other` is this actor or is below it.
    pub fn covers(&self, other: &Self) -> bool {
        other
            .0
            .strip_prefix(&*self.0)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

impl Ord for ActorPath {
    fn cmp(&self, other: &Self) -> Ordering {
        self.segments().cmp(other.segments())
    }
}

impl PartialOrd for ActorPath {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for ActorPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ActorPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn paths_below_an_actor_directly_follow_it() {
        let root = ActorPath::root();
        let shop = root.child("shop");
        let mut ids = [
            root.child("shop-2"),
            shop.child("pool:[::1]:80"),
            root.child("shop"),
            root.clone(),
        ];
        ids.sort();

        assert_eq!(
            ids.map(|id| id.to_string()),
            [
                "root",
                "root/shop",
                "root/shop/pool:[::1]:80",
                "root/shop-2"
            ]
        );
        assert!(shop.covers(&shop.child("x")) && shop.covers(&shop));
        assert!(!shop.covers(&root.child("shop-2")) && !shop.covers(&root));
    }

    #[test]
    fn operators_may_leave_out_the_root() {
        for (written, meant) in [
            ("root", "root"),
            ("root/limits", "root/limits"),
            ("limits", "root/limits"),
            ("rooted", "root/rooted"),
        ] {
            assert_eq!(ActorPath::from_operator_input(written).as_str(), meant);
        }
    }

    proptest! {
        #[test]
        fn different_names_make_different_paths_of_one_segment(
            a in "[a%/ :\\n]{0,4}",
            b in "[a%/ :\\n]{0,4}",
        ) {
            let root = ActorPath::root();
            prop_assert_eq!(a == b, root.child(&a) == root.child(&b));
            prop_assert_eq!(root.child(&a).depth(), 1);
        }
    }
}
