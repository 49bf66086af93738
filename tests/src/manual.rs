//! Extracts code examples from the manual, so that tests run them exactly as written. Page paths
//! are relative to `docs/`.

/// Returns the first code block on a manual page that contains `text`.
pub fn recipe(page: &str, text: &str) -> String {
    let found = all_blocks(page)
        .into_iter()
        .find(|(_, code)| code.contains(text));
    found
        .unwrap_or_else(|| panic!("no block of {page} has `{text}`"))
        .1
}

/// The blocks of code on a page that are in this language.
pub fn blocks(page: &str, language: &str) -> Vec<String> {
    all_blocks(page)
        .into_iter()
        .filter(|(named, _)| named == language)
        .map(|(_, code)| code)
        .collect()
}

/// Returns the manual's pages that `SUMMARY.md` lists before the reference section.
pub fn guides() -> Vec<String> {
    let summary = read("SUMMARY.md");
    let (guides, _) = summary
        .split_once("# Reference")
        .expect("the book has a reference");
    guides
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
        .map(String::from)
        .collect()
}

/// Returns the language and the content of each code block on a manual page.
fn all_blocks(page: &str) -> Vec<(String, String)> {
    let content = read(page);
    let blocks = content
        .split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| block.split_once('\n'));
    blocks
        .map(|(language, code)| (language.to_string(), code.to_string()))
        .collect()
}

fn read(page: &str) -> String {
    let file = format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{file}: {error}"))
}
