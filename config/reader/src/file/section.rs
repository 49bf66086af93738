//! Generates a configuration table's struct, reader, JSON Schema and rows in the manual from a
//! single definition. The doc comments become the descriptions.
//!
//! A key is written `key: Type = default`, with the default as TOML; `key: Type = required`; or
//! `key: Type`, which is optional. `Type as Form` names the
//! [`StandIn`](super::variables::StandIn) of a key that later checks restrict beyond its type.
//!
//! A key that no code reads causes a compile error, so that no key can be accepted in files without
//! having an effect.

macro_rules! section {
    ($(#[doc = $doc:literal])* $name:ident { $($(#[doc = $key_doc:literal])* $key:ident: $type:ty $(as $stand_in:ident)? $(= $default:tt)?,)* }) => {
        $(#[doc = $doc])*
        #[derive(Clone, Debug)]
        #[deny(dead_code)]
        pub(crate) struct $name {
            $($(#[doc = $key_doc])* pub(crate) $key: section!(@field $type $(, $default)?),)*
            pub(crate) meta: $crate::file::reader::TableMeta,
        }

        impl $crate::file::reader::Section for $name {
            fn meta(&self) -> &$crate::file::reader::TableMeta {
                &self.meta
            }
        }

        impl $crate::file::reader::ConfigValue for $name {
            fn schema() -> $crate::file::value_schema::ValueSchema {
                fn keys() -> Vec<$crate::file::value_schema::KeySchema> {
                    vec![$($crate::file::value_schema::KeySchema {
                        name: $crate::file::reader::strip_raw_prefix(stringify!($key)),
                        doc: &[$($key_doc),*],
                        schema: <$type as $crate::file::reader::ConfigValue>::schema(),
                        default: section!(@default $($default)?),
                        required: section!(@required $($default)?),
                    },)*]
                }
                $crate::file::value_schema::ValueSchema::Table($crate::file::value_schema::TableSchema { doc: &[$($doc),*], keys })
            }

            fn read(node: $crate::file::reader::TomlNode<'_>, r: &mut $crate::file::reader::ConfigReader<'_>) -> Option<Self> {
                const KEYS: &[&str] = &[$(stringify!($key)),*];
                let mut table = $crate::file::reader::TableReader::open(node, r, KEYS)?;
                Some(Self {
                    $($key: section!(@with r, $($stand_in)?, section!(@read table, r, $key $(, $default)?)),)*
                    meta: table.finish(r),
                })
            }
        }
    };

    (@field $type:ty, required) => { Option<config::source_text::Spanned<$type>> };
    (@field $type:ty, $default:tt) => { config::source_text::Spanned<$type> };
    (@field $type:ty) => { Option<config::source_text::Spanned<$type>> };

    (@default required) => { None };
    (@default $default:tt) => { Some(stringify!($default)) };
    (@default) => { None };

    (@required required) => { true };
    (@required $($default:tt)?) => { false };

    (@with $r:ident, , $read:expr) => { $read };
    (@with $r:ident, $stand_in:ident, $read:expr) => {{
        let outer = std::mem::replace(&mut $r.stand_in, $crate::file::variables::StandIn::$stand_in);
        let value = $read;
        $r.stand_in = outer;
        value
    }};

    (@read $table:ident, $r:ident, $key:ident, required) => { $table.required(stringify!($key), $r) };
    (@read $table:ident, $r:ident, $key:ident, $default:tt) => { $table.with_default(stringify!($key), stringify!($default), $r) };
    (@read $table:ident, $r:ident, $key:ident) => { $table.optional(stringify!($key), $r) };
}

pub(crate) use section;
