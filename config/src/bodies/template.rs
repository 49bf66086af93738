//! Templates that render a request or response body. `escape` escapes the inserted values,
//! `mistakes` finds errors that would make every rendering fail, `nesting` protects the stack, and
//! `conversions` and `strictness` keep values from being misread.

mod conversions;
mod escape;
mod mistakes;
mod nesting;
mod strictness;
#[cfg(test)]
mod tests;

pub use escape::JsonNumberText;

use super::{Charset, hash};
use crate::{PathPattern, percent, problem::FileMistake};
use http::{HeaderValue, StatusCode};
use minijinja::{AutoEscape, Environment, ErrorKind, UndefinedBehavior, Value, machinery::Token};
use serde::{Serialize, Serializer};
use serde_json::json;
use std::{collections::BTreeSet, fmt, sync::Arc};

const NAME: &str = "body";

/// The variable by which a template sets the status of its response.
const STATUS: &str = "response_status";

/// How deep macros may call each other.
const RECURSION_MAX: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BodyFormat {
    Json,
    Form,
    Xml,
    /// Plain text, which only `respond` writes.
    Text,
}

/// Which body a template writes. That decides which variables it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TemplateRole {
    Request,
    Response,
    /// The response of a route with `respond`.
    OwnResponse,
}

pub struct BodyTemplate {
    /// The path of the template file, as written in the configuration.
    pub file: Arc<str>,
    pub content_type: HeaderValue,
    pub format: BodyFormat,
    pub charset: Charset,
    /// Whether it writes XML. HTML has the same format, because it is escaped alike.
    pub is_xml: bool,
    source: Arc<str>,
    variables: BTreeSet<String>,
    /// The lookups that the template names, as in `lookup.account`.
    pub lookups: BTreeSet<Arc<str>>,
    sets_status: bool,
    environment: Environment<'static>,
}

pub struct RenderedBody {
    pub text: String,
    /// The status that the template has set for its response.
    pub status: Option<StatusCode>,
}

/// Why a template could not render a body. No variant contains a value from the body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TemplateFailure {
    OutOfFuel,
    /// The input values do not fit what the body template does with them. The message `what` is for
    /// callers, the location `place` for operators.
    Values {
        what: String,
        place: String,
    },
    /// A string has a character that the body's format or encoding cannot carry.
    Character,
    /// The rendered body is not valid in the template's format.
    Malformed,
}

impl BodyFormat {
    /// Returns the format of bodies of a media type, if it is JSON, a form or XML. `media_type` has
    /// no parameters, and is in lower case.
    pub fn from_media_type(media_type: &str) -> Option<Self> {
        match media_type {
            "application/json" | "text/json" => Some(Self::Json),
            "application/x-www-form-urlencoded" => Some(Self::Form),
            "application/xml" | "text/xml" => Some(Self::Xml),
            _ if media_type.ends_with("+json") && !media_type.starts_with("application/grpc") => {
                Some(Self::Json)
            }
            _ if media_type.ends_with("+xml") => Some(Self::Xml),
            _ => None,
        }
    }

    /// A `Content-Type` without its parameters, in lower case.
    pub fn media_type(content_type: &str) -> String {
        content_type
            .split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase()
    }
}

/// Reads `["NAME"]` or `.NAME` at the start of a text.
fn member_at_start(text: &str) -> Option<&str> {
    if let Some(rest) = text.strip_prefix('.') {
        return rest
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .next();
    }

    let quoted = text.strip_prefix('[')?.trim_start();
    let (name, rest) = quoted.strip_prefix(['"', '\''])?.split_once(['"', '\''])?;
    rest.trim_start().starts_with(']').then_some(name)
}

impl BodyTemplate {
    /// Compiles a body template, or returns its mistakes. `path` is the route's match, whose
    /// captures the template may name.
    pub fn compile(
        (file, source): (Arc<str>, Arc<str>),
        (content_type, format): (HeaderValue, BodyFormat),
        path: Option<&PathPattern>,
        role: TemplateRole,
    ) -> Result<Self, Vec<FileMistake>> {
        let too_deep = nesting::long_chain(&source).or_else(|| nesting::deep_assignment(&source));
        if let Some(mistake) = too_deep {
            return Err(vec![mistake]);
        }

        let mut environment = environment(format);
        if let Err(error) = environment.add_template_owned(NAME, source.to_string()) {
            return Err(vec![mistakes::from_syntax(&error, &source)]);
        }

        let template = environment.get_template(NAME).expect("it was just added");
        let names: BTreeSet<String> = template.undeclared_variables(true).into_iter().collect();
        let mut found = mistakes::unknown_names(&source, &names, &environment, path, role);
        found.extend(mistakes::unknown_filters(&source, &environment));
        found.extend(mistakes::methods_and_header_names(&source));

        let label = content_type.to_str().unwrap_or_default();
        let is_xml =
            BodyFormat::from_media_type(&BodyFormat::media_type(label)) == Some(BodyFormat::Xml);
        if format == BodyFormat::Json {
            found.extend(mistakes::malformed_json(&source));
        } else if is_xml {
            found.extend(mistakes::malformed_xml(&source));
        }

        let charset = mistakes::charset(&source, label, format);
        let charset = charset.map_err(|mistake| found.push(mistake));
        let (Ok(charset), true) = (charset, found.is_empty()) else {
            return Err(found);
        };

        environment.add_filter(nesting::STORED, nesting::stored);
        strictness::add_functions(&mut environment);
        let guarded = strictness::rewritten(&nesting::with_stored_values(&source));
        if guarded != *source {
            let added = environment.add_template_owned(NAME, guarded);
            added.map_err(|error| vec![mistakes::from_syntax(&error, &source)])?;
        }

        let variables = names
            .iter()
            .map(|name| name.split('.').next().unwrap_or(name).to_string())
            .collect();

        let lookups = names
            .iter()
            .filter_map(|name| name.strip_prefix("lookup.")?.split('.').next())
            .map(Arc::from)
            .collect();

        Ok(Self {
            lookups,
            sets_status: role != TemplateRole::Request && source.contains(STATUS),
            file,
            content_type,
            format,
            charset,
            is_xml,
            source,
            variables,
            environment,
        })
    }

    /// Returns the variables that the template reads, such as `body` and `claim`.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        self.variables.iter().map(|name| &**name)
    }

    /// Returns the members of a variable that the template reads, as in `headers["x-tenant"]` or
    /// `claim.sub`. `None` if it may read any of them.
    pub fn read_members(&self, variable: &str) -> Option<Vec<&str>> {
        if !self.variables.contains(variable) {
            return Some(Vec::new());
        }

        let is_use = |token: &Token<'_>| matches!(token, Token::Ident(name) if *name == variable);
        nesting::tokens(&self.source)
            .filter(|(token, _)| is_use(token))
            .map(|(_, span)| member_at_start(&self.source[span.end_offset as usize..]))
            .collect()
    }

    /// Returns the names that follow each `lookup` in the template, as in `lookup.account.name`.
    /// The library's list of variables will not do: it lacks those in a slice.
    pub fn lookup_paths(&self) -> impl Iterator<Item = Arc<[Box<str>]>> {
        let source = if self.reads_lookups() {
            &*self.source
        } else {
            ""
        };
        source.match_indices("lookup").map(move |(at, _)| {
            let is_in_path = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.');
            let path = source[at..].split(|c| !is_in_path(c)).next();
            let names = path.unwrap_or_default().split('.').skip(1);
            names
                .take_while(|name| !name.is_empty())
                .map(Box::from)
                .collect()
        })
    }

    pub fn reads_lookups(&self) -> bool {
        self.variables.contains("lookup")
    }

    /// Returns the variables that the template reads and that describe the caller.
    pub fn personal_variables(&self) -> impl Iterator<Item = &str> {
        self.variables().filter(|name| {
            matches!(*name, "claim" | "key" | "plan" | "lookup") || name.starts_with("client")
        })
    }

    /// Renders the body, with at most `fuel` units of work. One unit is a step of the template, or
    /// 64 bytes of output.
    pub fn render(&self, variables: Value, fuel: u64) -> Result<RenderedBody, TemplateFailure> {
        let mut environment = self.environment.clone();
        environment.set_fuel(Some(fuel));
        let template = environment.get_template(NAME).expect("it was added");

        let rendered = if self.sets_status {
            template.render_captured(variables).map(|captured| {
                let status = captured.state().lookup(STATUS);
                (captured.into_output(), status)
            })
        } else {
            template.render(variables).map(|marked| (marked, None))
        };
        let (marked, status) = rendered.map_err(|error| self.failure(&error, template.source()))?;

        // A line that writes nothing still has its line break, and nothing may precede a declaration.
        let marked = if self.is_xml {
            marked.trim_start()
        } else {
            &marked
        };

        let mut text = escape::resolve(marked, self.format, self.charset)?;
        if self.is_xml {
            self.charset.declare_in(&mut text);
        }

        Ok(RenderedBody {
            text,
            status: status.as_ref().map(status_with_body).transpose()?,
        })
    }

    fn failure(&self, error: &minijinja::Error, source: &str) -> TemplateFailure {
        if error.kind() == ErrorKind::OutOfFuel {
            return TemplateFailure::OutOfFuel;
        }

        // The library's own detail may quote a value.
        let failed = error.range().and_then(|range| source.get(range));
        let has = |filter| failed.is_some_and(|text| text.contains(filter));
        let expression = match failed {
            Some(text) if !has(nesting::STORED) && !has(strictness::COMPARED) => {
                text.trim_start_matches('.')
            }
            _ => "a value",
        };
        let what = match error.kind() {
            _ if has(strictness::PRESENT) => "the list of a loop is missing, or is text".into(),
            ErrorKind::UndefinedError => format!("`{expression}` is missing"),
            _ if has(strictness::COMPARED) => {
                "a string is compared with a number or a boolean".into()
            }
            _ => format!("invalid value for `{expression}`"),
        };

        TemplateFailure::Values {
            what,
            place: format!("{}:{}", self.file, error.line().unwrap_or(1)),
        }
    }
}

/// Reads the status that a template has set. It has to be one whose response has a whole body.
fn status_with_body(value: &Value) -> Result<StatusCode, TemplateFailure> {
    value
        .as_i64()
        .filter(|code| matches!(code, 200..=203 | 400..=599))
        .and_then(|code| StatusCode::from_u16(code as u16).ok())
        .ok_or(TemplateFailure::Malformed)
}

fn environment(format: BodyFormat) -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_debug(false);
    environment.set_undefined_behavior(UndefinedBehavior::Chainable);
    environment.set_recursion_limit(RECURSION_MAX);
    environment.set_auto_escape_callback(|_| AutoEscape::Custom(NAME.into()));
    environment.set_formatter(escape::write_marked);
    environment.remove_filter("safe");
    environment.remove_global("debug");

    conversions::add_filters(&mut environment);
    environment.add_filter("tojson", escape::to_json);

    // Values are escaped in any case, and must not be escaped twice.
    environment.add_filter("escape", |value: Value| value);
    environment.add_filter("e", |value: Value| value);
    environment.add_filter("urlencode", move |text: String| {
        if format == BodyFormat::Form {
            text
        } else {
            percent::encode(&text)
        }
    });

    environment
}

impl PartialEq for BodyTemplate {
    fn eq(&self, other: &Self) -> bool {
        (&self.file, &self.content_type, &self.source)
            == (&other.file, &other.content_type, &other.source)
    }
}

impl Eq for BodyTemplate {}

impl fmt::Debug for BodyTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BodyTemplate({})", self.file)
    }
}

impl Serialize for BodyTemplate {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let content_type = self.content_type.to_str().ok();
        let hash = format!("{:016x}", hash([self.source.as_bytes()]));
        json!({ "file": self.file, "content_type": content_type, "hash": hash }).serialize(s)
    }
}
