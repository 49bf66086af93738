//! Keeps dense idioms from spreading in the product's code. Lower a count when you have removed
//! some.

use super::{before_tests, code, none, rust};

/// An idiom, how often it may occur, and what to write in its place.
const IDIOMS: [(&str, usize, &str); 3] = [
    (".filter(|_|", 6, "write `if`"),
    (".for_each(", 0, "write `for` or `if let`"),
    ("map_err(|_|", 154, "keep the cause in the error"),
];

#[test]
fn a_request_reaches_a_service_only_through_a_destination_of_its_route() {
    let files = rust().filter(|file| {
        file.path.starts_with("node/data_plane/src/request") && looks_up_a_service(&file.text)
    });
    none(
        files.map(|file| file.path.clone()).collect(),
        "add a `Way` to the route's destinations, and use `Snapshot::destination`",
    );
}

fn looks_up_a_service(text: &str) -> bool {
    // A chain of calls may stand on several lines.
    let code: String = code(text).split_whitespace().collect();
    code.split(".service(")
        .skip(1)
        .any(|rest| !rest.starts_with(')'))
        || code.contains("snapshot.services")
}

#[test]
fn dense_idioms_do_not_become_more() {
    let is_product = |path: &str| {
        ["actors/", "cluster/", "config/", "node/"]
            .iter()
            .any(|folder| path.starts_with(folder))
            && path.contains("/src/")
    };

    let mut counts = [0; IDIOMS.len()];
    for file in rust().filter(|file| is_product(&file.path) && !file.path.contains("tests")) {
        let code = code(&file.text);
        for (count, (idiom, ..)) in counts.iter_mut().zip(IDIOMS) {
            *count += before_tests(&code).matches(idiom).count();
        }
    }

    let mut found = Vec::new();
    for (count, (idiom, most, instead)) in counts.into_iter().zip(IDIOMS) {
        if count > most {
            found.push(format!(
                "`{idiom}` occurs {count} times, and may {most} times: {instead}"
            ));
        }
    }

    none(found, "plain statements are easier to read");
}
