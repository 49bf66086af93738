use super::*;

fn compile(source: &str, content_type: &'static str) -> Result<BodyTemplate, Vec<FileMistake>> {
    let format = BodyFormat::from_media_type(&BodyFormat::media_type(content_type));
    let label = (
        HeaderValue::from_static(content_type),
        format.expect("a known type"),
    );
    BodyTemplate::compile(
        ("a".into(), source.into()),
        label,
        None,
        TemplateRole::Request,
    )
}

/// Renders JSON with this `body`. `None` if that fails.
fn render(source: &str, body: impl Into<Value>) -> Option<String> {
    let template = compile(source, "application/json").expect("a valid template");
    let rendered = template.render(Value::from_pairs([("body", body.into())]), 10_000);
    rendered.ok().map(|it| it.text)
}

#[test]
fn a_conversion_is_exact_or_fails() {
    for (filter, text, expected) in [
        ("bool", "false", Some("false")),
        ("bool", " 1\n", Some("true")),
        ("bool", "yes", None),
        ("bool", "", None),
        ("int", "+007", Some("7")),
        ("int", "7.9", None),
        ("int", "", None),
        ("int(5)", "", Some("5")),
        ("int(base=16)", "ff", Some("255")),
        ("float", "-1.50E2", Some("-150.0")),
        ("float", "0.10000000000000001", Some("0.1")),
        ("float", "12345678901234567890.5", None),
        ("float", "NaN", None),
    ] {
        let source = format!("{{{{ body | {filter} }}}}");
        assert_eq!(
            render(&source, text).as_deref(),
            expected,
            "{text:?} | {filter}"
        );
    }

    assert_eq!(render("{{ body | int }}", ()).as_deref(), Some("null"));
    assert_eq!(render("{{ body | int }}", 7.9), None);
    assert_eq!(
        render("{{ body | round | int }}", 7.9).as_deref(),
        Some("8")
    );
}

#[test]
fn a_string_is_not_compared_with_a_number_or_a_boolean() {
    for (condition, of_number) in [
        ("body == 1", true),
        ("body!=true and true", false),
        ("not 0 < body + 0 <= 1", false),
        ("(2 > body)|bool == true", true),
        ("body not in [2, 3]", true),
        ("body is not in [1]", false),
        ("body is ge 1", true),
        ("body in range(3)", true),
        ("[body] == [1]", true),
        ("body is true", false),
        ("body in [1, none]", true),
        ("body in {1: 'a'}", true),
        ("{'a': body} == {'a': 1}", true),
        ("body is odd", true),
        ("body is sameas(true)", false),
        ("({'a': body == 1}.a if body is not none else false)", true),
        ("[body] | select('==', 1) | list | length == 1", true),
    ] {
        let source = format!("{{% if {condition} %}}true{{% else %}}false{{% endif %}}");
        assert_eq!(
            render(&source, 1),
            Some(of_number.to_string()),
            "{condition}"
        );
        assert_eq!(render(&source, "1"), None, "{condition}");
    }

    let fitting = "[{{body=='1'}}, {{ body in [1, '2'] }}, {{ body.a == 1 }}, {{ '1' in body }}]";
    assert_eq!(
        render(fitting, "1").as_deref(),
        Some("[true, false, false, true]")
    );
}

#[test]
fn a_loop_over_a_missing_value_fails() {
    for (list, expected) in [
        ("body.a.b", None),
        ("body['a'] | sort if it > 1", None),
        ("body.a | default([1])", Some("1")),
        ("body.a or [1]", Some("1")),
        ("body if it in [2]", Some("2")),
        ("body | reverse recursive", Some("21")),
    ] {
        let source = format!("{{% for it in {list} %}}{{{{ it }}}}{{% endfor %}}");
        assert_eq!(render(&source, vec![1, 2]).as_deref(), expected, "{list}");
    }
}

#[test]
fn the_bytes_of_a_body_are_what_its_label_says() {
    let written = |source: &str, content_type, value: &str| {
        let template = compile(source, content_type).expect("a valid template");
        let rendered = template.render(Value::from_pairs([("body", value)]), 10_000);
        rendered.map(|it| template.charset.encode(it.text))
    };

    let (element, form) = ("{# A name. #}\n<a>{{ body }}</a>", "a={{ body }}");
    let latin_form = "application/x-www-form-urlencoded; charset=latin1";
    for (source, content_type, value, expected) in [
        (
            element,
            "text/xml; charset=ISO-8859-1",
            "é€",
            &b"<?xml version=\"1.0\" encoding=\"ISO-8859-1\"?><a>\xe9&#8364;</a>"[..],
        ),
        (
            element,
            "text/xml; charset=windows-1252",
            "é€",
            b"<?xml version=\"1.0\" encoding=\"windows-1252\"?><a>\xe9\x80</a>",
        ),
        (
            element,
            "text/xml; charset=Shift_JIS",
            "東é",
            b"<?xml version=\"1.0\" encoding=\"Shift_JIS\"?><a>\x93\x8c&#233;</a>",
        ),
        (
            "<a/>",
            "text/xml; charset=utf-16",
            "",
            b"\xff\xfe<\0a\0/\0>\0",
        ),
        (
            "<?xml\nversion='1.0'?><a>{{ body }}</a>",
            "text/xml; charset=Shift_JIS",
            "¥",
            b"<?xml\nversion='1.0' encoding=\"Shift_JIS\"?><a>&#165;</a>",
        ),
        (
            "<a><![CDATA[<?xml encoding='latin1'?>]]>{{ body }}</a>",
            "text/xml",
            "é",
            "<a><![CDATA[<?xml encoding='latin1'?>]]>é</a>".as_bytes(),
        ),
        ("<a>&#{{ body }};</a>", "text/xml", "66", b"<a>&#66;</a>"),
        (form, latin_form, "é", b"a=%E9"),
    ] {
        assert_eq!(
            written(source, content_type, value),
            Ok(expected.into()),
            "{content_type}"
        );
    }
    assert_eq!(
        written(form, latin_form, "東"),
        Err(TemplateFailure::Character)
    );
}

#[test]
fn xml_that_cannot_be_right_is_a_mistake() {
    for (source, content_type, expected) in [
        ("<a>{{ body }}</b>", "text/xml", "well-formed"),
        ("<s:a/>", "text/xml", "well-formed"),
        ("<a/>", "text/xml; charset=ebcdic", "cannot write"),
        ("<a>€</a>", "text/xml; charset=latin1", "has no `€`"),
        (
            "<?xml version='1.0' encoding='latin1'?><a/>",
            "text/xml; charset=utf-8",
            "different",
        ),
    ] {
        let mistakes = compile(source, content_type).expect_err("it is wrong");
        assert!(
            mistakes[0].message.contains(expected),
            "{}",
            mistakes[0].message
        );
    }
}

#[test]
fn an_element_with_attributes_a_repeated_one_and_a_nil_are_no_numbers() {
    let with_attribute = Value::from_pairs([("@unit", "kg"), ("#text", "5")]);
    for body in [with_attribute, Value::from(vec!["5", "6"]), Value::from(())] {
        assert_eq!(render("{{ body < 9 }}", body), None);
    }
    assert_eq!(render("[{% for a in body %}1{% endfor %}]", "5"), None);
}

#[test]
fn only_an_object_or_a_list_with_text_cannot_be_compared_with_one_value() {
    let with_attribute = Value::from_pairs([("@unit", "kg"), ("#text", "5")]);
    for body in [with_attribute, Value::from(vec!["5", "6"])] {
        assert_eq!(render("{{ body != '5' }}", body), None);
    }

    let object = Value::from_pairs([("a", "1")]);
    let rendered = render("{{ body != false and body != '' }}", object);
    assert_eq!(rendered.as_deref(), Some("true"));
}

#[test]
fn a_comment_reads_no_header() {
    let source = "{# The headers we need. #}{{ headers['x-shop'] }}";
    let template = compile(source, "application/json").expect("a valid template");
    assert_eq!(template.read_members("headers"), Some(vec!["x-shop"]));
}
