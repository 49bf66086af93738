//! Resolves the symbolic links, `.` and `..` in a file path, even if the file does not exist yet.

use std::{
    io,
    path::{Component, Path, PathBuf},
};

/// The maximum number of symbolic links that are followed in one path, as in Linux.
const LINKS_MAX: usize = 40;

/// Returns an absolute path without links, `.` and `..`. `read_link` returns the target of a link,
/// and `None` for anything else.
///
/// Unlike `canonicalize`, it gives the same answer whether or not the file exists, and follows a
/// link whose target is missing.
pub(crate) fn follow_links(
    absolute: &Path,
    read_link: impl Fn(&Path) -> Option<PathBuf>,
) -> io::Result<PathBuf> {
    let (mut real, mut left, mut links) = (PathBuf::new(), absolute.to_path_buf(), 0);
    loop {
        let mut components = left.components();
        let Some(component) = components.next() else {
            return Ok(real);
        };

        let mut rest = components.as_path().to_path_buf();
        match component {
            Component::CurDir => {}
            Component::ParentDir => drop(real.pop()),
            Component::RootDir | Component::Prefix(_) => real.push(component),
            Component::Normal(name) => match read_link(&real.join(name)) {
                Some(_) if links == LINKS_MAX => {
                    return Err(io::Error::other("too many symbolic links"));
                }
                Some(target) => (rest, links) = (target.join(rest), links + 1),
                None => real.push(name),
            },
        }

        left = rest;
    }
}

/// Removes each `.` from a path, and each `..` with the name before it. The system would look that
/// name up, and so reveal whether a directory exists that is not allowed.
pub fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        match (component, plain.components().next_back()) {
            (Component::CurDir, _) | (Component::ParentDir, Some(Component::RootDir)) => {}
            (Component::ParentDir, Some(Component::Normal(_))) => drop(plain.pop()),
            _ => plain.push(component),
        }
    }

    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_leads_through_its_links() {
        let links = [
            ("/var/run", "../run"),
            ("/run/s/key", "..data/key"),
            ("/run/s/..data", "..2026"),
            ("/run/out", "/etc/x"),
            ("/a", "/a"),
        ];
        let read_link = |path: &Path| {
            links
                .iter()
                .find(|(link, _)| Path::new(link) == path)
                .map(|(_, target)| target.into())
        };

        for (path, expected) in [
            ("/var/run/s/key", Some("/run/s/..2026/key")),
            ("/var/run/../y", Some("/y")),
            ("/run/out/./missing", Some("/etc/x/missing")),
            ("/../../run", Some("/run")),
            ("/a/b", None),
        ] {
            assert_eq!(
                follow_links(Path::new(path), read_link).ok(),
                expected.map(PathBuf::from),
                "{path}"
            );
        }
    }

    #[test]
    fn two_dots_take_away_the_name_before_them() {
        for (path, expected) in [
            ("/a/b/../c", "/a/c"),
            ("/../a", "/a"),
            ("a/../../b", "../b"),
            ("./a/./b", "a/b"),
        ] {
            assert_eq!(without_dots(Path::new(path)), Path::new(expected), "{path}");
        }
    }
}
