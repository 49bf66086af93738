//! The functions for signed URLs and headers: SHA-256, HMAC, base64 and hex.
//!
//! The key of an HMAC is no value of the language. `compile` replaces `env('NAME')` by a
//! [`HmacKey`], which only the functions of `hmac` accept, so no expression can return it.

use aws_lc_rs::{digest, hmac};
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use cel::{
    Env, ExecutionError,
    common::{
        decls::Signature,
        types::{BOOL_TYPE, BYTES_TYPE, CelBool, CelBytes, CelString, DYN_TYPE, STRING_TYPE, Type},
        value::{CowVal, Val},
    },
};
use std::{fmt, ops::Range, sync::Arc};

/// The functions whose first argument is a key.
pub(super) const KEYED: [&str; 2] = ["hmac.sha256", "hmac.verify"];

/// The functions whose result is larger than their argument.
pub(super) const GROWING: [&str; 3] = ["base64.encode", "base64url.encode", "hex.encode"];

/// Where an expression says that a key is.
#[derive(Clone, Debug)]
pub struct KeyReference {
    /// `env`, `file` or `key_vault`, as in a reference of the configuration.
    pub source: String,
    pub name: String,
    pub(super) encoding: Option<Encoding>,
    /// The byte range in the expression's text.
    pub range: Range<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Encoding {
    Base64,
    Hex,
}

#[derive(Clone)]
pub struct HmacKey {
    bytes: Arc<[u8]>,
    key: Arc<hmac::Key>,
}

impl Encoding {
    /// Returns the encoding that the function `NAMESPACE.decode` reads.
    pub(super) fn for_namespace(namespace: &str) -> Option<Self> {
        match namespace {
            "base64" | "base64url" => Some(Self::Base64),
            "hex" => Some(Self::Hex),
            _ => None,
        }
    }

    /// Base64 may have either alphabet, with or without padding.
    fn decode(self, text: &[u8]) -> Option<Vec<u8>> {
        let Self::Base64 = self else {
            return hex::decode(text).ok();
        };

        let unpadded = text.strip_suffix(b"==").or(text.strip_suffix(b"="));
        let url_safe = unpadded.unwrap_or(text).iter().map(|byte| match byte {
            b'+' => b'-',
            b'/' => b'_',
            other => *other,
        });
        BASE64_URL_SAFE_NO_PAD
            .decode(url_safe.collect::<Vec<_>>())
            .ok()
    }
}

impl KeyReference {
    /// Makes the key from the text that the reference points to. `None` if that does not have the
    /// encoding that the expression names.
    pub fn key(&self, text: &str) -> Option<HmacKey> {
        match self.encoding {
            Some(encoding) => Some(HmacKey::new(&encoding.decode(text.as_bytes())?)),
            None => Some(HmacKey::new(text.as_bytes())),
        }
    }
}

impl HmacKey {
    pub fn new(bytes: &[u8]) -> Self {
        Self {
            bytes: bytes.into(),
            key: Arc::new(hmac::Key::new(hmac::HMAC_SHA256, bytes)),
        }
    }
}

impl PartialEq for HmacKey {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl fmt::Debug for HmacKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HmacKey")
    }
}

type Arguments<'b, 'v> = Vec<CowVal<'b, 'v>>;
type Returned<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;
type Function = for<'b, 'v> fn(Arguments<'b, 'v>) -> Returned<'b, 'v>;

/// Declares the functions. Each takes its data as a string or as bytes.
pub(super) fn add_functions(env: &mut Env) {
    for (suffix, data) in
        [("string", || STRING_TYPE), ("bytes", || BYTES_TYPE)] as [(&str, fn() -> Type); 2]
    {
        let all: [(&str, Vec<Type>, Type, Function); 9] = [
            ("sha256", vec![data()], BYTES_TYPE, sha256),
            ("hmac.sha256", vec![DYN_TYPE, data()], BYTES_TYPE, sign),
            (
                "hmac.verify",
                vec![DYN_TYPE, data(), BYTES_TYPE],
                BOOL_TYPE,
                verify,
            ),
            ("base64.encode", vec![data()], STRING_TYPE, to_base64),
            ("base64url.encode", vec![data()], STRING_TYPE, to_base64url),
            ("hex.encode", vec![data()], STRING_TYPE, to_hex),
            ("base64.decode", vec![data()], BYTES_TYPE, from_base64),
            ("base64url.decode", vec![data()], BYTES_TYPE, from_base64),
            ("hex.decode", vec![data()], BYTES_TYPE, from_hex),
        ];

        for (name, arguments, result, function) in all {
            let signature = Signature::new(arguments).returns(result);
            env.add_overload(name, &format!("{name}_{suffix}"), signature, function)
                .expect("no function is declared twice");
        }
    }
}

fn data<'a>(value: &'a (dyn Val + '_)) -> Result<&'a [u8], ExecutionError> {
    if let Some(text) = value.downcast_ref::<CelString<'_>>() {
        return Ok(text.inner().as_bytes());
    }

    let bytes = value.downcast_ref::<CelBytes<'_>>();
    Ok(bytes
        .ok_or(ExecutionError::MissingArgumentOrTarget)?
        .inner())
}

fn key<'a>(value: &'a (dyn Val + '_)) -> Result<&'a hmac::Key, ExecutionError> {
    let key = value.downcast_ref::<HmacKey>();
    Ok(&key.ok_or(ExecutionError::MissingArgumentOrTarget)?.key)
}

fn sha256<'b, 'v>(args: Arguments<'b, 'v>) -> Returned<'b, 'v> {
    let digest = digest::digest(&digest::SHA256, data(&*args[0])?);
    Ok(CowVal::owned(CelBytes::from(digest.as_ref().to_vec())))
}

fn sign<'b, 'v>(args: Arguments<'b, 'v>) -> Returned<'b, 'v> {
    let tag = hmac::sign(key(&*args[0])?, data(&*args[1])?);
    Ok(CowVal::owned(CelBytes::from(tag.as_ref().to_vec())))
}

/// Compares in constant time, so that the time of a refusal says nothing about the signature.
fn verify<'b, 'v>(args: Arguments<'b, 'v>) -> Returned<'b, 'v> {
    let verified = hmac::verify(key(&*args[0])?, data(&*args[1])?, data(&*args[2])?);
    Ok(CowVal::owned(CelBool::from(verified.is_ok())))
}

fn to_base64<'b, 'v>(args: Arguments<'b, 'v>) -> Returned<'b, 'v> {
    let text = BASE64_STANDARD.encode(data(&*args[0])?);
    Ok(CowVal::owned(CelString::from(text)))
}

fn to_base64url<'b, 'v>(args: Arguments<'b, 'v>) -> Returned<'b, 'v> {
    let text = BASE64_URL_SAFE_NO_PAD.encode(data(&*args[0])?);
    Ok(CowVal::owned(CelString::from(text)))
}

fn to_hex<'b, 'v>(args: Arguments<'b, 'v>) -> Returned<'b, 'v> {
    let text = hex::encode(data(&*args[0])?);
    Ok(CowVal::owned(CelString::from(text)))
}

fn from_base64<'b, 'v>(args: Arguments<'b, 'v>) -> Returned<'b, 'v> {
    let bytes = Encoding::Base64.decode(data(&*args[0])?);
    let bytes = bytes.ok_or_else(|| ExecutionError::function_error("base64.decode", "invalid"))?;
    Ok(CowVal::owned(CelBytes::from(bytes)))
}

fn from_hex<'b, 'v>(args: Arguments<'b, 'v>) -> Returned<'b, 'v> {
    let bytes = Encoding::Hex.decode(data(&*args[0])?);
    let bytes = bytes.ok_or_else(|| ExecutionError::function_error("hex.decode", "invalid"))?;
    Ok(CowVal::owned(CelBytes::from(bytes)))
}
