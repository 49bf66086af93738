//! Converts XML to JSON, so that edits, templates and conditions can read it.
//!
//! An element becomes a field with its local name, and an attribute a field `@name`. Values stay
//! text, because nothing in the document says which are numbers. Elements of one name become a list
//! if there are several, or if the route names them as a list.

use config::{XmlConversion, declared_encoding};
use encoding_rs::{Encoding, UTF_8};
use roxmltree::{Document, Node, ParsingOptions};
use std::{borrow::Cow, collections::HashMap};

/// The deepest nesting of elements. Each may become two levels of JSON.
const DEPTH_MAX: usize = 48;

/// The most attributes of an element and its ancestors together. The parser compares attributes and
/// namespaces in pairs.
const ATTRIBUTES_MAX: usize = 256;

/// The longest name of a namespace, in bytes. The parser compares it again for each use.
const NAMESPACE_MAX: usize = 512;

const SCHEMA_INSTANCE: &str = "http://www.w3.org/2001/XMLSchema-instance";

/// No variant contains text from the document.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum XmlError {
    #[error("the body is not well-formed XML (error at line {line}, column {column})")]
    Malformed { line: u32, column: u32 },
    #[error("XML with a DTD is not supported")]
    Dtd,
    #[error("the encoding that the XML names is unknown, or does not fit its bytes")]
    Encoding,
    #[error("an MTOM message must have exactly one part, in no transfer encoding")]
    Attachments,
    #[error("the XML exceeds the maximum nesting depth of {DEPTH_MAX}")]
    TooDeep,
    #[error("an XML element and its ancestors have more than {ATTRIBUTES_MAX} attributes")]
    TooManyAttributes,
    #[error("the name of an XML namespace is longer than {NAMESPACE_MAX} bytes")]
    LongNamespace,
    #[error("the XML exceeds the size limit after conversion to JSON")]
    TooLarge,
}

/// The text of a document whose nesting is within the bounds.
pub(super) struct BoundedXml<'a> {
    text: Cow<'a, str>,
    /// At least the number of elements, texts and attributes.
    pub(super) nodes: usize,
}

impl<'a> BoundedXml<'a> {
    pub(super) fn new(bytes: &'a [u8], charset: Option<&str>) -> Result<Self, XmlError> {
        Self::from_text(decode(bytes, charset).ok_or(XmlError::Encoding)?)
    }

    /// Takes what a template has written. Its DTD is the operator's, and is not read.
    pub(super) fn from_template(text: &'a str) -> Result<Self, XmlError> {
        let Some((_, dtd)) = text.split_once("<!DOCTYPE") else {
            return Self::from_text(text.into());
        };

        let has_subset = dtd.split('>').next().is_some_and(|it| it.contains('['));
        let elements = skip_past(if has_subset { skip_past(dtd, "]") } else { dtd }, ">");
        let nodes = Self::from_text(elements.into())?.nodes;
        Ok(Self {
            text: text.into(),
            nodes,
        })
    }

    pub(super) fn is_well_formed(&self) -> bool {
        let options = ParsingOptions {
            allow_dtd: true,
            ..ParsingOptions::default()
        };

        match Document::parse_with_options(&self.text, options) {
            Err(roxmltree::Error::UnknownEntityReference(..)) => self.text.contains("<!DOCTYPE"),
            parsed => parsed.is_ok(),
        }
    }

    /// Checks the bounds before the document is parsed, because the parser recurses.
    fn from_text(text: Cow<'a, str>) -> Result<Self, XmlError> {
        let mut nodes = 0;
        // For each open element, its attributes and those of its ancestors.
        let mut open: Vec<usize> = Vec::new();

        let mut rest = &*text;
        while let Some((before, markup)) = rest.split_once('<') {
            nodes += usize::from(!before.is_empty()) + usize::from(!markup.starts_with('/'));
            let after = if let Some(comment) = markup.strip_prefix("!--") {
                skip_past(comment, "-->")
            } else if markup.starts_with("![CDATA[") {
                skip_past(markup, "]]>")
            } else if markup.starts_with('!') {
                return Err(XmlError::Dtd);
            } else if let Some(instruction) = markup.strip_prefix('?') {
                skip_past(instruction, "?>")
            } else if markup.starts_with('/') {
                open.pop();
                let is_in_name = |c| !matches!(c, '<' | '>');
                let end = markup.trim_start_matches(is_in_name);
                end.strip_prefix('>').unwrap_or(end)
            } else {
                let tag = StartTag::read(markup)?;
                let attributes = open.last().unwrap_or(&0) + tag.attributes;
                if attributes > ATTRIBUTES_MAX {
                    return Err(XmlError::TooManyAttributes);
                }
                if open.len() == DEPTH_MAX {
                    return Err(XmlError::TooDeep);
                }

                if !tag.is_empty {
                    open.push(attributes);
                }
                nodes += tag.attributes;
                tag.after
            };
            rest = after;
        }

        Ok(Self { text, nodes })
    }

    /// Returns JSON of at most `size_max` bytes: an object whose only field is the root element.
    pub(super) fn to_json(
        &self,
        conversion: &XmlConversion,
        size_max: usize,
    ) -> Result<String, XmlError> {
        let document =
            Document::parse(self.text.trim_ascii_start()).map_err(|error| XmlError::Malformed {
                line: error.pos().row,
                column: error.pos().col,
            })?;

        let mut writer = JsonWriter {
            json: String::new(),
            conversion,
            size_max,
        };
        writer.element(document.root())?;
        Ok(writer.json)
    }
}

/// Returns what follows `end`. Without it the document is malformed, which the parser reports.
fn skip_past<'t>(text: &'t str, end: &str) -> &'t str {
    text.split_once(end).map_or("", |(_, after)| after)
}

struct StartTag<'t> {
    attributes: usize,
    /// Whether it ends with `/>`.
    is_empty: bool,
    after: &'t str,
}

impl<'t> StartTag<'t> {
    fn read(markup: &'t str) -> Result<Self, XmlError> {
        let mut tag = Self {
            attributes: 0,
            is_empty: false,
            after: "",
        };

        let mut rest = markup;
        while let Some(at) = rest.find(['"', '\'', '>']) {
            let (sign, after) = rest[at..].split_at(1);
            if sign == ">" {
                (tag.is_empty, tag.after) = (rest[..at].ends_with('/'), after);
                break;
            }

            let next = skip_past(after, sign);
            if after.len() - next.len() > NAMESPACE_MAX + 1 && rest[..at].contains("xmlns") {
                return Err(XmlError::LongNamespace);
            }
            tag.attributes += 1;
            rest = next;
        }

        Ok(tag)
    }
}

/// Decodes a document by its byte order mark, the charset of its content type or its declaration, in
/// this order (RFC 7303), and otherwise as UTF-8.
fn decode<'b>(bytes: &'b [u8], charset: Option<&str>) -> Option<Cow<'b, str>> {
    let named = |label: &str| Encoding::for_label(label.as_bytes());
    let encoding = match (charset, declared_encoding(bytes)) {
        (Some(label), _) => named(label)?,
        // A declaration that can be read as ASCII is not in UTF-16, whatever it says.
        (None, Some(label)) => named(label)?.output_encoding(),
        (None, None) => UTF_8,
    };

    let (text, _, has_errors) = encoding.decode(bytes);
    (!has_errors).then_some(text)
}

struct JsonWriter<'c> {
    json: String,
    conversion: &'c XmlConversion,
    size_max: usize,
}

enum Member<'d, 'x> {
    Text(Cow<'d, str>),
    Element(Node<'d, 'x>),
}

/// The attributes and children of an element, grouped by name, in the order of the document.
#[derive(Default)]
struct Fields<'d, 'x> {
    all: Vec<(Cow<'d, str>, Vec<Member<'d, 'x>>)>,
    positions: HashMap<Cow<'d, str>, usize>,
}

impl<'d, 'x> Fields<'d, 'x> {
    fn named(&mut self, name: Cow<'d, str>) -> &mut Vec<Member<'d, 'x>> {
        let position = *self.positions.entry(name.clone()).or_insert_with(|| {
            self.all.push((name, Vec::new()));
            self.all.len() - 1
        });
        &mut self.all[position].1
    }
}

impl<'c> JsonWriter<'c> {
    fn element<'d>(&mut self, element: Node<'d, '_>) -> Result<(), XmlError>
    where
        'c: 'd,
    {
        if self.json.len() > self.size_max {
            return Err(XmlError::TooLarge);
        }
        if matches!(
            element.attribute((SCHEMA_INSTANCE, "nil")),
            Some("true" | "1")
        ) {
            self.json.push_str("null");
            return Ok(());
        }

        let parent = element.tag_name().name();
        let mut fields = Fields::default();
        // `xsi:type` would make an object of every value of some SOAP services.
        for attribute in element.attributes() {
            if attribute.namespace() != Some(SCHEMA_INSTANCE) {
                let values = fields.named(format!("@{}", attribute.name()).into());
                values.push(Member::Text(attribute.value().into()));
            }
        }

        let mut text = String::new();
        for child in element.children() {
            if child.is_element() {
                let items = fields.named(child.tag_name().name().into());
                items.push(Member::Element(child));
            } else if child.is_text() {
                text.push_str(child.text().unwrap_or_default());
            }
        }

        let lists = &self.conversion.lists;
        for list in lists
            .iter()
            .filter(|it| it.parent.as_deref() == Some(parent))
        {
            fields.named(Cow::Borrowed(&list.item));
        }

        if fields.all.is_empty() {
            self.string(&text);
            return Ok(());
        }
        if !text.trim_ascii().is_empty() {
            fields.named("#text".into()).push(Member::Text(text.into()));
        }
        self.object(parent, &fields)
    }

    fn object<'d>(&mut self, parent: &str, fields: &Fields<'d, '_>) -> Result<(), XmlError>
    where
        'c: 'd,
    {
        self.json.push('{');
        for (position, (name, members)) in fields.all.iter().enumerate() {
            if position > 0 {
                self.json.push(',');
            }
            self.string(name);
            self.json.push(':');

            let is_named = self.conversion.lists.iter().any(|list| {
                *list.item == **name && list.parent.as_deref().is_none_or(|it| it == parent)
            });
            match &members[..] {
                [only] if !is_named => self.member(only)?,
                all => self.list(all)?,
            }
        }

        self.json.push('}');
        Ok(())
    }

    fn list<'d>(&mut self, members: &[Member<'d, '_>]) -> Result<(), XmlError>
    where
        'c: 'd,
    {
        self.json.push('[');
        for (position, member) in members.iter().enumerate() {
            if position > 0 {
                self.json.push(',');
            }
            self.member(member)?;
        }

        self.json.push(']');
        Ok(())
    }

    fn member<'d>(&mut self, member: &Member<'d, '_>) -> Result<(), XmlError>
    where
        'c: 'd,
    {
        match member {
            Member::Text(text) => self.string(text),
            Member::Element(element) => self.element(*element)?,
        }
        Ok(())
    }

    fn string(&mut self, text: &str) {
        let quoted = serde_json::to_string(text).expect("any text is JSON");
        self.json.push_str(&quoted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::XmlList;

    fn converted(xml: impl AsRef<[u8]>) -> Result<String, XmlError> {
        let list = |parent: Option<&str>, item: &str| XmlList {
            parent: parent.map(Into::into),
            item: item.into(),
        };
        let conversion = XmlConversion {
            lists: vec![list(None, "tag"), list(Some("orders"), "order")],
        };

        BoundedXml::new(xml.as_ref(), None)?.to_json(&conversion, 1 << 20)
    }

    #[test]
    fn elements_become_fields_by_their_local_names_and_values_stay_text() {
        let xsi = format!("xmlns:i='{SCHEMA_INSTANCE}'");
        for (xml, json) in [
            ("<a>007</a>", r#"{"a":"007"}"#),
            ("<s:a xmlns:s='urn:s'> <s:b/> </s:a>", r#"{"a":{"b":""}}"#),
            (
                "<a n='1'>\"x\" &lt;<!-- c --><![CDATA[</a>]]></a>",
                r##"{"a":{"@n":"1","#text":"\"x\" <</a>"}}"##,
            ),
            (
                "<a><b>1</b><c/><b>2</b></a>",
                r#"{"a":{"b":["1","2"],"c":""}}"#,
            ),
            (
                &format!("<a {xsi}><b i:nil='true'/><c i:type='x'>1</c></a>"),
                r#"{"a":{"b":null,"c":"1"}}"#,
            ),
        ] {
            assert_eq!(converted(xml).as_deref(), Ok(json), "{xml}");
        }
    }

    #[test]
    fn a_named_list_is_a_list_with_one_item_and_with_none() {
        for (xml, json) in [
            ("<a><tag>1</tag></a>", r#"{"a":{"tag":["1"]}}"#),
            ("<orders><order/></orders>", r#"{"orders":{"order":[""]}}"#),
            ("<orders/>", r#"{"orders":{"order":[]}}"#),
            ("<a><order/></a>", r#"{"a":{"order":""}}"#),
        ] {
            assert_eq!(converted(xml).as_deref(), Ok(json), "{xml}");
        }
    }

    #[test]
    fn the_usual_encodings_are_read() {
        let utf16 = "\u{feff}<a>é</a>".encode_utf16().flat_map(u16::to_le_bytes);
        for bytes in [
            "\u{feff}<a>é</a>".into(),
            "\r\n<?xml version='1.0'?><a>é</a>".into(),
            b"<?xml version='1.0' encoding='ISO-8859-1'?><a>\xe9</a>".to_vec(),
            utf16.collect(),
        ] {
            assert_eq!(converted(&bytes).as_deref(), Ok(r#"{"a":"é"}"#));
        }

        assert_eq!(
            decode("é".as_bytes(), Some("ISO-8859-1")).as_deref(),
            Some("Ã©")
        );
        assert_eq!(converted(b"<a>\xe9</a>"), Err(XmlError::Encoding));
        assert_eq!(decode(b"\x80", Some("ISO-8859-1")).as_deref(), Some("€"));
        assert_eq!(
            decode(b"\x93\x8c", Some("Shift_JIS")).as_deref(),
            Some("東")
        );
        let other = "<?xml version='1.0' encoding='EBCDIC'?><a>é</a>";
        assert_eq!(converted(other), Err(XmlError::Encoding));
    }

    #[test]
    fn a_dtd_is_refused() {
        let bomb = "<!DOCTYPE a [<!ENTITY b 'b'>]><a>&b;</a>";
        assert_eq!(converted(bomb), Err(XmlError::Dtd));
    }

    #[test]
    fn nesting_is_bounded_however_it_is_disguised() {
        let deepest = "<a>".repeat(DEPTH_MAX) + &"</a>".repeat(DEPTH_MAX);
        assert!(converted(deepest).is_ok());

        for level in [
            "<a>",
            "<a b='/>'>",
            "<a><!-- </a> -->",
            "<a><!--></a>-->",
            "<a><![CDATA[</a>]]>",
            "<a><?b </a> ?>",
        ] {
            assert_eq!(
                converted(level.repeat(100_000)),
                Err(XmlError::TooDeep),
                "{level}"
            );
        }

        let namespace = format!("<a xmlns:b='{}'/>", "b".repeat(NAMESPACE_MAX + 1));
        assert_eq!(converted(namespace), Err(XmlError::LongNamespace));

        let attributes: String = (0..=ATTRIBUTES_MAX).map(|n| format!(" a{n}=''")).collect();
        assert_eq!(
            converted(format!("<a{attributes}/>")),
            Err(XmlError::TooManyAttributes)
        );
    }
}
