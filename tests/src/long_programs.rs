//! Runs other programs to their end. Some do a lot of work for one test, such as a browser script
//! or a conformance suite.

use std::{
    io,
    process::{Output, Stdio},
    time::Duration,
};
use tokio::{io::AsyncReadExt as _, process::Command, time::timeout};

/// The timeout only ends a program that hangs. Beside the other tests on a slow machine, the
/// longest one works for several minutes.
const TIMEOUT: Duration = Duration::from_secs(900);

/// Runs the command to its end. At the timeout it panics with all that the program has printed,
/// which shows how far it got.
pub(crate) async fn output_of(command: &mut Command) -> io::Result<Output> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;

    let mut stdout_pipe = child.stdout.take().expect("it is piped");
    let mut stderr_pipe = child.stderr.take().expect("it is piped");
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let running = async {
        tokio::try_join!(
            child.wait(),
            stdout_pipe.read_to_end(&mut stdout),
            stderr_pipe.read_to_end(&mut stderr)
        )
    };

    let Ok(ended) = timeout(TIMEOUT, running).await else {
        let printed = String::from_utf8_lossy(&stdout) + String::from_utf8_lossy(&stderr);
        panic!(
            "{:?} has not ended within {TIMEOUT:?}. It has printed:\n{printed}",
            command.as_std()
        );
    };

    let (status, ..) = ended?;
    Ok(Output {
        status,
        stdout,
        stderr,
    })
}
