//! Writes the results of `shoal check` as JUnit XML, which CI systems show beside a pull request.

use super::Findings;
use config::ConfigProblem;

/// The configuration itself is the first case, so that its errors show although no test has run.
pub(super) fn report(findings: &Findings<'_>) -> String {
    let errors = findings.problems.iter().filter(|it| it.is_error());
    let errors: String = (errors.map(ConfigProblem::render))
        .chain(findings.obstacle_texts())
        .collect();

    let path = findings.offline.path.display().to_string();
    let failure = (!errors.is_empty()).then_some(("the configuration has errors", errors));
    let failed = findings.tests.failures().count() + usize::from(failure.is_some());
    let mut cases = case("the configuration is valid", (&path, 1), failure);

    for (test, failure) in &findings.tests.run {
        let file = test.place.file.display().to_string();
        let failure = failure.as_ref().map(|it| (&*it.message, it.render()));
        cases += &case(&test.name, (&file, test.place.line), failure);
    }

    let all = findings.tests.run.len() + 1;
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
         <testsuite name=\"shoal check\" tests=\"{all}\" failures=\"{failed}\" errors=\"0\">\n\
         {cases}</testsuite>\n</testsuites>\n"
    )
}

/// A failure has a message and details.
fn case(name: &str, (file, line): (&str, u32), failure: Option<(&str, String)>) -> String {
    let failure = failure.map_or(String::new(), |(message, details)| {
        let [message, details] = [message, &details].map(escaped);
        format!("<failure message=\"{message}\">{details}</failure>")
    });

    let [name, file] = [name, file].map(escaped);
    format!(
        "<testcase name=\"{name}\" classname=\"{file}\" file=\"{file}\" line=\"{line}\">\
         {failure}</testcase>\n"
    )
}

/// XML has no way to write most control characters.
fn escaped(text: &str) -> String {
    let is_invalid = |c: char| c.is_control() && c != '\n' || matches!(c, '\u{fffe}' | '\u{ffff}');
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace(is_invalid, "\u{fffd}")
}
