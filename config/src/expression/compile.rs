//! Parses an expression, checks its names and types, and prepares its tree for evaluation.
//!
//! The cost of an evaluation is limited by counting the size of each input and loop variable
//! whenever it is read. No function's result is larger than a fixed multiple of its arguments, and
//! results that can be larger than the arguments are counted as well.

use super::{
    DEPTH_MAX, Expression, Input, InputForm, InputRead, LENGTH_MAX, Wanted,
    digests::{self, Encoding, KeyReference},
    input::{GROUPS, PLAIN},
    library::{self, LIBRARY, Pattern, ROOT},
    value_type::{self, ValueType},
};
use crate::{
    SourceLocation,
    problem::{PatternError, codes},
    spelling::closest_match,
};
use cel::{
    IdedExpr, ParseErrors,
    common::ast::{
        CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, SourceInfo, operators,
    },
};
use std::ops::Range;

/// The functions whose cost is the product of the lengths of their strings, and the longest string
/// argument that they accept.
const MULTIPLYING: [&str; 4] = ["replace", "join", "indexOf", "lastIndexOf"];
const FACTOR_MAX: usize = 64;

/// The maximum size of a compiled regular expression, in bytes.
const PATTERN_SIZE_MAX: usize = 1 << 20;

/// The accumulator variable in which CEL's standard macros, such as `all` and `map`, collect their
/// result.
const RESULT: &str = "@result";

#[rustfmt::skip]
const COMMON_FUNCTIONS: [&str; 20] = [
    "startsWith", "endsWith", "contains", "matches", "size", "lowerAscii", "upperAscii", "trim",
    "split", "join", "replace", "substring", "int", "string", "orValue", "exists", "all", "cidr",
    "containsIP", "has",
];

/// The functions that say where the key of an HMAC is.
const KEY_SOURCES: [&str; 3] = ["env", "file", "key_vault"];
const KEY_HELP: &str = "use hmac.sha256(env('NAME'), text) or hmac.sha256(file('/path'), text)";

type Checked = Result<ValueType, PatternError>;

impl Expression {
    pub fn compile(
        text: &str,
        wanted: Wanted,
        is_masked: bool,
        place: SourceLocation,
    ) -> Result<Self, PatternError> {
        let all = 0..text.len();
        if text.len() > LENGTH_MAX {
            let help = "split it into a list of expressions, or move the logic to a processor";
            return Err(PatternError::new(
                codes::BAD_EXPRESSION,
                all,
                format!("the expression is longer than {LENGTH_MAX} bytes"),
                help,
            ));
        }

        let parser = LIBRARY
            .parser()
            .enable_ident_escape_syntax(true)
            .max_recursion_depth(DEPTH_MAX);
        let (mut tree, source) = parser
            .parse_with_source_info(text)
            .map_err(|errors| syntax_error(text, &errors, is_masked))?;
        let mut compiler = Compiler {
            text,
            source,
            reads: Vec::new(),
            patterns: Vec::new(),
            keys: Vec::new(),
            locals: Vec::new(),
            depth: 0,
        };

        let found = compiler.check(&mut tree)?;
        let inner = if let ValueType::Optional(inner) = &found {
            inner
        } else {
            &found
        };

        let (fits, message, help) = match wanted {
            Wanted::Condition => (
                found.may_be(&["bool"]),
                "a condition must evaluate to true or false",
                "add a comparison, for example … == 'a'",
            ),
            Wanted::Text => {
                let fits = inner.may_be(&["string", "int", "uint", "double", "bool", "null_type"]);
                (
                    fits,
                    "the expression must evaluate to a string, number or boolean",
                    "convert the value to a string, for example with .join(',') or string(…)",
                )
            }
        };

        if !fits {
            return Err(PatternError::new(
                codes::EXPRESSION_TYPE,
                all,
                format!("{message}, got {found}"),
                help,
            ));
        }

        Ok(Self {
            text: text.into(),
            is_masked,
            is_optional: matches!(found, ValueType::Optional(_)),
            tree,
            reads: compiler.reads,
            patterns: compiler.patterns,
            key_references: compiler.keys,
            keys: Vec::new(),
            place,
        })
    }
}

/// If the syntax node reads a member by its name, returns what it is a member of, the name, and the
/// form of the read.
fn member_access(expr: &Expr) -> Option<(&IdedExpr, &str, InputForm)> {
    Some(match expr {
        Expr::Select(select) => (
            &*select.operand,
            &*select.field,
            if select.test {
                InputForm::Presence
            } else {
                InputForm::Value
            },
        ),
        Expr::Call(CallExpr {
            func_name,
            target: None,
            args,
        }) => match (&**func_name, &args[..]) {
            (operators::INDEX, [group, name]) => (group, literal_text(name)?, InputForm::Value),
            (operators::OPT_INDEX | operators::OPT_SELECT, [group, name]) => {
                (group, literal_text(name)?, InputForm::Optional)
            }
            (operators::IN | library::AMONG, [name, group]) => {
                (group, literal_text(name)?, InputForm::Presence)
            }
            _ => return None,
        },
        _ => return None,
    })
}

fn syntax_error(text: &str, errors: &ParseErrors, is_masked: bool) -> PatternError {
    let (detail, (line, column)) = errors
        .errors
        .first()
        .map_or(("", (0, 0)), |error| (&*error.msg, error.pos));
    let before: usize = text
        .split_inclusive('\n')
        .take(usize::try_from(line - 1).unwrap_or(0))
        .map(str::len)
        .sum();

    let at = text[before..]
        .char_indices()
        .nth(usize::try_from(column - 1).unwrap_or(0));
    let range = at.map_or(0..text.len(), |(at, found)| {
        before + at..before + at + found.len_utf8()
    });

    let is_too_deep = detail.to_ascii_lowercase().contains("recursion");
    let help = if detail.contains("has()") {
        "use has(query.name), or 'x-name' in headers for a name that contains a hyphen"
    } else if is_too_deep {
        "the expression is nested too deeply; split it into a list of expressions"
    } else {
        "use CEL syntax, with ==, !=, &&, ||, ! and quoted strings, for example method == 'GET' && \
         has(query.id)"
    };

    // The parser lists all tokens that could follow.
    let detail = detail
        .trim_start_matches("Syntax error: ")
        .split(" expecting ")
        .next()
        .unwrap_or_default();
    let detail = if is_masked || is_too_deep || detail.is_empty() {
        String::new()
    } else {
        format!(": {}", detail.escape_debug()).replace("\\'", "'")
    };

    PatternError::new(
        codes::BAD_EXPRESSION,
        range,
        format!("cannot parse the expression{detail}"),
        help,
    )
}

struct Compiler<'t> {
    text: &'t str,
    source: SourceInfo,
    reads: Vec<InputRead>,
    patterns: Vec<Pattern>,
    keys: Vec<KeyReference>,
    /// The variables of the loops around the current node, the innermost last.
    locals: Vec<(String, ValueType)>,
    depth: u16,
}

impl Compiler<'_> {
    fn range(&self, id: u64) -> Range<usize> {
        let range = self
            .source
            .offset_for(id)
            .map(|(first, last)| first as usize..last as usize + 1);
        range
            .filter(|range| self.text.get(range.clone()).is_some())
            .unwrap_or(0..self.text.len())
    }

    fn error<T>(
        &self,
        code: &'static str,
        id: u64,
        message: String,
        help: impl Into<String>,
    ) -> Result<T, PatternError> {
        Err(PatternError::new(
            code,
            self.range(id),
            message,
            help.into(),
        ))
    }

    fn local(&self, name: &str) -> Option<&ValueType> {
        self.locals
            .iter()
            .rfind(|(own, _)| own == name)
            .map(|(_, found)| found)
    }

    fn check(&mut self, node: &mut IdedExpr) -> Checked {
        if self.depth == 2 * DEPTH_MAX {
            return self.error(
                codes::BAD_EXPRESSION,
                node.id,
                "this expression is nested too deeply".into(),
                "split it into a list of expressions",
            );
        }

        self.depth += 1;
        let found = self.check_node(node);
        self.depth -= 1;
        self.note_step(&node.expr);

        found
    }

    /// If a checked node selects a field of a lookup, adds that to the steps of its read.
    fn note_step(&mut self, expr: &Expr) -> Option<()> {
        let (mut of, name, form) = member_access(expr)?;
        while let Some((outer, ..)) = member_access(&of.expr) {
            of = outer;
        }
        let Expr::Ident(input) = &of.expr else {
            return None;
        };

        let number: usize = input.strip_prefix(library::INPUT)?.parse().ok()?;
        let read = self.reads.get_mut(number)?;
        if matches!(read.input, Input::Lookup(_)) {
            read.steps.push(name.into());
            // A test for presence needs nothing of the field, so any one member of it will do.
            read.steps
                .extend((form == InputForm::Presence).then(Box::default));
        }
        Some(())
    }

    fn check_node(&mut self, node: &mut IdedExpr) -> Checked {
        let id = node.id;
        if let Some((group, name, form)) = self.member_read(&node.expr) {
            let (Expr::Ident(group_name), at) = (&group.expr, group.id) else {
                unreachable!("a group is a name")
            };

            return match Input::member(group_name, name) {
                Ok(input) => Ok(self.read(node, input, form, at)),
                Err(help) => self.error(
                    codes::EXPRESSION_NAME,
                    at,
                    format!("`{group_name}` has no member `{name}`"),
                    help,
                ),
            };
        }

        match &mut node.expr {
            Expr::Literal(literal) => Ok(ValueType::from_type(literal.to_val().get_type())),
            Expr::Ident(name) => {
                let name = name.clone();
                self.check_name(node, &name)
            }
            Expr::Select(select) => {
                let of = self.check(&mut select.operand)?;
                match of.indexed(&ValueType::named("string")) {
                    Some(_) if select.test => Ok(ValueType::named("bool")),
                    Some(found) => Ok(found),
                    None => self.error(
                        codes::EXPRESSION_TYPE,
                        id,
                        format!("{of} has no member `{}`", select.field),
                        "add parentheses to call a function",
                    ),
                }
            }
            Expr::List(list) => {
                let entries = list
                    .elements
                    .iter_mut()
                    .map(|entry| self.check(entry))
                    .collect::<Result<Vec<_>, _>>()?;
                let entry = if list.optional_indices.is_empty() {
                    entries.into_iter().reduce(ValueType::or)
                } else {
                    None
                };

                Ok(ValueType::List(Box::new(entry.unwrap_or(ValueType::Any))))
            }
            Expr::Map(map) => {
                for entry in &mut map.entries {
                    if let EntryExpr::MapEntry(entry) = &mut entry.expr {
                        self.check(&mut entry.key)?;
                        self.check(&mut entry.value)?;
                    }
                }

                Ok(ValueType::named("map"))
            }
            Expr::Comprehension(each) => self.check_loop(each, id),
            Expr::Call(_) => self.check_call(node),
            Expr::Struct(_) | Expr::Unspecified => self.error(
                codes::BAD_EXPRESSION,
                id,
                "protobuf messages are not supported in expressions".into(),
                "use a map instead, for example {'a': 1}",
            ),
        }
    }

    /// If the syntax node reads a member of the request, as in `query.a`, returns the group
    /// (`query`), the member's name, and the form of the read: value, optional or presence test.
    fn member_read<'e>(&self, expr: &'e Expr) -> Option<(&'e IdedExpr, &'e str, InputForm)> {
        let (group, name, form) = member_access(expr)?;
        matches!(
            &group.expr,
            Expr::Ident(it) if GROUPS.contains(&&**it) && self.local(it).is_none()
        )
        .then_some((group, name, form))
    }

    fn read(&mut self, node: &mut IdedExpr, input: Input, form: InputForm, at: u64) -> ValueType {
        let found = match input {
            Input::Claim(_) | Input::Lookup(_) => ValueType::Any,
            Input::Now => ValueType::named("int"),
            Input::Scopes | Input::Roles => ValueType::List(Box::new(ValueType::named("string"))),
            _ => ValueType::named("string"),
        };

        node.expr = Expr::Ident(format!("{}{}", library::INPUT, self.reads.len()));
        self.reads.push(InputRead {
            input,
            form,
            // As in `note_step`.
            steps: Vec::from_iter((form == InputForm::Presence).then(Box::default)),
            range: self.range(at),
        });

        match form {
            InputForm::Value => found,
            InputForm::Presence => ValueType::named("bool"),
            InputForm::Optional => ValueType::Optional(Box::new(found)),
        }
    }

    fn check_name(&mut self, node: &mut IdedExpr, name: &str) -> Checked {
        if let Some(found) = self.local(name).cloned() {
            if name != RESULT {
                count_size(node);
            }
            return Ok(found);
        }

        if let Some(input) = Input::named(name) {
            return Ok(self.read(node, input, InputForm::Value, node.id));
        }
        if LIBRARY.types().find_type(name).is_some() {
            return Ok(ValueType::named("type"));
        }

        if GROUPS.contains(&name) {
            let whole = if name == "path" {
                "; use url_path for the full path"
            } else {
                ""
            };

            let help = format!("use {name}.name, {name}['a-name'] or 'a-name' in {name}{whole}");
            return self.error(
                codes::EXPRESSION_NAME,
                node.id,
                format!("`{name}` cannot be used as a value; access one of its entries by name"),
                help,
            );
        }

        let plain = PLAIN.map(|(name, _)| name);
        let near = closest_match(name, plain.into_iter().chain(GROUPS))
            .map(|near| format!("; did you mean `{near}`?"))
            .unwrap_or_default();
        let help = format!(
            "available variables: {}; available maps: {}; string literals must be quoted",
            plain.join(", "),
            GROUPS.join(", ")
        );

        self.error(
            codes::EXPRESSION_NAME,
            node.id,
            format!("unknown variable `{name}`{near}"),
            help,
        )
    }

    fn check_loop(&mut self, each: &mut ComprehensionExpr, id: u64) -> Checked {
        let range = self.check(&mut each.iter_range)?;
        let Some(entry) = range.entry() else {
            return self.error(
                codes::EXPRESSION_TYPE,
                id,
                format!("cannot iterate over {range}"),
                "use .split(',') to turn a string into a list",
            );
        };

        let start = self.check(&mut each.accu_init)?;
        let outer = self.locals.len();
        self.locals.extend([
            (each.accu_var.clone(), start),
            (each.iter_var.clone(), entry),
        ]);

        self.check(&mut each.loop_cond)?;
        self.check(&mut each.loop_step)?;
        self.locals.pop();
        let result = self.check(&mut each.result);
        self.locals.truncate(outer);

        result
    }

    fn check_call(&mut self, node: &mut IdedExpr) -> Checked {
        let (id, Expr::Call(call)) = (node.id, &mut node.expr) else {
            unreachable!("it is a call")
        };

        if let Some(Expr::Ident(space)) = call.target.as_deref().map(|target| &target.expr)
            && LIBRARY
                .function(&format!("{space}.{}", call.func_name))
                .is_some()
        {
            (call.func_name, call.target) = (format!("{space}.{}", call.func_name), None);
        }

        let name = call.func_name.clone();
        let is_member = call.target.is_some();
        if MULTIPLYING.contains(&&*name) || ["cidr", "ip"].contains(&&*name) {
            self.check_fixed_arguments(call, id)?;
        }

        let mut args = Vec::new();
        let mut unchecked = call.target.as_deref_mut().into_iter().chain(&mut call.args);
        if digests::KEYED.contains(&&*name)
            && let Some(key) = unchecked.next()
        {
            args.push(self.check_key(key)?);
        }
        for arg in unchecked {
            args.push(self.check(arg)?);
        }

        if !is_member && name.starts_with(['_', '!', '-', '@']) {
            if args.iter().any(ValueType::is_open) {
                compare_strictly(call);
            }
            return value_type::from_operator(&name, &args)
                .map_or_else(|| self.wrong_operands(&name, &args, id), Ok);
        }

        if name == "matches" {
            return self.check_matches(call, &args, id);
        }

        match value_type::from_function(&name, is_member, &args) {
            // A text of a few bytes can ask `format` for a billion digits.
            Ok(_) if name == "format" => self.error(
                codes::EXPRESSION_NAME,
                id,
                "the `format` function is not supported".into(),
                "concatenate strings with + instead",
            ),
            Ok(found) => {
                if MULTIPLYING.contains(&&*name)
                    || digests::GROWING.contains(&&*name)
                    || ["split", "strings.quote"].contains(&&*name)
                {
                    count_size(node);
                }
                Ok(found)
            }
            Err(_) if KEY_SOURCES.contains(&&*name) => self.error(
                codes::EXPRESSION_NAME,
                id,
                format!("`{name}` can only name the key of `hmac.sha256` or `hmac.verify`"),
                KEY_HELP,
            ),
            Err(forms) if forms.is_empty() => {
                let near = closest_match(&name, COMMON_FUNCTIONS)
                    .map(|near| format!("; did you mean `{near}`?"))
                    .unwrap_or_default();
                let help = format!("common functions: {}", COMMON_FUNCTIONS.join(", "));
                self.error(
                    codes::EXPRESSION_NAME,
                    id,
                    format!("no function `{name}` accepts these arguments{near}"),
                    help,
                )
            }
            Err(forms) => {
                let message = format!(
                    "no matching overload for {}",
                    value_type::call_text(&name, is_member, &args)
                );
                self.error(
                    codes::EXPRESSION_TYPE,
                    id,
                    message,
                    format!("available overloads: {}", forms.join(", ")),
                )
            }
        }
    }

    /// Replaces the first argument of a function of `hmac` by the identifier of its key.
    fn check_key(&mut self, node: &mut IdedExpr) -> Checked {
        let mut written = &*node;
        let mut encoding = None;
        if let Expr::Call(call) = &node.expr
            && let ("decode", Some(target), [inner]) =
                (&*call.func_name, &call.target, &call.args[..])
            && let Expr::Ident(namespace) = &target.expr
            && let Some(named) = Encoding::for_namespace(namespace)
        {
            (written, encoding) = (inner, Some(named));
        }

        if let Expr::Call(call) = &written.expr
            && let (None, [name]) = (&call.target, &call.args[..])
            && KEY_SOURCES.contains(&&*call.func_name)
            && let Some(text) = literal_text(name)
        {
            self.keys.push(KeyReference {
                source: call.func_name.clone(),
                name: text.into(),
                encoding,
                range: self.range(name.id),
            });
            node.expr = Expr::Ident(format!("{}{}", library::KEY, self.keys.len() - 1));
            return Ok(ValueType::Any);
        }

        let message = "the key of an HMAC is a secret and must not be stored inline in the \
                       configuration";
        self.error(codes::SECRET_IN_FILE, node.id, message.into(), KEY_HELP)
    }

    fn wrong_operands(&self, name: &str, args: &[ValueType], id: u64) -> Checked {
        let sign = name.replace(['_', '@'], "");
        let args = args.iter().map(ValueType::to_string).collect::<Vec<_>>();
        let help = "headers, parameters, cookies and captures are strings; use int(…) or \
                    string(…) to convert both operands to the same type";
        self.error(
            codes::EXPRESSION_TYPE,
            id,
            format!("cannot apply `{sign}` to {}", args.join(" and ")),
            help,
        )
    }

    fn check_fixed_arguments(&self, call: &CallExpr, id: u64) -> Result<(), PatternError> {
        let name = &call.func_name;
        if MULTIPLYING.contains(&&**name) {
            let texts = call.args.iter().take(if name == "replace" { 2 } else { 1 });
            if !texts
                .map(literal_text)
                .all(|text| text.is_some_and(|text| text.len() <= FACTOR_MAX))
            {
                let message = format!(
                    "the string arguments of `{name}` must be quoted literals of up to \
                     {FACTOR_MAX} bytes"
                );
                return self.error(
                    codes::BAD_EXPRESSION,
                    id,
                    message,
                    "pass a short literal such as ',' instead of a variable; to search for a \
                     variable or a longer string, use `contains` or `split`",
                );
            }
        } else if let ([address], None) = (&call.args[..], &call.target)
            && literal_text(address).is_some()
            && cel::Value::resolve_val(
                &IdedExpr {
                    id,
                    expr: Expr::Call(call.clone()),
                },
                &ROOT,
            )
            .is_err()
        {
            let help = "use cidr('10.0.0.0/8') for a network and ip('10.0.0.1') for an address";
            return self.error(
                codes::BAD_EXPRESSION,
                address.id,
                format!("invalid argument for `{name}`"),
                help,
            );
        }

        Ok(())
    }

    fn check_matches(&mut self, call: &mut CallExpr, args: &[ValueType], id: u64) -> Checked {
        let last = call.args.pop();
        let written = if args.len() == 2 && args[0].may_be(&["string"]) {
            last
        } else {
            None
        };

        let Some((at, pattern)) = written
            .as_ref()
            .and_then(|written| Some((written.id, literal_text(written)?)))
        else {
            let message =
                "`matches` requires a string and a literal regular expression".to_string();
            return self.error(
                codes::EXPRESSION_TYPE,
                id,
                message,
                "use, for example, url_path.matches('^/a/[0-9]+$')",
            );
        };

        let regex = match regex::RegexBuilder::new(pattern)
            .size_limit(PATTERN_SIZE_MAX)
            .build()
        {
            Ok(regex) => regex,
            Err(error) => {
                let why = error
                    .to_string()
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .trim_start_matches("error: ")
                    .to_string();

                let help =
                    "use RE2 syntax, without lookaround; a raw string r'…' preserves backslashes";
                return self.error(
                    codes::BAD_REGEX,
                    at,
                    format!("invalid regular expression: {why}"),
                    help,
                );
            }
        };

        let pattern = IdedExpr {
            id,
            expr: Expr::Ident(format!("{}{}", library::PATTERN, self.patterns.len())),
        };
        self.patterns.push(Pattern(regex));

        let text = call.target.take().map(|target| *target).or(call.args.pop());
        (call.func_name, call.args) = (
            library::MATCHES.into(),
            text.into_iter().chain([pattern]).collect(),
        );

        Ok(ValueType::named("bool"))
    }
}

/// Replaces a comparison by the one that fails for a string beside a number or a boolean. All values
/// of XML are strings, so `blocked != true` would hold for `"true"`.
fn compare_strictly(call: &mut CallExpr) {
    call.func_name = match &*call.func_name {
        operators::EQUALS => library::EQUALS,
        operators::NOT_EQUALS => library::DIFFERS,
        operators::IN => library::AMONG,
        _ => return,
    }
    .into();
}

fn literal_text(node: &IdedExpr) -> Option<&str> {
    if let Expr::Literal(LiteralValue::String(text)) = &node.expr {
        Some(text.inner())
    } else {
        None
    }
}

/// Wraps a node of the syntax tree so that the size of its value counts towards the evaluation's
/// work limit.
fn count_size(node: &mut IdedExpr) {
    let work = IdedExpr {
        id: node.id,
        expr: Expr::Ident(library::WORK.into()),
    };
    node.expr = Expr::Call(CallExpr {
        func_name: library::COUNT.into(),
        target: None,
        args: vec![std::mem::take(node), work],
    });
}
