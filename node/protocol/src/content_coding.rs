//! The codings in which responses are compressed (RFC 9110 section 8.4.1).

use strum::{EnumCount, IntoStaticStr, VariantArray};

/// A compression format for `Content-Encoding`. If a caller has no preference, the earliest variant
/// that it accepts is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumCount, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum ContentCoding {
    Zstd,
    #[strum(serialize = "br")]
    Brotli,
    Gzip,
}

impl ContentCoding {
    pub const fn file_ending(self) -> &'static str {
        match self {
            Self::Zstd => ".zst",
            Self::Brotli => ".br",
            Self::Gzip => ".gz",
        }
    }

    /// The name in `Accept-Encoding` and `Content-Encoding`.
    pub fn name(self) -> &'static str {
        self.into()
    }
}
