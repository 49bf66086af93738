//! Finds protobuf definitions that the libraries would follow by recursion until the stack
//! overflows, which ends the process: imports in a cycle or a long chain, and deeply nested options.

use crate::wire::{WireValue, last_part, next_field, parts};
use std::collections::{BTreeMap, BTreeSet};

/// The most files in a chain of imports.
const IMPORTS_MAX: usize = 100;

/// The most messages within the name and the value of one option.
const OPTION_MESSAGES_MAX: usize = 500;

/// The depth at which the library stops decoding a descriptor.
const DESCRIPTOR_DEPTH_MAX: usize = 101;

#[derive(Debug, thiserror::Error)]
pub(super) enum NestingError {
    #[error("import cycle detected in `{0}`")]
    Cycle(String),
    #[error("`{0}` is in a chain of more than {IMPORTS_MAX} imports; merge some of the files")]
    Imports(String),
    #[error(
        "an option in `{0}` has more than {OPTION_MESSAGES_MAX} messages; shorten or remove it"
    )]
    Option(String),
}

/// Checks encoded `FileDescriptorProto`s. What is malformed is left for the library to report.
pub(super) fn check<'d>(files: impl Iterator<Item = &'d [u8]>) -> Result<(), NestingError> {
    const NAME: u32 = 1;
    const IMPORT: u32 = 3;

    let mut imports = BTreeMap::<&[u8], Vec<&[u8]>>::new();
    for file in files {
        let name = last_part(file, NAME).ok().flatten().unwrap_or_default();
        if has_large_option(file, DESCRIPTOR_DEPTH_MAX) {
            return Err(NestingError::Option(shown(name)));
        }
        imports
            .entry(name)
            .or_default()
            .extend(parts(file, IMPORT).unwrap_or_default());
    }

    let mut walk = ImportWalk {
        imports: &imports,
        path: BTreeSet::new(),
        lengths: BTreeMap::new(),
        in_cycle: None,
    };
    for file in imports.keys() {
        walk.longest_chain(file)?;
    }

    walk.in_cycle
        .map_or(Ok(()), |file| Err(NestingError::Cycle(shown(file))))
}

fn shown(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

struct ImportWalk<'d> {
    imports: &'d BTreeMap<&'d [u8], Vec<&'d [u8]>>,
    path: BTreeSet<&'d [u8]>,
    /// The longest chain of imports from each file that has been followed.
    lengths: BTreeMap<&'d [u8], usize>,
    in_cycle: Option<&'d [u8]>,
}

impl<'d> ImportWalk<'d> {
    fn longest_chain(&mut self, file: &'d [u8]) -> Result<usize, NestingError> {
        let known = self.lengths.get(file).copied();
        if self.path.len() + known.unwrap_or(1) > IMPORTS_MAX {
            return Err(NestingError::Imports(shown(file)));
        }
        if let Some(length) = known {
            return Ok(length);
        }
        if !self.path.insert(file) {
            self.in_cycle.get_or_insert(file);
            return Ok(0);
        }

        let mut length = 1;
        for import in self.imports.get(file).into_iter().flatten() {
            length = length.max(1 + self.longest_chain(import)?);
        }

        self.path.remove(file);
        self.lengths.insert(file, length);
        Ok(length)
    }
}

/// Searches a part of a descriptor for options that are still text. Those of files, messages, fields
/// and all else have the same field number.
fn has_large_option(mut message: &[u8], depth_max: usize) -> bool {
    const UNINTERPRETED: u32 = 999;

    while let Ok(Some((number, value))) = next_field(&mut message) {
        let is_large = match value {
            WireValue::Bytes(option) if number == UNINTERPRETED => {
                messages_of(option) > OPTION_MESSAGES_MAX
            }
            WireValue::Bytes(inner) if depth_max > 0 => has_large_option(inner, depth_max - 1),
            _ => false,
        };
        if is_large {
            return true;
        }
    }

    false
}

/// Returns at least the number of messages in an `UninterpretedOption`.
fn messages_of(option: &[u8]) -> usize {
    const NAME_PART: u32 = 2;
    const AGGREGATE: u32 = 8;

    let of = |field| parts(option, field).unwrap_or_default();
    let text = of(AGGREGATE).into_iter().flatten();
    of(NAME_PART).len() + text.filter(|byte| matches!(byte, b'{' | b'<')).count()
}
