//! `shoal error`: explains error codes. It needs no running node.

use super::{CliError, Exit, Terminal};
use crate::protocol::error_codes::{TABLE, meaning};

pub(super) const USAGE: &str = "E6000";
pub(super) const NO_FILE: &str = "E6001";
pub(super) const PROBLEMS: &str = "E6002";
pub(super) const BIND: &str = "E6003";
pub(super) const TLS: &str = "E6004";
pub(super) const AUTH: &str = "E6025";
pub(super) const KUBERNETES: &str = "E6026";
pub(super) const NO_REQUEST: &str = "E6027";
pub(super) const NO_API: &str = "E6028";
pub(super) const DEFINITIONS: &str = "E6029";
pub(super) const PANIC: &str = "E6030";
pub(super) const UNREACHABLE: &str = "E6005";
pub(super) const TOKEN: &str = "E6006";
pub(super) const NOT_READY: &str = "E6007";
pub(super) const OTHER_VERSION: &str = "E6008";
pub(super) const OUTPUT: &str = "E6009";
pub(super) const NO_CODE: &str = "E6010";
pub(super) const SIGNALS: &str = "E6011";
pub(super) const NO_SERVICE: &str = "E6012";
pub(super) const NO_MEMBER: &str = "E6020";
pub(super) const STILL_THERE: &str = "E6021";
pub(super) const KEY_IMPORT: &str = "E6023";
pub(super) const CLUSTER: &str = "E6022";
pub(super) const NO_CLUSTER: &str = "E6013";
pub(super) const CLUSTER_EXISTS: &str = "E6014";
pub(super) const MEMORY: &str = "E6015";
pub(super) const AUTHORITY: &str = "E6016";
pub(super) const KEYRING: &str = "E6017";
pub(super) const NO_SIMULATOR: &str = "E6018";
pub(super) const BACKUP: &str = "E6019";

/// Columns of a paragraph on a terminal.
const WIDTH: usize = 88;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The code, such as E4290.
    code: String,
}

pub(super) fn error(args: &Args, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let code = args.code.to_ascii_uppercase();
    let Some(text) = meaning(&code) else {
        let help = "a code is a letter and four digits, such as E4290".to_string();
        return Err(CliError { exit: Exit::Failed, code: NO_CODE, message: format!("there is no code `{code}`"), help: Some(help) });
    };
    writeln!(terminal.out, "{code}\n{}", wrapped(text))?;
    Ok(Exit::Ok)
}

/// The code of the table that equals `code`, as a `'static` text.
pub(super) fn known_code(code: &str) -> &'static str {
    TABLE.iter().find(|(known, _)| *known == code).map(|(known, _)| *known).expect("the code is in the table")
}

/// Wraps the text into indented lines.
fn wrapped(text: &str) -> String {
    let mut lines = vec![String::from(" ")];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is a line from the beginning");
        if line.chars().count() + 1 + word.chars().count() > WIDTH {
            lines.push(format!("  {word}"));
        } else {
            line.push(' ');
            line.push_str(word);
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All codes between quotation marks in a source file.
    fn codes(source: &str) -> impl Iterator<Item = &str> {
        let quoted = source.split('"').skip(1).step_by(2);
        quoted.filter(|text| text.len() == 5 && text.starts_with('E') && text[1..].bytes().all(|byte| byte.is_ascii_digit()))
    }

    #[test]
    fn every_code_of_the_sources_is_explained() {
        let mut found = 0;
        for source in [include_str!("../request/rejection.rs"), include_str!("../admin/error.rs"), include_str!("error.rs")] {
            let source = source.split("#[cfg(test)]").next().unwrap_or_default();
            for code in codes(source) {
                found += 1;
                assert!(meaning(code).is_some(), "{code} is not explained");
            }
        }
        assert!(found > 40, "only {found} codes were found in the sources");
    }

    #[test]
    fn no_code_means_two_things() {
        for (index, (code, text)) in TABLE.iter().enumerate() {
            assert!(explain_code(code).is_none(), "{code} is also a problem of a configuration");
            assert!(TABLE[..index].iter().all(|(earlier, _)| earlier < code), "{code} is out of order or used twice");
            assert!(text.ends_with('.') && !text.contains("  "), "{code}: {text}");
        }
    }

    #[test]
    fn a_paragraph_fits_a_terminal() {
        let shown = wrapped(meaning("E4290").expect("a text"));
        assert!(shown.lines().count() > 1);
        assert!(shown.lines().all(|line| line.starts_with("  ") && line.chars().count() <= WIDTH), "{shown}");
    }
}
