//! Reads passwords from the terminal without echo, or else from standard input. Passwords are not
//! passed as arguments, because other users of the machine can see those.

use super::{CliError, Terminal};
use std::io::{self, IsTerminal, Read};

/// The most bytes of a password that are read. Passwords are shorter.
const LENGTH_MAX: u64 = 4_096;

/// Asks for a new password, on a terminal twice.
pub(super) fn read_new_password(
    name: &str,
    terminal: &mut Terminal<'_>,
) -> Result<String, CliError> {
    let password = read_password(name, terminal)?;
    if io::stdin().is_terminal() && read_hidden("Repeat password: ", terminal)? != password {
        return Err(CliError::usage(
            "passwords do not match",
            "nothing was changed; try again",
        ));
    }

    Ok(password)
}

pub(super) fn read_password(name: &str, terminal: &mut Terminal<'_>) -> Result<String, CliError> {
    if io::stdin().is_terminal() {
        return read_hidden(&format!("Password for {name}: "), terminal);
    }

    let mut text = String::new();
    io::stdin()
        .take(LENGTH_MAX)
        .read_to_string(&mut text)
        .map_err(|error| unreadable(&error))?;
    Ok(without_line_end(text))
}

/// Prompts for a password and reads it without echo. The prompt goes to standard error, because
/// scripts capture standard output.
fn read_hidden(prompt: &str, terminal: &mut Terminal<'_>) -> Result<String, CliError> {
    write!(terminal.err, "{prompt}")?;
    terminal.err.flush()?;

    // Under `su -c` there is no controlling terminal, which is the library's default.
    let source = rpassword::ConfigBuilder::new()
        .input_file_path("/dev/stdin")
        .output_writer(&mut terminal.err);
    rpassword::read_password_with_config(source.build()).map_err(|error| unreadable(&error))
}

fn unreadable(error: &io::Error) -> CliError {
    CliError::usage(
        format!("cannot read the password: {error}"),
        "type the password at the prompt, or pipe it to standard input",
    )
}

fn without_line_end(mut text: String) -> String {
    let line = text
        .strip_suffix('\n')
        .map(|line| line.strip_suffix('\r').unwrap_or(line).len());
    text.truncate(line.unwrap_or(text.len()));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_the_line_is_left_out() {
        for (text, expected) in [
            ("a b \n", "a b "),
            ("a\r\n", "a"),
            ("a\n\n", "a\n"),
            ("a", "a"),
            ("", ""),
            ("a\r", "a\r"),
        ] {
            assert_eq!(without_line_end(text.into()), expected);
        }
    }
}
