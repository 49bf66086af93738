//! Fetches protobuf definitions from an endpoint through `grpc.reflection.v1.ServerReflection`: the
//! list of its gRPC services, the files that define them, and the imports of those files.

use crate::{
    definitions::built_in_file,
    framing::{self, FrameError, MessageReader},
    message_coding::MessageCoding,
    wire::{WireValue, begin_length, end_length, last_part, next_field, write_bytes, write_key},
};
use bytes::Bytes;
use prost_reflect::Kind;
use std::collections::{BTreeMap, BTreeSet};

/// The paths of gRPC server reflection. Older services know only the second, which has the same
/// messages.
pub const REFLECTION_PATHS: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// The size limit of a gRPC server reflection response, in bytes.
pub const ANSWER_MAX: usize = 16 << 20;

/// The most rounds of server reflection calls. Each brings a further level of imports, and most
/// services send all at once.
const ROUNDS_MAX: usize = 32;

/// The package prefix of gRPC's own management services, which JSON callers do not need.
const OWN_PACKAGE: &str = "grpc.";

/// The field numbers of the gRPC server reflection requests that shoal sends.
const FILE_BY_NAME: u32 = 3;
const FILE_WITH_SYMBOL: u32 = 4;
const LIST_SERVICES: u32 = 7;

/// The field numbers of protobuf's `FileDescriptorProto` that shoal uses.
const FILE_PACKAGE: u32 = 2;
const FILE_SERVICE: u32 = 6;

/// The state of fetching definitions by server reflection. Each call sends several requests at once
/// and gets as many responses.
pub struct ReflectionDialogue {
    /// Encoded descriptors of `.proto` files by file name, with the names of their imports.
    files: BTreeMap<String, (Vec<u8>, Vec<String>)>,
    rounds: usize,
    /// The gRPC services that the configuration lists. If it lists none, those that the endpoint
    /// serves, once it has named them.
    services: Vec<String>,
}

impl ReflectionDialogue {
    pub fn new(listed: &[String]) -> Self {
        Self {
            files: BTreeMap::new(),
            rounds: 0,
            services: listed.to_vec(),
        }
    }

    /// Returns the body of the first server reflection call, which asks for the list of services.
    pub fn begin(&self) -> Bytes {
        questions([(LIST_SERVICES, "*")])
    }

    /// Reads the responses to a server reflection call, and returns the body of the next call.
    /// `None` once all files are known. `Err` says what is missing.
    pub fn answered(
        &mut self,
        answers: &[u8],
        coding: Option<MessageCoding>,
    ) -> Result<Option<Bytes>, String> {
        let mut reader = MessageReader::new(ANSWER_MAX).unpacking(coding);
        reader.push(answers);
        let (mut services, mut room) = (Vec::new(), ANSWER_MAX);
        while let Some(answer) = reader.next().map_err(unreadable)? {
            room = room
                .checked_sub(answer.len())
                .ok_or("the reflection response is too large after decompression")?;
            self.read(&answer, &mut services)
                .ok_or("the response is not a valid grpc.reflection message")??;
        }

        self.rounds += 1;
        if self.rounds == 1 {
            if let Some(name) = self.services.iter().find(|name| !services.contains(name)) {
                return Err(format!(
                    "unknown gRPC service `{name}` in `services`; the endpoint serves {}",
                    services.join(", ")
                ));
            }

            if self.services.is_empty() {
                self.services = services
                    .into_iter()
                    .filter(|name| !name.starts_with(OWN_PACKAGE))
                    .collect();
            }

            return if self.services.is_empty() {
                Err("gRPC reflection returned no services".to_string())
            } else {
                Ok(Some(questions(
                    self.services.iter().map(|name| (FILE_WITH_SYMBOL, &**name)),
                )))
            };
        }

        let missing: BTreeSet<String> = self
            .files
            .values()
            .flat_map(|(_, imports)| imports)
            .filter(|import| !self.files.contains_key(*import))
            .cloned()
            .collect();

        let mut asked = Vec::new();
        for name in &missing {
            match built_in_file(name) {
                // It imports nothing but other built-in files, which are found in the next round.
                Some(file) => self
                    .add_file(&file)
                    .ok_or("a built-in protobuf file is corrupt")?,
                None => asked.push((FILE_BY_NAME, &**name)),
            }
        }

        if missing.is_empty() {
            return Ok(None);
        }

        if self.rounds > ROUNDS_MAX {
            return Err(format!(
                "gRPC reflection did not return the imported file `{}`",
                missing.first().map_or("", |name| name)
            ));
        }

        if asked.is_empty() {
            self.answered(&[], None)
        } else {
            Ok(Some(questions(asked)))
        }
    }

    /// An encoded `google.protobuf.FileDescriptorSet` of all files, with only the services that
    /// were asked for.
    pub fn into_descriptor_set(self) -> Vec<u8> {
        let mut set = Vec::new();
        for (file, _) in self.files.values() {
            write_bytes(1, &self.without_other_services(file), &mut set);
        }
        set
    }

    fn without_other_services(&self, file: &[u8]) -> Vec<u8> {
        let package = text_of(file, FILE_PACKAGE);
        let is_wanted = |service: &[u8]| {
            let name = text_of(service, 1);
            self.services.contains(&if package.is_empty() {
                name
            } else {
                format!("{package}.{name}")
            })
        };

        let (mut kept, mut rest) = (Vec::with_capacity(file.len()), file);
        loop {
            let before = rest;
            match next_field(&mut rest) {
                Ok(Some((FILE_SERVICE, WireValue::Bytes(service)))) if !is_wanted(service) => {}
                Ok(Some(_)) => kept.extend_from_slice(&before[..before.len() - rest.len()]),
                // `add_file` has read all fields.
                Ok(None) | Err(_) => return kept,
            }
        }
    }

    /// Reads one reflection response. Returns `None` if it is malformed, and `Err` if it reports
    /// something as missing.
    fn read(&mut self, answer: &[u8], services: &mut Vec<String>) -> Option<Result<(), String>> {
        let mut rest = answer;
        while let Some((number, value)) = next_field(&mut rest).ok()? {
            let WireValue::Bytes(mut content) = value else {
                continue;
            };

            match number {
                // Files.
                4 => {
                    while let Some((1, WireValue::Bytes(file))) = next_field(&mut content).ok()? {
                        self.add_file(file)?;
                    }
                }
                // Services, each with its name.
                6 => {
                    while let Some((1, WireValue::Bytes(mut service))) =
                        next_field(&mut content).ok()?
                    {
                        if let Some((1, WireValue::Bytes(name))) = next_field(&mut service).ok()? {
                            services.push(String::from_utf8(name.to_vec()).ok()?);
                        }
                    }
                }
                // An error.
                7 => {
                    let mut what =
                        "gRPC reflection returned an error instead of the service's definitions"
                            .to_string();
                    while let Some((number, value)) = next_field(&mut content).ok()? {
                        if let (2, WireValue::Bytes(text)) = (number, value) {
                            what = String::from_utf8_lossy(text).into_owned();
                        }
                    }

                    return Some(Err(what));
                }
                _ => {}
            }
        }

        Some(Ok(()))
    }

    fn add_file(&mut self, file: &[u8]) -> Option<()> {
        let (mut name, mut imports, mut rest) = (String::new(), Vec::new(), file);
        while let Some((number, value)) = next_field(&mut rest).ok()? {
            match (number, value) {
                (1, WireValue::Bytes(text)) => name = String::from_utf8(text.to_vec()).ok()?,
                (3, WireValue::Bytes(text)) => imports.push(String::from_utf8(text.to_vec()).ok()?),
                _ => {}
            }
        }

        self.files.insert(name, (file.to_vec(), imports));
        Some(())
    }
}

/// Returns the string field `number` of an encoded protobuf message. Empty if the field is absent.
fn text_of(message: &[u8], number: u32) -> String {
    String::from_utf8_lossy(
        last_part(message, number)
            .ok()
            .flatten()
            .unwrap_or_default(),
    )
    .into_owned()
}

fn questions<'a>(asked: impl IntoIterator<Item = (u32, &'a str)>) -> Bytes {
    let mut messages = Vec::new();
    for (number, text) in asked {
        let begin = framing::begin(&mut messages);
        write_key(number, &Kind::String, &mut messages);
        let length = begin_length(&mut messages);
        messages.extend_from_slice(text.as_bytes());
        end_length(length, &mut messages);
        framing::end(begin, ANSWER_MAX, &mut messages);
    }

    messages.into()
}

/// Says why a message in the answer of a reflection service cannot be read.
fn unreadable(error: FrameError) -> &'static str {
    match error {
        FrameError::TooLarge => "a message in the reflection response is too large",
        FrameError::Compressed => {
            "the reflection response is compressed, but `grpc-encoding` is missing or unsupported"
        }
        FrameError::Damaged => "cannot decompress the reflection response",
        FrameError::Flags => "the reflection response has invalid gRPC framing",
    }
}
