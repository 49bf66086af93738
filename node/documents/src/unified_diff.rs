//! Formats the differences between two strings as a unified diff.
//!
//! `similar::TextDiff` does the same, but selects its algorithm at run time, so all algorithms are
//! linked, which adds a megabyte to the binary.

use similar::{
    DiffTag, DiffableStr as _,
    algorithms::{Capture, Compact, Replace, myers},
    udiff::UnifiedHunkHeader,
};

/// The number of unchanged lines around each change in a diff.
const CONTEXT: usize = 2;

/// Returns the hunks without the two lines that name the files; nothing for equal texts.
pub(super) fn hunks(old: &str, new: &str) -> String {
    let old = old.tokenize_lines();
    let new = new.tokenize_lines();
    // The algorithm reports to a chain of hooks: `Compact` tidies the edits, `Replace` joins a
    // deletion with the insertion next to it, and `Capture` collects the result.
    let mut changes = Compact::new(Replace::new(Capture::new()), &old, &new);
    let Ok(()) = myers::diff(&mut changes, &old, 0..old.len(), &new, 0..new.len());

    let mut text = String::new();
    for hunk in changes.into_inner().into_inner().into_grouped_ops(CONTEXT) {
        text += &format!("{}\n", UnifiedHunkHeader::new(&hunk));
        for change in hunk {
            if change.tag() == DiffTag::Equal {
                write_lines(&mut text, ' ', &old[change.old_range()]);
            } else {
                write_lines(&mut text, '-', &old[change.old_range()]);
                write_lines(&mut text, '+', &new[change.new_range()]);
            }
        }
    }

    text
}

fn write_lines(text: &mut String, mark: char, lines: &[&str]) {
    for line in lines {
        text.push(mark);
        text.push_str(line);
        if !line.ends_with_newline() {
            text.push_str("\n\\ No newline at end of file\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_hunks_are_those_that_the_library_writes(
            old in "([a-e]\r?\n){0,30}f?",
            new in "([a-e]\r?\n){0,30}f?",
        ) {
            let expected = similar::TextDiff::from_lines(&old, &new)
                .unified_diff()
                .context_radius(CONTEXT)
                .to_string();
            prop_assert_eq!(hunks(&old, &new), expected);
        }
    }
}
