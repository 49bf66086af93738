//! The set-up of the tests in `browser_logins`.

use crate::peers;

/// Signs `ann` out with `shoal`. Returns its exit code, standard output and standard error;
pub async fn sign_out(admin: &str, token: &str, options: &[&str]) -> (i32, String, String) {
    let arguments = [&["auth", "logout", "ann"][..], options].concat();
    let output = peers::shoal(
        &arguments,
        &[("SHOAL_ADMIN", admin), ("SHOAL_TOKEN", token)],
        "",
    )
    .await;
    let [out, err] =
        [output.stdout, output.stderr].map(|printed| String::from_utf8(printed).expect("text"));
    (output.status.code().expect("it ends by itself"), out, err)
}
