//! The keys `files`, `errors`, `response.links` and `response.cookies` of a route.

use crate::file::{
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    text::HeaderValueText,
    unfilled::SentText,
    value::{OneOrMany, SpannedMap, unknown_word},
    value_schema::ValueSchema,
};
use config::{
    CookieFlags, ErrorPage, ErrorPages, ErrorSelector, FileDirectory, LinkRewrite, content_type_of,
    problem::codes,
    source_text::{Span, Spanned},
    strip_bom,
};
use http::{HeaderName, HeaderValue};
use std::{io::ErrorKind, path::PathBuf, sync::Arc};
use toml::de::DeValue;

/// Maximum size of a custom error body. Each node holds it in memory, and copies it for each
/// response.
pub const PAGE_MAX: usize = 256 << 10;

/// Defines a type that is read from one of several keywords, and holds the value that the keyword
/// stands for.
macro_rules! keyword {
    ($(#[doc = $doc:literal])* $name:ident($type:ty) { $($word:literal => $value:expr),* }) => {
        $(#[doc = $doc])*
        #[derive(Clone, Copy, Debug)]
        pub(crate) struct $name(pub(crate) $type);

        impl ConfigValue for $name {
            fn schema() -> ValueSchema {
                ValueSchema::Keywords(&[$($word),*])
            }

            fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
                match r.text(node, &Self::schema())? {
                    $($word => Some(Self($value)),)*
                    text => unknown_word(text, &[$($word),*], node.at, r),
                }
            }
        }
    };
}

keyword! {
    LinkRule(LinkRewrite) { "keep" => LinkRewrite::Keep, "rewrite" => LinkRewrite::All, "redirects" => LinkRewrite::Redirects }
}
keyword! {
    /// The value of `fallback_for` or `login_for`: whether the fallback file or login redirect
    /// applies to all requests, or only to those for a web page.
    PagesOrAll(bool) { "pages" => false, "all" => true }
}
keyword! {
    /// The value of `cors.endpoint_headers`: whether the endpoint's own CORS headers are kept.
    EndpointHeadersRule(bool) { "replace" => false, "keep" => true }
}
keyword! {
    /// Whether methods other than GET and HEAD are refused for a file.
    OtherMethodsRule(bool) { "forward" => false, "refuse" => true }
}
keyword! {
    SameSite(&'static str) { "strict" => "Strict", "lax" => "Lax", "none" => "None" }
}

section! {
    /// Attributes for the cookies that endpoints set.
    CookiesTable {
        /// Whether to add `Secure` to the endpoint's cookies, so that browsers send them only over
        /// HTTPS.
        secure: bool = false,
        /// Whether to add `HttpOnly` to the endpoint's cookies, so that scripts cannot read them.
        http_only: bool = false,
        /// `SameSite` attribute for the endpoint's cookies, replacing any that they have. `none`
        /// requires `secure`.
        same_site: SameSite,
        /// Names of cookies whose attributes are left unchanged, such as a CSRF cookie that scripts
        /// must read.
        except: OneOrMany<SharedStr> = [],
    }
}

#[derive(Clone, Debug)]
pub(crate) struct CookiesChoice(pub(crate) Arc<CookieFlags>);

impl ConfigValue for CookiesChoice {
    fn schema() -> ValueSchema {
        CookiesTable::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let table = CookiesTable::read(node, r)?;
        if let Some(same_site) = table
            .same_site
            .filter(|it| it.0 == "None" && !table.secure.value)
        {
            let message = "browsers reject `SameSite=None` cookies that are not `Secure`";
            r.problems
                .error(codes::CONTRADICTION, same_site.at, message)
                .help("add secure = true");
        }

        Some(Self(Arc::new(CookieFlags {
            secure: table.secure.value,
            http_only: table.http_only.value,
            same_site: table.same_site.map(|it| it.0),
            except: table.except.0.iter().map(|name| Arc::clone(name)).collect(),
        })))
    }
}

section! {
    /// Static files served from a directory.
    FilesTable {
        /// Directory on each node from which static files are served. A relative path is resolved
        /// against the directory of this file or, in a document, of the node's own configuration
        /// file.
        folder: ServedDirectory = required,
        /// Name of the index file that is served for a directory; `""` turns this off. Directory
        /// listings are never served.
        index: SharedStr = "index.html",
        /// File in `directory` that is served when the requested file does not exist, such as
        /// `index.html` for a single-page application.
        fallback: SharedStr,
        /// Which requests for missing files get the `fallback` file. `pages`: paths with the file
        /// extension of a script, image or similar asset get 404 instead. `all`: they get the
        /// fallback too.
        fallback_for: PagesOrAll = "pages",
        /// File extensions to try when a path matches no file: with `".html"`, `/about` serves
        /// `about.html`.
        endings: OneOrMany<SharedStr> = [],
        /// Whether a precompressed `NAME.zst`, `NAME.br` or `NAME.gz` next to a file is served
        /// instead of it to callers that accept that encoding.
        precompressed: bool = false,
        /// On a route with both files and a service: how methods other than GET and HEAD are
        /// handled if the path matches a file. `forward` sends the request to the service; `refuse`
        /// returns 405.
        other_methods: OtherMethodsRule = "forward",
        /// Response headers for static files, such as `cache-control`. They are not added to
        /// responses from the route's service.
        headers: SpannedMap<HeaderValueText> = {},
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ServedDirectory(PathBuf);

impl ConfigValue for ServedDirectory {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "/var/www/shop")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let written = r.text(node, &Self::schema())?;
        if written.is_empty() {
            r.problems
                .error(
                    codes::EMPTY,
                    node.at,
                    "the directory path in `files` must not be empty",
                )
                .help("set a directory, for example \"public\"");
            return None;
        }

        let path = r.node_path(written, node.at)?;

        // Only a warning, because a deployment may bring the directory later.
        let why = match r
            .has_external_values()
            .then(|| r.source().read(&path).map_err(|error| error.kind()))
        {
            Some(Ok(_)) => "is a file, not a directory",
            Some(Err(ErrorKind::NotFound)) => "does not exist",
            _ => return Some(Self(path)),
        };

        let problem = r.problems.warning(
            codes::INACTIVE_SETTING,
            node.at,
            format!("`{}` {why}, so no files will be served", path.display()),
        );
        problem.help(
            "use the path of an existing directory; to serve a single file from it, add \
             `request = { path = \"/NAME\" }`",
        );

        Some(Self(path))
    }
}

/// The value of a route's `files` key: the directory of static files, or a table of settings.
#[derive(Clone, Debug)]
pub(crate) struct FilesChoice(pub(crate) Arc<FileDirectory>);

impl ConfigValue for FilesChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![ServedDirectory::schema(), FilesTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let files = match node.value {
            DeValue::String(_) => FileDirectory {
                directory: ServedDirectory::read(node, r)?.0,
                index: Some("index.html".into()),
                ..FileDirectory::default()
            },
            DeValue::Table(_) => {
                let table = FilesTable::read(node, r)?;
                let index = Some(&table.index)
                    .filter(|index| !index.is_empty())
                    .and_then(|index| file_below(index, r));
                let fallback = table
                    .fallback
                    .as_ref()
                    .and_then(|fallback| file_below(fallback, r));

                for ending in table
                    .endings
                    .0
                    .iter()
                    .filter(|ending| !ending.starts_with('.') || ending.contains('/'))
                {
                    r.problems
                        .error(
                            codes::BAD_PATH,
                            ending.at,
                            format!("invalid file extension `{}`", ending.value),
                        )
                        .help("start the extension with a dot, for example \".html\"");
                }

                let endings = table
                    .endings
                    .0
                    .iter()
                    .map(|ending| Arc::clone(ending))
                    .collect();

                let fallback_for_all = table.fallback_for.0;
                let precompressed = table.precompressed.value;
                let refuses_other_methods = table.other_methods.0;
                FileDirectory {
                    directory: table.folder?.value.0,
                    index,
                    fallback,
                    fallback_for_all,
                    endings,
                    precompressed,
                    refuses_other_methods,
                    headers: table
                        .headers
                        .0
                        .iter()
                        .filter_map(|(name, value)| Some((file_header(name, r)?, value.0.clone())))
                        .collect(),
                }
            }
            _ => return r.wrong_type(node, &Self::schema()),
        };

        Some(Self(Arc::new(files)))
    }
}

fn file_header(name: &Spanned<SharedStr>, r: &mut ConfigReader<'_>) -> Option<HeaderName> {
    let header = r
        .header_names
        .parse(name)
        .map_or_else(|error| r.report(error, name.at, name), Some)?;

    if [
        "content-length",
        "content-range",
        "content-encoding",
        "transfer-encoding",
        "connection",
        "etag",
    ]
    .contains(&header.as_str())
    {
        let problem = r.problems.error(
            codes::FORBIDDEN_HEADER,
            name.at,
            format!("the `{header}` header cannot be overridden"),
        );
        problem.help("remove this header; shoal sets it automatically");
    }

    Some(header)
}

/// Checks the name of a file within a served directory, and returns it without a leading slash.
/// Reports empty segments and those that begin with a dot.
fn file_below(written: &Spanned<SharedStr>, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    let path = written.strip_prefix('/').unwrap_or(written);
    if path
        .split('/')
        .any(|name| name.is_empty() || name.starts_with('.'))
    {
        let problem = r.problems.error(
            codes::BAD_PATH,
            written.at,
            format!("`{}` is not a servable file path", written.value),
        );
        problem.help(
            "use a file inside the directory whose name does not start with a dot, for example \
             \"index.html\"",
        );
        return None;
    }

    Some(path.into())
}

section! {
    /// A custom error body. The placeholders `{status}`, `{code}`, `{title}` and `{request_id}` in
    /// it are replaced.
    ErrorPageTable {
        /// Body of the error response. It may contain the placeholders `{status}`, `{code}`,
        /// `{title}` and `{request_id}`.
        body: SharedStr,
        /// Text file of up to 256 KiB with the body of the error response, instead of `body`.
        file: PageFile,
        /// `Content-Type` of the error response. Default: derived from the extension of `file`,
        /// otherwise plain text.
        content_type: HeaderValueText,
        /// Whether this error body also replaces the body of responses with this status that come
        /// from an endpoint.
        endpoint: bool = false,
    }
}

/// A file without secrets, which can be stored as part of a document.
#[derive(Clone, Debug)]
pub(crate) struct PageFile {
    pub(crate) text: Arc<str>,
    pub(crate) content_type: Option<&'static str>,
}

impl ConfigValue for PageFile {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "errors/503.html")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let written = r.text(node, &Self::schema())?;
        let path = r.resolve_public(written, node.at)?;

        // Without content, an error was reported, or the check has none of the node's files.
        let content = r.read_if_available(&path, node.at).unwrap_or_default();
        Some(Self {
            text: strip_bom(r.utf8(&path, &content, node.at)?).into(),
            content_type: content_type_of(written),
        })
    }
}

/// The value of an `errors` key: custom error bodies by status, class or error code. `None` for an
/// empty table.
#[derive(Clone, Debug)]
pub(crate) struct ErrorsChoice(pub(crate) Option<Arc<ErrorPages>>);

impl ConfigValue for ErrorsChoice {
    fn schema() -> ValueSchema {
        SpannedMap::<ErrorPageTable>::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let written = SpannedMap::<ErrorPageTable>::read(node, r)?;
        let mut pages = Vec::new();
        for (key, table) in &written.0 {
            let selector = selector(key, r);
            if matches!(
                selector,
                Some(ErrorSelector::Code(_) | ErrorSelector::UnknownCode(_))
            ) && table.endpoint.value
            {
                let problem = r.problems.error(
                    codes::CONTRADICTION,
                    table.endpoint.at,
                    "`endpoint` cannot be used with an error code, because endpoint responses have \
                     no shoal error code",
                );
                problem.help("use an HTTP status as the key, for example 502");
            }

            pages.extend(selector.zip(page(table, table.at, r)));
        }

        Some(Self(
            (!pages.is_empty()).then(|| Arc::new(ErrorPages(pages))),
        ))
    }
}

fn selector(key: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<ErrorSelector> {
    Some(match key.as_bytes() {
        [class @ (b'4' | b'5'), b'x', b'x'] => ErrorSelector::Class(u16::from(class - b'0')),
        [b'4' | b'5', b'0'..=b'9', b'0'..=b'9'] => ErrorSelector::Status(key.parse().ok()?),
        [b'E', b'4' | b'5', b'0'..=b'9', b'0'..=b'9', b'0'..=b'9'] => match key.parse() {
            Ok(code) => ErrorSelector::Code(code),
            Err(_) => ErrorSelector::UnknownCode(Arc::clone(key)),
        },
        _ => {
            let problem = r.problems.error(
                codes::BAD_STATUS,
                key.at,
                format!("`{}` is not a valid error status or error code", key.value),
            );
            problem.help("use a status from 400 to 599, 4xx, 5xx, or an error code such as E4290");
            return None;
        }
    })
}

fn page(table: &ErrorPageTable, at: Span, r: &mut ConfigReader<'_>) -> Option<ErrorPage> {
    let (body, by_ending) = match (&table.body, &table.file) {
        (Some(body), None) => (&body.value, None),
        (None, Some(file)) => (&file.text, file.content_type),
        _ if table.meta.is_valid() => {
            r.problems
                .error(
                    codes::EXCLUSIVE_KEYS,
                    at,
                    "an error page must set exactly one of `body` and `file`",
                )
                .help("use, for example, { file = \"404.html\" }");
            return None;
        }
        _ => return None,
    };

    let text = SentText {
        text: body,
        at: table.body.as_ref().map_or(at, |body| body.at),
        is_file: table.file.is_some(),
        path: None,
    };
    text.report_placeholders(
        &["status", "code", "title", "request_id"],
        "available placeholders: {status}, {code}, {title} and {request_id}",
        r,
    );

    if body.len() > PAGE_MAX {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            at,
            "the error page is larger than the 256 KiB limit",
        );
        problem.help("serve the page's images and stylesheets from a route with `files`");
    }

    let by_ending = || HeaderValue::from_static(by_ending.unwrap_or("text/plain; charset=utf-8"));
    let content_type = table
        .content_type
        .as_ref()
        .map_or_else(by_ending, |written| written.0.clone());

    Some(ErrorPage {
        body: Arc::clone(body),
        content_type,
        is_for_endpoints: table.endpoint.value,
    })
}
