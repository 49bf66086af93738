//! Signs tokens with RS256. Python has no RSA, and a process of openssl for each of 10,000 tokens
//! is slow.

use rustls::{
    SignatureScheme,
    crypto::aws_lc_rs::sign::any_supported_type,
    pki_types::{PrivateKeyDer, pem::PemObject},
};
use std::{
    error::Error,
    io::{self, BufWriter, Write},
};

/// Prints the signature of each line of standard input, in hexadecimal. The key is a file in PEM.
pub fn sign_lines(key: &str) -> Result<(), Box<dyn Error>> {
    let key = any_supported_type(&PrivateKeyDer::from_pem_file(key)?)?;
    let signer = key
        .choose_scheme(&[SignatureScheme::RSA_PKCS1_SHA256])
        .ok_or("not a key of RSA")?;
    let mut output = BufWriter::new(io::stdout().lock());
    for line in io::stdin().lines() {
        for byte in signer.sign(line?.as_bytes())? {
            write!(output, "{byte:02x}")?;
        }
        writeln!(output)?;
    }

    Ok(output.flush()?)
}
