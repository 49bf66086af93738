//! Processes one buffered body in this order: decompression, validation of the body that the caller
//! sent, transformation, and validation of the body that the endpoint will receive.
//!
//! `request/features/bodies.rs` reads the body and runs these steps.

use crate::{
    content_head::{ContentHead, MTOM},
    fault::{BodyFault, VIOLATIONS_MAX, Violation},
    form,
    json_edit::{self, EditRules, JsonError},
    json_scanner::count_values,
    memory::{MemoryBudget, ReservedMemory},
    path_fields::{self, PathField},
    template_values,
    xml::{BoundedXml, XmlError},
};
use bytes::Bytes;
use config::{
    ApiForm, ApiOperation, BodyFormat, BodySchema, BodyStep, BodyTemplate, Charset, LimitMode,
    MULTIPART_FORM, RenderedBody, Route, TemplateFailure, WHOLE_BODY_MAX, XmlConversion,
};
use encoding_rs::{Encoding, UTF_8};
use http::{HeaderValue, StatusCode};
use minijinja::Value;
use std::{borrow::Cow, sync::Arc};
use transcoding::FrameError;

/// The most values in a body that is validated or read by a template.
pub(super) const VALUES_MAX: usize = 1_000_000;

/// The most bytes of memory that validation or a template takes for each value of a body.
const VALUE_SIZE: usize = 128;

/// The most values in a body for which all schema violations are listed. In a larger body, only the
/// first is looked for.
const ALL_VIOLATIONS_UP_TO: usize = 2000;

/// The largest body, in bytes, that is checked and changed on the request's worker thread, which
/// takes less than a millisecond.
const QUICK_SIZE_MAX: usize = 32 << 10;

/// The most bytes of memory that a template takes for a unit of its execution budget (fuel).
const FUEL_SIZE: usize = 64;

/// The execution budget (fuel) of a body template on the request's worker thread.
const QUICK_FUEL: u64 = 20_000;
/// The execution budgets (fuel) of a body template on another thread. They are tried in order, with
/// more memory reserved each time.
const FUEL: [u64; 2] = [200_000, 1_000_000];

/// The size limit of a transformed body, as a multiple of the limit for the original body.
pub(super) const GROWTH_MAX: usize = 4;

const JSON: &str = "application/json in UTF-8";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BodySide {
    /// The body of a request. `has_body` says whether requests of its method usually have one.
    Request {
        has_body: bool,
    },
    Response {
        is_error: bool,
    },
}

/// What decides how a request or response body is checked and changed: the route, the direction,
/// and the content headers.
#[derive(Clone)]
pub struct BodyRules {
    pub route: Arc<Route>,
    pub side: BodySide,
    pub head: ContentHead,
    /// Whether validation is skipped, because the caller's body was validated already and this is
    /// an external processor's version of it.
    pub is_checked: bool,
}

/// How a body is treated, as decided from the headers of its message: it is streamed, buffered
/// whole, or refused.
pub enum BodyReading {
    /// The body is streamed without buffering. Holds any fault found by a check in shadow mode,
    /// which reports faults but refuses nothing.
    Stream(Option<BodyFault>),
    Whole,
    /// The body is refused unless it turns out to be empty.
    Refuse(BodyFault),
}

/// All that is needed to check and change a body, so that another thread can do it.
pub struct BodyWork {
    pub rules: BodyRules,
    pub body: Bytes,
    /// The JSON values that the `set` edits write into the body: one for each path of each edit, in
    /// order.
    pub set_values: Vec<Option<String>>,
    /// The request variables that the route's body templates use in addition to the body, as names
    /// and values.
    pub variables: Vec<(String, Value)>,
    pub is_protobuf: bool,
    /// The type of the message that a request's body becomes, if it is known.
    pub message: Option<prost_reflect::MessageDescriptor>,
    /// The fields of that message which the path fills.
    pub path_fields: Vec<PathField>,
    pub memory: MemoryBudget,
}

pub struct WorkedBody {
    /// The changed body. `None` if it stays as it came.
    pub body: Option<Bytes>,
    /// The new content type. `None` if the type stays.
    pub content_type: Option<HeaderValue>,
    /// The status that a template has set for its response.
    pub status: Option<StatusCode>,
    /// The first fault that a check in shadow mode has found.
    pub shadow: Option<BodyFault>,
}

#[derive(Clone, Copy)]
enum Check<'r> {
    Schema(&'r Arc<BodySchema>),
    Operation(&'r ApiOperation),
}

/// The schema that a body has to fit and, if the body is a form, the rules for converting it to
/// JSON first.
type SchemaUse<'r> = (&'r Arc<BodySchema>, Option<&'r ApiForm>);

/// A body with its content headers, as it is passed from one transformation step to the next.
struct Content {
    bytes: Bytes,
    head: ContentHead,
    /// The number of JSON values in the body. `None` until the body has been checked to be valid
    /// JSON without duplicate names.
    values: Option<usize>,
}

impl BodyRules {
    pub fn steps(&self) -> &[BodyStep] {
        if let BodySide::Request { .. } = self.side {
            &self.route.request.body
        } else {
            &self.route.response.body
        }
    }

    /// Returns the largest accepted body size in bytes, both compressed and decompressed.
    pub fn size_max(&self) -> usize {
        let written = match self.side {
            BodySide::Request { .. } => self.route.max_body.map_or(WHOLE_BODY_MAX, |size| size.0),
            BodySide::Response { .. } => self.route.response.body_max(),
        };
        written.min(WHOLE_BODY_MAX) as usize
    }

    /// Returns the validations of a request body, each with its mode: those before its
    /// transformations, or with `are_after` those after.
    fn checks(&self, are_after: bool) -> impl Iterator<Item = (Check<'_>, LimitMode)> {
        let schema = if are_after {
            None
        } else {
            self.route
                .validate
                .as_ref()
                .map(|it| (Check::Schema(&it.schema), it.mode))
        };

        let operation = self
            .route
            .operation
            .as_ref()
            .filter(|it| are_after == (it.document.is_of_service && !self.steps().is_empty()));
        let operation =
            operation.map(|it| (Check::Operation(it.described()), it.document.used.mode));
        operation
            .into_iter()
            .chain(schema)
            .filter(|_| matches!(self.side, BodySide::Request { .. }) && !self.is_checked)
    }

    pub fn has_checks(&self) -> bool {
        self.checks(false).chain(self.checks(true)).next().is_some()
    }

    /// Whether the route vouches for the fields of the body: an enforced check has seen them, or a
    /// template has written them.
    pub fn fixes_fields(&self) -> bool {
        let mut checks = self.checks(false).chain(self.checks(true));
        checks.any(|(_, mode)| mode == LimitMode::Enforce) || self.has_template()
    }

    pub fn has_template(&self) -> bool {
        self.steps()
            .iter()
            .any(|step| matches!(step, BodyStep::Template(_)))
    }

    /// Decides from the message's headers whether its body is streamed, buffered or refused,
    /// assuming that the body is not empty.
    pub fn reading(&self) -> BodyReading {
        if let Some(Err(fault)) = self
            .steps()
            .first()
            .map(|step| self.can_read(step, &self.head))
        {
            return BodyReading::Refuse(fault);
        }

        let mut is_read = !self.steps().is_empty();
        let mut shadow = None;
        for (check, mode) in self.checks(false) {
            match check.schema(&self.head) {
                Ok(schema) => is_read |= schema.is_some(),
                Err(fault) if mode == LimitMode::Enforce => return BodyReading::Refuse(fault),
                Err(fault) => shadow = shadow.or(Some(fault)),
            }
        }

        if is_read {
            BodyReading::Whole
        } else {
            BodyReading::Stream(shadow)
        }
    }

    /// Returns the enforced schemas that the request body has to fit as it is sent, or with
    /// `are_after` after its transformations.
    pub fn enforced_schemas(&self, are_after: bool) -> Vec<Arc<BodySchema>> {
        let of = |(check, _): (Check<'_>, _)| match check {
            // A template may give it another type.
            Check::Operation(operation) if are_after => operation
                .bodies
                .iter()
                .filter_map(|body| body.schema.clone())
                .collect(),
            check => Vec::from_iter(
                check
                    .schema(&self.head)
                    .ok()
                    .flatten()
                    .map(|(schema, _)| schema.clone()),
            ),
        };

        self.checks(are_after)
            .filter(|(_, mode)| *mode == LimitMode::Enforce)
            .flat_map(of)
            .collect()
    }

    fn can_read(&self, step: &BodyStep, head: &ContentHead) -> Result<(), BodyFault> {
        // The fields of a JSON Patch are in its values, where no edit finds them.
        let is_patch = head.media_type == "application/json-patch+json"
            && matches!(self.side, BodySide::Request { .. });

        match step {
            BodyStep::Xml(_)
                if head.format != Some(BodyFormat::Xml) && !head.is(BodyFormat::Json) =>
            {
                Err(BodyFault::MediaType(
                    "application/xml, text/xml or application/json".into(),
                ))
            }
            BodyStep::Json(_) if !head.is(BodyFormat::Json) || is_patch => {
                Err(BodyFault::MediaType(JSON.into()))
            }
            BodyStep::Template(_) if !head.is(BodyFormat::Json) && !head.is(BodyFormat::Form) => {
                Err(BodyFault::MediaType(
                    "application/json or application/x-www-form-urlencoded, in UTF-8".into(),
                ))
            }
            _ => head.coding.map(drop).ok_or(BodyFault::Coding),
        }
    }
}

impl<'r> Check<'r> {
    /// Returns the schema that a body with this content type has to fit. `None` if only the content
    /// type is checked.
    fn schema(self, head: &ContentHead) -> Result<Option<SchemaUse<'r>>, BodyFault> {
        let schema = match self {
            Self::Schema(schema) => Some((schema, None)),
            Self::Operation(operation) if operation.bodies.is_empty() => None,
            Self::Operation(operation) => {
                let listed = || {
                    operation
                        .bodies
                        .iter()
                        .map(|body| &*body.media_type)
                        .collect::<Vec<_>>()
                        .join(" or ")
                };

                let body = if head.media_type.is_empty() {
                    None
                } else {
                    operation.body(&head.media_type)
                };

                let body = body.ok_or_else(|| BodyFault::MediaType(listed()))?;
                let schema = if head.format == Some(BodyFormat::Json) || body.form.is_some() {
                    body.schema.as_ref()
                } else {
                    None
                };

                schema.map(|schema| (schema, body.form.as_ref()))
            }
        };

        match schema {
            Some((_, None)) if !head.is(BodyFormat::Json) => Err(BodyFault::MediaType(JSON.into())),
            Some(_) if !head.has_usable_charset => Err(BodyFault::MediaType(format!(
                "{} in UTF-8",
                head.media_type
            ))),
            Some(_) if head.coding.is_none() => Err(BodyFault::Coding),
            schema => Ok(schema),
        }
    }
}

impl BodyWork {
    /// Validates and transforms a small, uncompressed body on the current thread. `None` if the
    /// work needs another thread, because the body is large or compressed, or a template exceeds
    /// its execution budget.
    pub fn run_quickly(&self) -> Option<Result<WorkedBody, BodyFault>> {
        let is_small = self.body.len() <= QUICK_SIZE_MAX
            && (self.body.is_empty() || !self.rules.head.is_packed());
        is_small
            .then(|| self.run_with(&[QUICK_FUEL]))
            .filter(|worked| {
                !matches!(worked, Err(BodyFault::Template(TemplateFailure::OutOfFuel)))
            })
    }

    pub fn run(&self) -> Result<WorkedBody, BodyFault> {
        self.run_with(&FUEL)
    }

    fn run_with(&self, fuel: &[u64]) -> Result<WorkedBody, BodyFault> {
        let mut worked = WorkedBody {
            body: None,
            content_type: None,
            status: None,
            shadow: None,
        };
        let only_observes = self.rules.steps().is_empty()
            && self
                .rules
                .checks(false)
                .all(|(_, mode)| mode == LimitMode::Shadow);

        let mut content = match self.unpacked() {
            Err(fault) if only_observes => {
                return Ok(WorkedBody {
                    shadow: Some(fault),
                    ..worked
                });
            }
            content => content?,
        };

        self.check_all(false, &mut content, &mut worked)?;
        let mut set_values = &self.set_values[..];
        for step in self.rules.steps() {
            let values = set_values
                .split_off(
                    ..if let BodyStep::Json(edits) = step {
                        edits.set.len()
                    } else {
                        0
                    },
                )
                .unwrap_or_default();

            if let Some((bytes, content_type)) =
                self.change(step, values, fuel, &mut content, &mut worked.status)?
            {
                let head = content_type.as_ref().map_or(content.head, |it| {
                    ContentHead::from_type(it.to_str().unwrap_or_default())
                });
                content = Content {
                    bytes,
                    head,
                    values: None,
                };

                worked.content_type = content_type.or(worked.content_type);
                if matches!(step, BodyStep::Xml(_)) {
                    self.check_converted(&mut content, &mut worked)?;
                }
            }
        }

        self.check_all(true, &mut content, &mut worked)?;
        let is_same = content.bytes.as_ptr_range() == self.body.as_ptr_range();
        Ok(WorkedBody {
            body: (!is_same && !only_observes).then_some(content.bytes),
            ..worked
        })
    }

    fn unpacked(&self) -> Result<Content, BodyFault> {
        let mut bytes = self.body.clone();
        let head = &self.rules.head;
        let max = self.rules.size_max();
        if head.is_packed() && !bytes.is_empty() {
            let room = self
                .memory
                .reserve_for_body(max, max)
                .ok_or(BodyFault::NoMemory)?;

            let unpacked = head.coding.ok_or(BodyFault::Coding)?.unpack(bytes, max);
            let unpacked = unpacked.map_err(|error| {
                if error == FrameError::TooLarge {
                    BodyFault::TooLarge
                } else {
                    BodyFault::Damaged
                }
            })?;
            drop(room);
            bytes = self.hold(unpacked.into())?;
        }

        Ok(Content {
            bytes,
            head: head.clone(),
            values: None,
        })
    }

    fn hold(&self, bytes: Vec<u8>) -> Result<Bytes, BodyFault> {
        Ok(self
            .memory
            .reserve_for_body(bytes.capacity(), bytes.len())
            .ok_or(BodyFault::NoMemory)?
            .hold(bytes))
    }

    /// Reserves memory for the parsed JSON values of a body.
    fn room_for(&self, content: &Content, values: usize) -> Result<ReservedMemory, BodyFault> {
        reserve_for_values(values, content.bytes.len(), &self.memory)
    }

    fn check_all(
        &self,
        are_after: bool,
        content: &mut Content,
        worked: &mut WorkedBody,
    ) -> Result<(), BodyFault> {
        // The caller's body has other fields than the message if a template replaces it.
        let has_path_fields =
            !self.path_fields.is_empty() && (are_after || !self.rules.has_template());

        for (check, mode) in self.rules.checks(are_after) {
            let mut checked = self.check(check, content);
            if has_path_fields && checked.is_ok() {
                checked = self.check_path_fields(check, content);
            }

            match checked {
                Err(fault) if mode == LimitMode::Shadow => drop(worked.shadow.get_or_insert(fault)),
                checked => checked?,
            }
        }

        Ok(())
    }

    /// Validates JSON that was XML, if the caller could have sent it as JSON. What follows cannot
    /// tell the two apart.
    fn check_converted(
        &self,
        content: &mut Content,
        worked: &mut WorkedBody,
    ) -> Result<(), BodyFault> {
        if self
            .rules
            .checks(false)
            .all(|(check, _)| check.schema(&content.head).is_ok())
        {
            self.check_all(false, content, worked)?;
        }

        Ok(())
    }

    fn check_path_fields(&self, check: Check<'_>, content: &mut Content) -> Result<(), BodyFault> {
        let is_empty = content.bytes.is_empty();
        let as_json = ContentHead::from_type("application/json");
        let head = if is_empty { &as_json } else { &content.head };
        let Ok(Some((schema, None))) = check.schema(head) else {
            return Ok(());
        };

        let violations = if is_empty {
            path_fields::violations(&self.path_fields, "{}", schema)
        } else {
            let values = content.count_values()?;
            let _room = self.room_for(content, values)?;
            let json = config::strip_bom(content.text()?);
            path_fields::violations(&self.path_fields, json, schema)
        };

        if violations.is_empty() {
            Ok(())
        } else {
            Err(BodyFault::Invalid(violations))
        }
    }

    fn check(&self, check: Check<'_>, content: &mut Content) -> Result<(), BodyFault> {
        if content.bytes.is_empty() {
            let is_required = match check {
                Check::Schema(_) => self.rules.side == BodySide::Request { has_body: true },
                Check::Operation(operation) => operation.is_body_required,
            };

            return if is_required {
                Err(BodyFault::Invalid(vec![Violation::new(
                    "body",
                    String::new(),
                    "is required",
                )]))
            } else {
                Ok(())
            };
        }

        let Some((schema, form)) = check.schema(&content.head)? else {
            return Ok(());
        };

        let values = match form {
            // Each value of a form comes with one of these.
            Some(_) => content
                .bytes
                .iter()
                .filter(|byte| b"&\n%[.,".contains(byte))
                .count(),
            None => content.count_values()?,
        };

        let _room = self.room_for(content, values)?;
        let max = if values > ALL_VIOLATIONS_UP_TO {
            1
        } else {
            VIOLATIONS_MAX
        };

        let found = match form {
            Some(form) if content.head.media_type == MULTIPART_FORM => {
                let fields = content
                    .head
                    .boundary
                    .as_ref()
                    .and_then(|boundary| form::from_multipart(&content.bytes, boundary));
                form::violations(&fields.ok_or(BodyFault::Form)?, form, schema, max)
            }
            Some(form) => {
                form::violations(&form::from_urlencoded(&content.bytes), form, schema, max)
            }
            None => {
                let json = config::strip_bom(content.text()?);
                let found = schema.violations(json.as_bytes(), max);
                match &self.message {
                    Some(message) if found.is_empty() => {
                        crate::field_spellings::violations(json, message, schema, max)
                    }
                    _ => found,
                }
            }
        };

        if found.is_empty() {
            Ok(())
        } else {
            Err(BodyFault::Invalid(
                found
                    .into_iter()
                    .map(|it| Violation::new("body", it.pointer, it.detail))
                    .collect(),
            ))
        }
    }

    /// Applies one transformation to a body. Returns the new body, with its content type if that is
    /// new. `None` if nothing has changed.
    fn change(
        &self,
        step: &BodyStep,
        values: &[Option<String>],
        fuel: &[u64],
        content: &mut Content,
        status: &mut Option<StatusCode>,
    ) -> Result<Option<(Bytes, Option<HeaderValue>)>, BodyFault> {
        let is_empty = content.bytes.is_empty();
        let writes_alone = match step {
            BodyStep::Xml(_) => false,
            BodyStep::Json(edits) => !edits.set.is_empty() && edits.unwrap.is_none(),
            BodyStep::Template(_) => true,
        };
        if is_empty && !(writes_alone && self.rules.side == BodySide::Request { has_body: true }) {
            return Ok(None);
        } else if !is_empty {
            self.rules.can_read(step, &content.head)?;
        }

        let size_max = (GROWTH_MAX * self.rules.size_max()).max(QUICK_SIZE_MAX);
        let mut charset = Charset::UTF_8;
        let (text, content_type) = match step {
            BodyStep::Xml(_) if content.head.format != Some(BodyFormat::Xml) => return Ok(None),
            BodyStep::Xml(conversion) => (
                xml_to_json(
                    &content.bytes,
                    &content.head,
                    conversion,
                    size_max,
                    &self.memory,
                )?,
                Some(HeaderValue::from_static("application/json")),
            ),
            BodyStep::Json(edits) => {
                // The endpoint could take the other of two members. A caller gets both, unless an
                // edit names them.
                if !is_empty && matches!(self.rules.side, BodySide::Request { .. }) {
                    content.count_values()?;
                }

                let rules = EditRules {
                    is_protobuf: self.is_protobuf,
                    is_error: self.rules.side == BodySide::Response { is_error: true },
                    size_max,
                };
                match json_edit::apply(
                    edits,
                    values,
                    if is_empty { "{}" } else { content.text()? },
                    rules,
                )? {
                    Cow::Borrowed(_) if is_empty => return Ok(None),
                    Cow::Borrowed(same) if same.len() == content.bytes.len() => return Ok(None),
                    Cow::Borrowed(part) => {
                        return Ok(Some((content.bytes.slice_ref(part.as_bytes()), None)));
                    }
                    Cow::Owned(text) => (
                        text,
                        is_empty.then(|| HeaderValue::from_static("application/json")),
                    ),
                }
            }
            BodyStep::Template(template) => {
                let rendered = self.render(template, fuel, content)?;
                (*status, charset) = (rendered.status.or(*status), template.charset);
                (rendered.text, Some(template.content_type.clone()))
            }
        };

        if text.len() > size_max {
            Err(BodyFault::TooLarge)
        } else {
            Ok(Some((self.hold(charset.encode(text))?, content_type)))
        }
    }

    fn render(
        &self,
        template: &BodyTemplate,
        fuel: &[u64],
        content: &mut Content,
    ) -> Result<RenderedBody, BodyFault> {
        let is_form = content.head.format == Some(BodyFormat::Form);
        let values = if is_form || content.bytes.is_empty() {
            memchr::memchr_iter(b'&', &content.bytes).count()
        } else {
            content.count_values()?
        };

        let _room = self.room_for(content, values)?;
        let label = content.head.charset.as_deref().unwrap_or_default();
        let encoding = Encoding::for_label(label.as_bytes()).unwrap_or(UTF_8);
        let body = match content.text() {
            Ok("") => Value::from(()),
            text if is_form => text
                .ok()
                .and_then(|text| template_values::from_form(text, encoding))
                .ok_or(BodyFault::Form)?,
            text => template_values::from_json(text?)?,
        };

        let variables = Value::from_pairs(
            self.variables
                .iter()
                .cloned()
                .chain([("body".to_string(), body)]),
        );

        render_within(template, &variables, fuel, &self.memory)
    }
}

/// Reserves memory for the parsed values of a body of `length` bytes.
pub(super) fn reserve_for_values(
    values: usize,
    length: usize,
    memory: &MemoryBudget,
) -> Result<ReservedMemory, BodyFault> {
    if values > VALUES_MAX {
        return Err(BodyFault::TooManyValues);
    }

    memory
        .reserve_for_body(values * VALUE_SIZE + length, length)
        .ok_or(BodyFault::NoMemory)
}

pub(super) fn xml_to_json(
    body: &[u8],
    head: &ContentHead,
    conversion: &XmlConversion,
    size_max: usize,
    memory: &MemoryBudget,
) -> Result<String, BodyFault> {
    let (body, charset) = if head.media_type == MTOM {
        only_part(body, head).ok_or(BodyFault::Xml(XmlError::Attachments))?
    } else {
        (body, head.charset.as_deref())
    };

    let xml = BoundedXml::new(body, charset).map_err(BodyFault::Xml)?;
    let _room = reserve_for_values(xml.nodes, body.len(), memory)?;
    xml.to_json(conversion, size_max).map_err(BodyFault::Xml)
}

/// Returns the content and the charset of a multipart body that has one part.
fn only_part<'b>(body: &'b [u8], head: &ContentHead) -> Option<(&'b [u8], Option<&'b str>)> {
    let parts = form::parts(body, head.boundary.as_ref()?)?;
    let [part] = &parts[..] else { return None };

    let coding = part
        .header("content-transfer-encoding")?
        .to_ascii_lowercase();
    let charset = form::parameter(part.header("content-type")?, "charset");
    matches!(&*coding, "" | "binary" | "8bit" | "7bit").then_some((part.content, charset))
}

/// Renders a template with each of the budgets in turn, until one is enough.
fn render_within(
    template: &BodyTemplate,
    variables: &Value,
    fuel: &[u64],
    memory: &MemoryBudget,
) -> Result<RenderedBody, BodyFault> {
    for &wanted in fuel {
        // Few templates use all of a budget, so a node that is short of memory tries with less.
        let (fuel, length) = if wanted > QUICK_FUEL {
            let affordable = memory.free_for_large() / FUEL_SIZE;
            (wanted.min(affordable as u64), usize::MAX)
        } else {
            (wanted, 0)
        };
        let _room = memory
            .reserve_for_body(fuel as usize * FUEL_SIZE, length)
            .ok_or(BodyFault::NoMemory)?;

        match render_checked(template, variables.clone(), fuel) {
            Err(TemplateFailure::OutOfFuel) if fuel < wanted => return Err(BodyFault::NoMemory),
            Err(TemplateFailure::OutOfFuel) => {}
            rendered => return rendered.map_err(BodyFault::Template),
        }
    }

    Err(BodyFault::Template(TemplateFailure::OutOfFuel))
}

/// Renders a template that reads no body, within the budget of a worker thread.
pub fn render_quickly(
    template: &BodyTemplate,
    variables: Value,
) -> Result<RenderedBody, TemplateFailure> {
    render_checked(template, variables, QUICK_FUEL)
}

/// Renders a template that reads no body, within the budgets of another thread.
pub fn render_slowly(
    template: &BodyTemplate,
    variables: &Value,
    memory: &MemoryBudget,
) -> Result<RenderedBody, BodyFault> {
    render_within(template, variables, &FUEL, memory)
}

fn render_checked(
    template: &BodyTemplate,
    variables: Value,
    fuel: u64,
) -> Result<RenderedBody, TemplateFailure> {
    let rendered = template.render(variables, fuel)?;
    let text = &rendered.text;
    let is_malformed = match template.format {
        _ if text.trim().is_empty() => false,
        BodyFormat::Json => count_values(text).is_err(),
        BodyFormat::Xml if template.is_xml => {
            let xml = BoundedXml::from_template(text).or(Err(TemplateFailure::Malformed))?;
            // The parsed nodes take the memory that is reserved for the fuel.
            if xml.nodes * VALUE_SIZE > fuel as usize * FUEL_SIZE {
                return Err(TemplateFailure::OutOfFuel);
            }
            !xml.is_well_formed()
        }
        _ => false,
    };

    if is_malformed {
        Err(TemplateFailure::Malformed)
    } else {
        Ok(rendered)
    }
}

impl Content {
    fn text(&self) -> Result<&str, JsonError> {
        str::from_utf8(&self.bytes).map_err(|error| JsonError::Malformed(error.valid_up_to()))
    }

    fn count_values(&mut self) -> Result<usize, JsonError> {
        let values = self.values.map_or_else(|| count_values(self.text()?), Ok)?;
        Ok(*self.values.insert(values))
    }
}
