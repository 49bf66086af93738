//! Reads an nginx configuration file and all files that it includes, from disk or from the output
//! of `nginx -T`.

use super::{
    glob::{NamePattern, is_pattern},
    syntax::{Directive, parse},
};
use crate::convert::{CONVERT_SIZE_MAX, ConvertError};
use config::ConfigSource;
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

const FILES_MAX: usize = 20_000;

/// The prefix of the line that precedes each file in the output of `nginx -T`.
const SECTION: &str = "# configuration file ";

/// Parses an nginx file and expands its includes. An `include` stays in the result only if its file
/// is missing.
pub(super) fn read(
    path: &Path,
    text: &str,
    source: &dyn ConfigSource,
) -> Result<Vec<Directive>, ConvertError> {
    let mut sections = BTreeMap::<PathBuf, String>::new();
    let mut first = None;
    let mut current = None;
    for line in text.split_inclusive('\n') {
        if let Some(name) = line
            .trim_end()
            .strip_prefix(SECTION)
            .and_then(|rest| rest.strip_suffix(':'))
        {
            first = first.or(Some(Path::new(name)));
            current = Some(sections.entry(name.into()).or_default());
        } else if let Some(section) = &mut current {
            section.push_str(line);
        } else if !line.trim().is_empty() && !line.starts_with("nginx: ") {
            break;
        }
    }

    let main = first.unwrap_or(path);
    let text = sections.get(main).map_or(text, String::as_str);
    let mut reader = Reader {
        directory: main.parent().unwrap_or(Path::new("")),
        sections: &sections,
        source,
        size: 0,
        files: 0,
        serial: 0,
    };
    reader.file(main, text, 0)
}

struct Reader<'a> {
    /// The directory of the main file, against which relative names are resolved.
    directory: &'a Path,
    /// The files in the output of `nginx -T`, by path. If there are any, the disk is not read.
    sections: &'a BTreeMap<PathBuf, String>,
    source: &'a dyn ConfigSource,
    size: usize,
    files: usize,
    serial: usize,
}

impl Reader<'_> {
    fn file(
        &mut self,
        path: &Path,
        text: &str,
        depth: usize,
    ) -> Result<Vec<Directive>, ConvertError> {
        self.size += text.len();
        self.files += 1;
        if self.size > CONVERT_SIZE_MAX || self.files > FILES_MAX {
            let message = format!(
                "with its includes, it has more than {} MiB or {FILES_MAX} files",
                CONVERT_SIZE_MAX >> 20
            );
            return Err(ConvertError::too_large(
                message,
                "convert its servers in several parts",
            ));
        }

        let name = path
            .strip_prefix(self.directory)
            .unwrap_or(path)
            .display()
            .to_string();
        let directives = parse(&name, text, depth, &mut self.serial)?;
        self.with_includes(directives, depth)
    }

    fn with_includes(
        &mut self,
        directives: Vec<Directive>,
        depth: usize,
    ) -> Result<Vec<Directive>, ConvertError> {
        let mut all = Vec::new();
        for mut directive in directives {
            let is_include = directive.name() == "include" && directive.args.len() == 1;
            if is_include && directive.arg(0).ends_with("mime.types") {
                directive.origin.name = "types".into();
            } else if is_include && let Some(files) = self.find(Path::new(directive.arg(0))) {
                for (path, text) in files {
                    all.extend(self.file(&path, &text, depth + 1)?);
                }
                continue;
            }

            directive.block = self.with_includes(directive.block, depth + 1)?;
            all.push(directive);
        }

        Ok(all)
    }

    /// Returns the files that an `include` names. In a copy of nginx's directory, a path in
    /// `/etc/nginx` refers to the copied file.
    fn find(&self, written: &Path) -> Option<Vec<(PathBuf, String)>> {
        let copy = if self.sections.is_empty() {
            written.strip_prefix("/etc/nginx").ok()
        } else {
            None
        };

        for path in copy
            .into_iter()
            .chain([written])
            .map(|name| self.directory.join(name))
        {
            let files = self.files_of(&path);

            // The file of this machine must not take the place of a copy that may not be read.
            let is_denied = || {
                self.source
                    .read(&path)
                    .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
            };

            if files.is_some() || copy.is_some() && is_denied() {
                return files;
            }
        }

        None
    }

    /// Returns the path and text of each file that matches `path`. Returns `None` if the file, or
    /// the directory of a pattern, is missing.
    fn files_of(&self, path: &Path) -> Option<Vec<(PathBuf, String)>> {
        let paths = if is_pattern(path.strip_prefix(self.directory).unwrap_or(path).to_str()?) {
            self.matches(path)?
        } else {
            vec![path.into()]
        };

        let text = |path: &Path| match self.sections.is_empty() {
            true => self
                .source
                .read(path)
                .ok()
                .map(|content| String::from_utf8_lossy(&content).into_owned()),
            false => self.sections.get(path).cloned(),
        };

        paths
            .into_iter()
            .map(|path| text(&path).map(|text| (path, text)))
            .collect()
    }

    /// Returns the paths that a pattern matches, in nginx's order. `None` if the directory before
    /// its first wildcard is missing, or if any directory cannot be read.
    fn matches(&self, pattern: &Path) -> Option<Vec<PathBuf>> {
        let start = pattern.ancestors().find(|start| {
            *start == self.directory
                || !is_pattern(
                    &start
                        .strip_prefix(self.directory)
                        .unwrap_or(start)
                        .to_string_lossy(),
                )
        })?;

        let mut found = vec![start.to_path_buf()];
        for segment in pattern.strip_prefix(start).ok()? {
            let name = NamePattern::new(segment.to_str()?)?;
            for directory in std::mem::take(&mut found) {
                match self.names_in(&directory) {
                    Ok(_) if segment == ".." => found.push(directory.join(segment)),
                    Ok(names) => found.extend(
                        names
                            .iter()
                            .filter(|it| name.matches(&it.to_string_lossy()))
                            .map(|it| directory.join(it)),
                    ),
                    Err(error)
                        if directory != start
                            && matches!(
                                error.kind(),
                                ErrorKind::NotADirectory | ErrorKind::NotFound
                            ) => {}
                    Err(_) => return None,
                }

                if found.len() > FILES_MAX {
                    return None;
                }
            }
        }

        found.sort_by_key(|path| path.as_os_str().to_owned());
        Some(found)
    }

    fn names_in(&self, directory: &Path) -> io::Result<BTreeSet<OsString>> {
        if !self.sections.is_empty() {
            let below = self
                .sections
                .range(directory.to_path_buf()..)
                .map_while(|(path, _)| path.strip_prefix(directory).ok());
            return Ok(below
                .filter_map(|path| Some(path.iter().next()?.into()))
                .collect());
        }

        let paths = self.source.list(if directory.as_os_str().is_empty() {
            Path::new(".")
        } else {
            directory
        })?;

        Ok(paths
            .iter()
            .filter_map(|path| Some(path.file_name()?.into()))
            .collect())
    }
}
