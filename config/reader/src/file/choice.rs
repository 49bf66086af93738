//! Values that are either a keyword or a table.

mod answers;

pub use answers::PAGE_MAX;
pub(crate) use answers::{
    CookiesChoice, EndpointHeadersRule, ErrorsChoice, FilesChoice, LinkRule, PageFile, PagesOrAll,
};

use super::{
    AccessLogTable, BalanceTable, OutputTable,
    auth::CorsTable,
    listener::{HttpsRedirectTable, TlsTable},
    reader::{ConfigReader, ConfigValue, TomlNode},
    value::unknown_word,
    value_schema::ValueSchema,
};
use config::problem::codes;
use std::path::PathBuf;
use toml::de::DeValue;

/// TLS settings, or `"none"`.
#[derive(Clone, Debug)]
pub(crate) enum TlsChoice {
    None,
    /// TLS with only the certificates of Ingresses.
    Ingress,
    Tls(Box<TlsTable>),
}

impl ConfigValue for TlsChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            TlsTable::schema(),
            ValueSchema::Keywords(&["none", "ingress"]),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "none" => Some(Self::None),
            DeValue::String(text) if text == "ingress" => Some(Self::Ingress),
            DeValue::String(text) => unknown_word(text, &["none", "ingress"], node.at, r),
            DeValue::Table(_) => TlsTable::read(node, r).map(|table| Self::Tls(Box::new(table))),
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

/// A redirect to https: `"https"`, or a table with port and status.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HttpsRedirectChoice(pub(crate) config::HttpsRedirect);

impl ConfigValue for HttpsRedirectChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            ValueSchema::Keywords(&["https"]),
            HttpsRedirectTable::schema(),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "https" => {
                Some(Self(config::HttpsRedirect::default()))
            }
            DeValue::String(text) => unknown_word(text, &["https"], node.at, r),
            DeValue::Table(_) => {
                let table = HttpsRedirectTable::read(node, r)?;
                Some(Self(config::HttpsRedirect {
                    port: table.port.get(),
                    status: table.status.0,
                }))
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

/// CORS settings, or `"none"`.
#[derive(Clone, Debug)]
pub(crate) enum CorsChoice {
    None,
    Pages(Box<CorsTable>),
}

impl ConfigValue for CorsChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![CorsTable::schema(), ValueSchema::Keywords(&["none"])])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "none" => Some(Self::None),
            DeValue::String(text) => unknown_word(text, &["none"], node.at, r),
            DeValue::Table(_) => CorsTable::read(node, r).map(|table| Self::Pages(Box::new(table))),
            DeValue::Boolean(_) => {
                let problem = r.problems.error(
                    codes::WRONG_TYPE,
                    node.at,
                    "`cors` must be a table or \"none\", not a boolean",
                );
                problem.help(
                    "use cors = { origins = \"https://app.example.com\" } to allow an origin, or \
                     cors = \"none\"",
                );

                None
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum BalanceChoice {
    PeakEwma,
    RoundRobin,
    LeastRequests,
    Keyed(Box<BalanceTable>),
}

impl BalanceChoice {
    const WORDS: &[&str] = &["peak_ewma", "round_robin", "least_requests"];
}

impl ConfigValue for BalanceChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            ValueSchema::Keywords(Self::WORDS),
            BalanceTable::schema(),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(text) => match &**text {
                "peak_ewma" => Some(Self::PeakEwma),
                "round_robin" => Some(Self::RoundRobin),
                "least_requests" => Some(Self::LeastRequests),
                text => unknown_word(text, Self::WORDS, node.at, r),
            },
            DeValue::Table(_) => Box::read(node, r).map(Self::Keyed),
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum AccessLogChoice {
    Off,
    Stdout,
    File(PathBuf),
}

impl ConfigValue for AccessLogChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            ValueSchema::Keywords(&["stdout", "off"]),
            OutputTable::schema(),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(text) => match &**text {
                "off" => Some(Self::Off),
                "stdout" => Some(Self::Stdout),
                text => {
                    let message = format!(
                        "`to` must be \"stdout\", \"off\" or {{ file = \"PATH\" }}, not \"{text}\""
                    );
                    r.problems.error(codes::UNKNOWN_WORD, node.at, message);
                    None
                }
            },
            DeValue::Table(_) => OutputTable::read(node, r)?
                .file
                .map(|file| Self::File(file.value.0)),
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

impl AccessLogTable {
    /// Headers that are always masked in the log.
    pub(crate) const ALWAYS_REDACTED: [&str; 4] =
        ["authorization", "cookie", "set-cookie", "x-api-key"];
}
