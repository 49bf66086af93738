//! The plain HTML pages that shoal shows to people, such as those of a failed login.

use crate::request::{
    rejection::{LoginRefusal, kinds::RejectionKind},
    state::{context::RequestContext, response_body::ResponseBody},
};
use bytes::Bytes;
use config::{ErrorCode, percent};
use http::{HeaderValue, Method, Response, StatusCode, header};

/// Builds a plain HTML page. `title` and `content` are HTML.
///
/// The referrer policy is in a `meta` element as well as in a header. A route may replace the
/// header with `no-referrer`, and browsers would then post the page's forms without the `Origin`
/// that shoal checks.
pub(crate) fn plain_page(
    status: StatusCode,
    title: &str,
    content: &str,
    context: &RequestContext,
) -> Response<ResponseBody> {
    let page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <meta name=\"referrer\" content=\"strict-origin\">\n<title>{title}</title>\n\
         <body style=\"font: 1rem/1.5 system-ui, sans-serif; max-width: 36rem; margin: 4rem auto; \
         padding: 0 1rem\">\n\
         <h1>{title}</h1>\n{content}\n"
    );

    let length = page.len();
    let body = if context.method() == Method::HEAD {
        Bytes::new()
    } else {
        page.into()
    };
    let mut response = Response::new(ResponseBody::whole(body));
    *response.status_mut() = status;

    response.headers_mut().extend([
        (header::CONTENT_LENGTH, length.into()),
        (
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/html; charset=utf-8"),
        ),
        (
            header::CONTENT_SECURITY_POLICY,
            HeaderValue::from_static(
                "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
            ),
        ),
        (
            header::REFERRER_POLICY,
            HeaderValue::from_static("strict-origin"),
        ),
    ]);

    response
}

impl LoginRefusal {
    pub(crate) fn page(self, context: &RequestContext) -> Response<ResponseBody> {
        let RejectionKind { status, code, .. } = self.kind();
        let detail = self.detail();
        let rules = context.report.rules.as_ref();
        let login_link = rules.and_then(|rules| rules.login_link.as_ref());
        let again = match login_link {
            Some(link) if self == Self::Denied => {
                format!("<p><a href=\"{link}&amp;account=other\">Use another account</a></p>\n")
            }
            Some(link) => format!("<p><a href=\"{link}\">Try again</a></p>\n"),
            None => String::new(),
        };

        let content = format!(
            "<p>{detail}</p>\n{again}<p><a href=\"/\">Go to the home page</a></p>\n{}",
            help_line(code, context)
        );

        let title = if self == Self::NotSignedOut {
            "Sign-out failed"
        } else {
            "Sign-in failed"
        };

        plain_page(status, title, &content, context)
    }
}

/// Returns the paragraph with what a user has to tell an operator, as HTML.
pub(crate) fn help_line(code: ErrorCode, context: &RequestContext) -> String {
    // The id is escaped, because a proxy in front may have taken it from the caller.
    let id = percent::encode(context.request_id().as_str());
    format!(
        "<p>If you contact support, include request ID <code>{id}</code> and error code {code}.</p>"
    )
}

/// Builds the page for a step of a login or logout that has succeeded. `title` and `content` are
/// HTML.
pub(crate) fn notice_page(
    title: &str,
    content: &str,
    context: &RequestContext,
) -> Response<ResponseBody> {
    plain_page(StatusCode::OK, title, content, context)
}

/// Builds the response to a logout that a script, rather than a browser's navigation, has asked
/// for.
pub(crate) fn signed_out() -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::whole(Bytes::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}
