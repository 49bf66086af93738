//! Checks the links of all pages, and that the book is complete.

use super::{none, numbered, read, root, texts, tree};
use std::{collections::BTreeSet, path::Path};

#[test]
fn every_relative_link_leads_to_a_file_and_a_heading() {
    let mut found = Vec::new();
    for file in texts().filter(|file| file.path.ends_with(".md")) {
        let folder = Path::new(&file.path).parent().unwrap_or(Path::new(""));
        for (number, target) in links(&file.text)
            .into_iter()
            .filter(|(_, to)| !to.contains("://") && !to.starts_with("mailto:"))
        {
            let (path, anchor) = target.split_once('#').unwrap_or((&target, ""));
            let path = if path.is_empty() {
                file.path.clone()
            } else {
                folder.join(path).display().to_string()
            };

            if !root().join(&path).exists()
                || !anchor.is_empty() && !anchors(&read(&path)).any(|known| known == anchor)
            {
                found.push(format!("{}:{number} leads to {target}", file.path));
            }
        }
    }

    none(found, "the file or the heading does not exist");
}

#[test]
fn the_book_has_every_page_and_contributors_are_led_to_theirs() {
    let in_book = links(&read("docs/SUMMARY.md"))
        .into_iter()
        .map(|(_, page)| format!("docs/{page}"));
    let for_contributors = links(&read("CONTRIBUTING.md"))
        .into_iter()
        .map(|(_, to)| to)
        .filter(|to| to.starts_with("docs/contributing/"));

    let named: BTreeSet<String> = in_book
        .chain(for_contributors.map(|to| to.split('#').take(1).collect()))
        .collect();
    let is_page = |path: &String| {
        path.starts_with("docs/") && path.ends_with(".md") && path != "docs/SUMMARY.md"
    };

    let pages: BTreeSet<String> = tree().into_iter().filter(is_page).collect();
    none(
        named.symmetric_difference(&pages).cloned().collect(),
        "docs/SUMMARY.md or CONTRIBUTING.md names each page of docs/",
    );
}

/// The lines outside fenced code, with their numbers.
fn prose(markdown: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    numbered(markdown).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        !fenced && !is_fence
    })
}

/// Targets of inline links, with their line.
fn links(markdown: &str) -> Vec<(usize, String)> {
    let mut links = Vec::new();
    for (number, line) in prose(markdown) {
        let targets = line
            .split("](")
            .skip(1)
            .filter_map(|after| after.split([')', ' ']).next());
        links.extend(targets.map(|target| (number, target.to_string())));
    }

    links
}

/// As GitHub and mdBook derive them from headings.
fn anchors(markdown: &str) -> impl Iterator<Item = String> {
    let headings = prose(markdown)
        .filter(|(_, line)| line.starts_with('#'))
        .map(|(_, line)| line.trim_start_matches('#').trim());
    headings.map(|heading| {
        heading
            .to_lowercase()
            .replace(' ', "-")
            .replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    })
}
