//! Tests that error messages name invisible characters, and that each error is reported once.

use config::OsSource;
use config_reader::load_text;

fn messages(text: &str) -> Vec<String> {
    let problems = load_text("x.toml".as_ref(), text, &OsSource::new([])).problems;
    problems
        .into_iter()
        .filter(|problem| problem.is_error())
        .map(|problem| problem.message)
        .collect()
}

#[test]
fn a_character_that_cannot_be_seen_is_named() {
    for (line, expected) in [
        (
            "match\u{a0}= \"/a\"",
            "column 6 contains an invisible character: a no-break space (U+00A0)",
        ),
        (
            "match = \"GET\u{2003}/a\"",
            "column 13 contains an invisible character: a non-standard space (U+2003)",
        ),
        (
            "match = \"/a\"\nlimit = [\"10/s\u{200b} per client_ip\"]",
            "column 15 contains an invisible character: a zero-width space (U+200B)",
        ),
    ] {
        let found = messages(&format!("[[route]]\nrespond = {{}}\n{line}\n"));
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
    }
}

#[test]
fn a_mistake_in_the_defaults_is_reported_once() {
    let routes: String = (0..3)
        .map(|route| format!("[[route]]\nmatch = \"/{route}\"\nrespond = {{}}\n"))
        .collect();
    for mistake in [
        "limit = [\"10/x\"]",
        "auth = \"none-such\"",
        "listen = [\"none-such\"]",
        "limit = [\"1/s per path:id\"]",
    ] {
        assert_eq!(
            messages(&format!("[defaults]\n{mistake}\n{routes}")).len(),
            1,
            "{mistake}"
        );
    }

    let text = format!(
        "[listen.main]\nbind = \"127.0.0.1:1\"\n[defaults]\nlimit = [\"1/s per client\"]\n{routes}"
    );
    assert_eq!(
        load_text("x.toml".as_ref(), &text, &OsSource::new([]))
            .problems
            .len(),
        1,
        "a warning that names the limit of a route"
    );
}

#[test]
fn the_help_for_a_misplaced_wildcard_or_a_boolean_cors_can_be_followed() {
    for (line, expected) in [
        ("limit = '*-a'", "only allowed at the end of a name"),
        ("cors = true", "cors = { origins = "),
    ] {
        let text = format!("[[route]]\nmatch = '/'\nrespond = {{}}\n{line}\n");
        let problems = load_text("x.toml".as_ref(), &text, &OsSource::new([])).problems;
        assert!(
            problems
                .iter()
                .any(|problem| problem.is_error() && problem.render().contains(expected)),
            "{problems:?}"
        );
    }
}

#[test]
fn an_error_repeats_neither_a_long_line_nor_a_long_value() {
    let text = format!(
        "[[route]]\nmatch = '/'\nservice = '{}'",
        "ä".repeat(100_000)
    );
    let problems = load_text("x.toml".as_ref(), &text, &OsSource::new([])).problems;
    let shown: String = problems.iter().map(ToString::to_string).collect();
    assert!(shown.contains("x.toml:3:11") && shown.contains("unknown service `ää"));
    assert!(shown.len() < 5_000, "{} bytes", shown.len());
}

#[test]
fn only_the_first_unknown_names_are_compared_with_all_others() {
    let mut text = "[listen.main]\nbind = '127.0.0.1:80'\n".to_string();
    for n in 0..80 {
        text += &format!(
            "[service.orders{n}]\nendpoints = ['http://a']\n\
             [[route]]\nmatch = '/{n}'\nservice = 'ordres{n}'\n"
        );
    }

    let messages = messages(&text);
    let suggesting = messages.iter().filter(|it| it.contains("did you mean"));
    assert_eq!((messages.len(), suggesting.count()), (80, 50));
}
