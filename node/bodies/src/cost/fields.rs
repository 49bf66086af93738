//! Extracts the numbers that make up a request's cost from streamed JSON. It buffers one name or
//! number at a time, and keeps one nesting level for each step of a JSON path.
//!
//! It does not validate the JSON. If the paths of one number yield several values, the last value
//! above zero counts: streams repeat running totals, and some end with zeros for what they have
//! already reported.

use super::{BYTES_PER_TOKEN, Reported, StoredWork, parse_cost};
use cluster::stable_hash;
use config::{
    COST_PATH_NAME_MAX, COST_PATHS_MAX, CostFields, CostSource, JsonPath, JsonStep, ModelSign,
    ReportedCost,
};
use std::sync::Arc;

/// The most bytes kept of a JSON name or value: enough for the longest name with an escape for each
/// byte.
const WORD_MAX: usize = 6 * COST_PATH_NAME_MAX;

/// A set of the JSON paths at which a response may report its cost: one bit for each, in the order
/// of [`paths`].
type PathSet = u64;
const _: () = assert!(COST_PATHS_MAX <= PathSet::BITS as usize);

pub(super) struct FieldReader {
    settings: Arc<ReportedCost>,
    /// The number found in the response for each term of the request's cost, or `Err` if none of
    /// the term's values was a valid number.
    terms: Vec<Option<Result<u64, ()>>>,
    /// The largest token count that the LLM's response has reported, either as a total or as the
    /// sum of the counts for the request's steps within one streamed event.
    total: Option<u64>,
    steps: u64,
    batch_results: Option<u64>,
    stored: StoredWork,
    uncounted_tokens: u64,
    /// Whether the current event of the LLM's response stream has reported a token count. No tokens
    /// are then estimated for the generated text in the rest of the event.
    has_count: bool,
    /// The open JSON objects and arrays that lie on the JSON path of a cost field.
    levels: Vec<Level>,
    /// The number of open JSON objects and arrays, nested within those in `levels`, that are
    /// skipped because no field that reports the request's cost is inside them.
    skipped: u64,
    /// Among the JSON paths at which the response may report the request's cost, those that lead to
    /// or through the next value.
    next: PathSet,
    expects_name: bool,
    token: Token,
    /// The first bytes of the current JSON name or value, if it matters for the request's cost.
    word: Vec<u8>,
    /// The whole length of the current JSON name or value.
    length: u64,
}

#[derive(Clone, Copy)]
struct Level {
    paths: PathSet,
    is_object: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    None,
    Text,
    /// The reader is inside a JSON string, right after a backslash.
    Escape,
    /// The reader is inside an unquoted JSON value: a number, `true`, `false` or `null`.
    Bare,
}

impl FieldReader {
    pub(super) fn new(settings: Arc<ReportedCost>) -> Self {
        Self {
            terms: vec![None; fields(&settings).terms.len()],
            settings,
            total: None,
            steps: 0,
            batch_results: None,
            stored: StoredWork::default(),
            uncounted_tokens: 0,
            has_count: false,
            levels: Vec::new(),
            skipped: 0,
            next: PathSet::MAX,
            expects_name: false,
            token: Token::None,
            word: Vec::new(),
            length: 0,
        }
    }

    pub(super) fn reported(&self) -> Reported {
        let sum = self
            .terms
            .iter()
            .flatten()
            .flatten()
            .copied()
            .reduce(u64::saturating_add)
            .max(self.total)
            .max(self.batch_results);

        Reported {
            sum,
            has_invalid: self.terms.contains(&Some(Err(()))),
            uncounted_tokens: self.uncounted_tokens,
            stored: self.stored,
        }
    }

    /// Resets the parser to expect a new JSON value, whatever was left open, so that a damaged
    /// event of a stream does not hide later ones.
    pub(super) fn start_over(&mut self) {
        self.levels.clear();
        self.skipped = 0;
        self.next = PathSet::MAX;
        self.expects_name = false;
        self.token = Token::None;
    }

    pub(super) fn read(&mut self, mut bytes: &[u8]) {
        while let [first, rest @ ..] = bytes {
            bytes = match self.token {
                Token::Text => self.read_text(bytes),
                Token::Escape => {
                    self.keep(&[*first]);
                    self.token = Token::Text;
                    rest
                }
                Token::Bare if is_bare(*first) => {
                    self.keep(&[*first]);
                    rest
                }
                Token::Bare => {
                    self.end_word();
                    bytes
                }
                Token::None => {
                    self.read_between(*first);
                    rest
                }
            };
        }
    }

    fn read_text<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let (plain, rest) =
            bytes.split_at(memchr::memchr3(b'"', b'\\', b'\n', bytes).unwrap_or(bytes.len()));
        self.keep(plain);

        match rest.first() {
            None => return rest,
            Some(b'"') => self.end_word(),
            Some(b'\\') => {
                self.keep(b"\\");
                self.token = Token::Escape;
            }
            // No text has a line break, so this line of a stream was cut off.
            Some(_) => self.start_over(),
        }

        &rest[1..]
    }

    fn read_between(&mut self, byte: u8) {
        match byte {
            b'"' => self.begin_word(Token::Text),
            b'{' | b'[' => self.open(byte == b'{'),
            b'}' | b']' => {
                if self.skipped > 0 {
                    self.skipped -= 1;
                } else {
                    self.levels.pop();
                }

                self.next = if self.levels.is_empty() && self.skipped == 0 {
                    PathSet::MAX
                } else {
                    0
                };

                self.expects_name = false;
            }
            b',' if self.skipped == 0 => self.begin_entry(),
            _ if is_bare(byte) => {
                self.begin_word(Token::Bare);
                self.keep(&[byte]);
            }
            _ => {}
        }
    }

    fn open(&mut self, is_object: bool) {
        let depth = self.levels.len();
        if depth == 0 {
            self.steps = 0;
        }

        self.has_count &= self.skipped > 0 || self.levels.iter().any(|level| level.is_object);
        let paths = self.select(self.next, |path| {
            path.0
                .get(depth)
                .is_some_and(|step| (*step == JsonStep::Each) != is_object)
        });

        if paths == 0 {
            self.skipped += 1;
            self.next = 0;
            self.expects_name = false;
        } else {
            self.levels.push(Level { paths, is_object });
            self.begin_entry();
        }
    }

    fn begin_entry(&mut self) {
        if let Some(Level { paths, is_object }) = self.levels.last() {
            (self.next, self.expects_name) = (if *is_object { 0 } else { *paths }, *is_object);
        }
    }

    fn begin_word(&mut self, token: Token) {
        self.word.clear();
        (self.token, self.length) = (token, 0);
    }

    fn keep(&mut self, bytes: &[u8]) {
        if self.expects_name || self.next != 0 {
            self.length += bytes.len() as u64;
            self.word
                .extend_from_slice(&bytes[..bytes.len().min(WORD_MAX - self.word.len())]);
        }
    }

    fn end_word(&mut self) {
        let is_text = std::mem::replace(&mut self.token, Token::None) == Token::Text;
        let Some(level) = self.levels.last().copied() else {
            return;
        };

        if std::mem::take(&mut self.expects_name) {
            self.next = self.follow_name(level.paths);
        } else if self.next != 0 {
            self.take_value(is_text);
            self.next = 0;
        }
    }

    fn follow_name(&self, paths: PathSet) -> PathSet {
        let unescaped = self.word.contains(&b'\\').then(|| {
            serde_json::from_slice::<String>(&[b"\"", &self.word[..], b"\""].concat()).ok()
        });
        let name = unescaped
            .as_ref()
            .and_then(Option::as_ref)
            .map_or(&self.word[..], String::as_bytes);
        self.select(paths, |path| match &path.0[self.levels.len() - 1] {
            JsonStep::Name(wanted) => wanted.as_bytes() == name,
            _ => true,
        })
    }

    fn take_value(&mut self, is_text: bool) {
        if !is_text && self.word == b"null" {
            return;
        }

        let ending = self.select(self.next, |path| path.0.len() == self.levels.len());
        let settings = Arc::clone(&self.settings);
        for (_, (meaning, _)) in paths(&settings)
            .enumerate()
            .filter(|(index, _)| ending >> index & 1 == 1)
        {
            // JSON of Protocol Buffers has large numbers in quotes.
            let number = || {
                if self.length == self.word.len() as u64 {
                    parse_cost(&self.word)
                } else {
                    None
                }
            };

            let is_news = match meaning {
                Ok(term) => match (number(), self.terms[term]) {
                    (Some(number @ 1..), before) => {
                        (
                            self.terms[term] = Some(Ok(number)),
                            before != Some(Ok(number)),
                        )
                            .1
                    }
                    (_, Some(Ok(1..))) => false,
                    (number, _) => (self.terms[term] = Some(number.ok_or(())), false).1,
                },
                Err(sign) => self.take_sign(sign, number(), is_text),
            };

            // A count that stays the same, as that of the prompt alone, does not cover the text
            // beside it.
            if is_news {
                self.uncounted_tokens = 0;
                self.has_count = true;
            }
        }
    }

    /// Records a field of an LLM's response that bears on its cost. Returns whether the reported
    /// token count has grown.
    fn take_sign(&mut self, sign: ModelSign, number: Option<u64>, is_text: bool) -> bool {
        let before = (self.total.unwrap_or(0), self.batch_results);
        match sign {
            ModelSign::Total => self.total = self.total.max(number),
            ModelSign::Step => {
                self.steps = self.steps.saturating_add(number.unwrap_or(0));
                self.total = self.total.max(Some(self.steps));
            }
            ModelSign::BatchResult => {
                self.batch_results = Some(
                    self.batch_results
                        .unwrap_or(0)
                        .saturating_add(number.unwrap_or(0)),
                );
                self.stored.is_background = true;
            }
            ModelSign::Text if is_text && !self.has_count => {
                self.uncounted_tokens += self.length.div_ceil(BYTES_PER_TOKEN)
            }
            ModelSign::Text => {}
            ModelSign::Id => {
                self.stored.id = self.stored.id.or_else(|| Some(stable_hash(&[&self.word])))
            }
            ModelSign::Background => {
                self.stored.is_background |= matches!(&*self.word, b"true" | b"batch")
            }
            ModelSign::Status => {
                self.stored.is_unfinished =
                    matches!(&*self.word, b"queued" | b"in_progress" | b"validating")
            }
        }

        before != (self.total.unwrap_or(0), self.batch_results)
    }

    fn select(&self, among: PathSet, is_wanted: impl Fn(&JsonPath) -> bool) -> PathSet {
        if among == 0 {
            return 0;
        }

        let wanted = paths(&self.settings)
            .enumerate()
            .filter(|(index, (_, path))| among >> index & 1 == 1 && is_wanted(path));
        wanted.fold(0, |set, (index, _)| set | 1 << index)
    }
}

fn fields(settings: &ReportedCost) -> &CostFields {
    let CostSource::Json(fields) = &settings.source else {
        unreachable!("a body is read only for a cost in JSON")
    };
    fields
}

/// Lists the JSON paths to look for in a response. Each comes with the index of its term in the
/// request's cost, or else with what it means in an LLM's response, such as the token total or the
/// job id.
fn paths(settings: &ReportedCost) -> impl Iterator<Item = (Result<usize, ModelSign>, &JsonPath)> {
    let CostFields { terms, signs, .. } = fields(settings);
    let numbers = terms
        .iter()
        .enumerate()
        .flat_map(|(term, paths)| paths.iter().map(move |path| (Ok(term), path)));
    numbers.chain(signs.iter().map(|(sign, path)| (Err(*sign), path)))
}

fn is_bare(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.')
}
