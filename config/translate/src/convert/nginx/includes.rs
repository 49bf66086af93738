//! Reads an nginx configuration file and all files that it includes, from disk or from the output of `nginx -T`.

use super::syntax::{Directive, parse};
use crate::convert::{CONVERT_SIZE_MAX, ConvertError};
use config::{ColdSort as _, ConfigSource};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

const FILES_MAX: usize = 20_000;

/// The prefix of the line that precedes each file in the output of `nginx -T`.
const SECTION: &str = "# configuration file ";

/// Parses an nginx file and expands its includes. An `include` stays in the result only if its file is missing.
pub(super) fn read(path: &Path, text: &str, source: &dyn ConfigSource) -> Result<Vec<Directive>, ConvertError> {
    let mut sections = BTreeMap::<PathBuf, String>::new();
    let mut first = None;
    let mut current = None;
    for line in text.split_inclusive('\n') {
        if let Some(name) = line.trim_end().strip_prefix(SECTION).and_then(|rest| rest.strip_suffix(':')) {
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
    let mut reader = Reader { folder: main.parent().unwrap_or(Path::new("")), sections: &sections, source, size: 0, files: 0, serial: 0 };
    reader.file(main, text, 0)
}

struct Reader<'a> {
    /// The directory of the main file, against which relative names are resolved.
    folder: &'a Path,
    /// The files in the output of `nginx -T`, by path. If there are any, the disk is not read.
    sections: &'a BTreeMap<PathBuf, String>,
    source: &'a dyn ConfigSource,
    size: usize,
    files: usize,
    serial: usize,
}

impl Reader<'_> {
    fn file(&mut self, path: &Path, text: &str, depth: usize) -> Result<Vec<Directive>, ConvertError> {
        self.size += text.len();
        self.files += 1;
        if self.size > CONVERT_SIZE_MAX || self.files > FILES_MAX {
            let message = format!("with its includes, it has more than {} MiB or {FILES_MAX} files", CONVERT_SIZE_MAX >> 20);
            return Err(ConvertError::too_large(message, "convert its servers in several parts"));
        }
        let name = path.strip_prefix(self.folder).unwrap_or(path).display().to_string();
        let directives = parse(&name, text, depth, &mut self.serial)?;
        self.with_includes(directives, depth)
    }

    fn with_includes(&mut self, directives: Vec<Directive>, depth: usize) -> Result<Vec<Directive>, ConvertError> {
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

    /// Returns the files that an `include` names. In a copy of nginx's directory, a path in `/etc/nginx` refers to the copied file.
    fn find(&self, written: &Path) -> Option<Vec<(PathBuf, String)>> {
        let copy = if self.sections.is_empty() { written.strip_prefix("/etc/nginx").ok() } else { None };
        for path in copy.into_iter().chain([written]).map(|name| self.folder.join(name)) {
            let files = self.files_of(&path);
            // The file of this machine must not take the place of a copy that may not be read.
            let is_denied = || self.source.read(&path).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied);
            if files.is_some() || copy.is_some() && is_denied() {
                return files;
            }
        }
        None
    }

    /// Returns the path and text of each file that matches `path`. Returns `None` if the file, or the directory of a pattern, is missing.
    fn files_of(&self, path: &Path) -> Option<Vec<(PathBuf, String)>> {
        let folder = path.parent()?;
        let name = path.file_name()?.to_str()?;
        let mut paths = vec![path.to_path_buf()];
        if name.contains(['*', '?']) {
            let pattern = regex::escape(name).replace("\\*", ".*").replace("\\?", ".");
            let pattern = regex::Regex::new(&format!("^{pattern}$")).ok()?;
            paths = if self.sections.is_empty() {
                self.source.list(if folder.as_os_str().is_empty() { Path::new(".") } else { folder }).ok()?
            } else {
                self.sections.keys().filter(|path| path.parent() == Some(folder)).cloned().collect()
            };
            let fits = |name: &str| !name.starts_with('.') && pattern.is_match(name);
            paths.retain(|path| path.file_name().and_then(|name| name.to_str()).is_some_and(fits));
            paths.cold_sort();
        }
        // These patterns are not searched, and must not count as patterns without a match.
        if name.contains('[') || folder.to_string_lossy().contains(['*', '?', '[']) {
            return None;
        }
        let text = |path: &Path| match self.sections.is_empty() {
            true => self.source.read(path).ok().map(|content| String::from_utf8_lossy(&content).into_owned()),
            false => self.sections.get(path).cloned(),
        };
        paths.into_iter().map(|path| text(&path).map(|text| (path, text))).collect()
    }
}
