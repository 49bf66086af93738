//! Reads the definitions of messages and methods: `.proto` files with their imports, or a compiled
//! descriptor set.

use crate::{
    editions::{self, EditionError},
    nesting::{self, NestingError},
    wire::parts,
};
use config::{ProtoSource, SourceLocation};
use prost::Message as _;
use prost_reflect::{DescriptorPool, MethodDescriptor, ServiceDescriptor};
use protox::{
    Compiler, Error,
    file::{ChainFileResolver, File, FileResolver, GoogleFileResolver},
};
use std::{
    collections::{BTreeMap, HashMap},
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tls::ReadFile;

/// The bundled `.proto` files, by name: common imports and the error detail types. A file of the
/// same name in `include` takes precedence.
const BUILT_IN: [(&str, &str); 6] = [
    (
        "google/api/http.proto",
        include_str!("builtin/google/api/http.proto"),
    ),
    (
        ANNOTATIONS,
        include_str!("builtin/google/api/annotations.proto"),
    ),
    (
        "google/api/httpbody.proto",
        include_str!("builtin/google/api/httpbody.proto"),
    ),
    (
        "google/api/field_behavior.proto",
        include_str!("builtin/google/api/field_behavior.proto"),
    ),
    (STATUS, include_str!("builtin/google/rpc/status.proto")),
    (
        ERROR_DETAILS,
        include_str!("builtin/google/rpc/error_details.proto"),
    ),
];
const ANNOTATIONS: &str = "google/api/annotations.proto";
const STATUS: &str = "google/rpc/status.proto";
const ERROR_DETAILS: &str = "google/rpc/error_details.proto";

/// The directory of the well-known types, of which the compiler has its own copies. Other files in
/// it are looked up like any import.
const WELL_KNOWN: &str = "google/protobuf/";

/// Why protobuf definitions cannot be used. `place` is the location in a `.proto` file, if known.
#[derive(Debug)]
pub struct DefinitionError {
    pub place: Option<SourceLocation>,
    pub message: String,
}

impl DefinitionError {
    fn in_file(path: &Path, message: String) -> Self {
        Self {
            place: Some(SourceLocation {
                file: Arc::new(path.to_path_buf()),
                line: 1,
                column: 1,
            }),
            message,
        }
    }
}

pub(super) struct Definitions {
    pub(super) pool: DescriptorPool,
    /// Where each `.proto` file was found, by the name that imports use.
    paths: HashMap<String, PathBuf>,
    /// The files that the configuration names. `None` for a descriptor set, which does not say
    /// which of its files are mere imports.
    named: Option<Vec<String>>,
}

impl Definitions {
    pub(super) fn load(source: &ProtoSource, read: ReadFile<'_>) -> Result<Self, DefinitionError> {
        match source {
            ProtoSource::Files { files, include } => {
                let mut definitions = compile(files, include, read)?;
                definitions.add_error_details();
                Ok(definitions)
            }
            ProtoSource::DescriptorSet(path) => {
                let content = read(path)
                    .map_err(|error| DefinitionError::in_file(path, unreadable(&error)))?;
                Self::decode(&content)
                    .map_err(|error| DefinitionError::in_file(path, error.message))
            }
            ProtoSource::Reflection | ProtoSource::Unknown => Err(DefinitionError {
                place: None,
                message: "the definitions must be loaded from the service through gRPC reflection"
                    .to_string(),
            }),
        }
    }

    /// Reads an encoded `google.protobuf.FileDescriptorSet`.
    pub(super) fn decode(set: &[u8]) -> Result<Self, DefinitionError> {
        let incomplete = |why: &dyn fmt::Display| {
            format!(
                "invalid or incomplete descriptor set ({why}); generate it with `protoc \
                 --include_imports -o FILE`"
            )
        };

        let failed = |message| DefinitionError {
            place: None,
            message,
        };

        let set = editions::rewrite(set).map_err(|error| match error {
            EditionError::Malformed => failed(incomplete(&"not a protobuf message")),
            EditionError::Unknown { file } => failed(format!(
                "`{file}` uses an unsupported syntax: expected proto2, proto3, or edition 2023, \
                 2024 or 2026"
            )),
        })?;
        let files = parts(&set.encoded, 1).unwrap_or_default();
        nesting::check(files.into_iter()).map_err(|error| failed(error.to_string()))?;

        let pool =
            DescriptorPool::decode(&*set.encoded).map_err(|error| failed(incomplete(&error)))?;
        let mut definitions = Self {
            pool,
            paths: HashMap::new(),
            named: None,
        };
        definitions.add_error_details();
        if set.has_option_imports {
            definitions.add_built_in(ANNOTATIONS, "google.api.HttpRule");
        }

        Ok(definitions)
    }

    /// The gRPC services that callers may reach: those that are `listed`, or else those of the
    /// configured `.proto` files. An import is there only for its types.
    pub(super) fn published(
        &self,
        listed: &[String],
    ) -> Result<Vec<ServiceDescriptor>, DefinitionError> {
        let names = || {
            self.pool
                .services()
                .map(|service| format!("`{}`", service.full_name()))
                .collect::<Vec<_>>()
                .join(", ")
        };

        let is_published = |service: &ServiceDescriptor| match listed {
            [] => self.named.as_ref().is_none_or(|named| {
                named
                    .iter()
                    .any(|name| name == service.parent_file().name())
            }),
            listed => listed.iter().any(|name| name == service.full_name()),
        };

        let published: Vec<_> = self.pool.services().filter(is_published).collect();

        // gRPC's own services, for health and reflection, are called without definitions.
        let message = match listed
            .iter()
            .filter(|name| !name.starts_with("grpc."))
            .find(|name| self.pool.get_service_by_name(name).is_none())
        {
            _ if self
                .pool
                .services()
                .all(|service| service.methods().len() == 0) =>
            {
                "no gRPC service is defined in the protobuf files".to_string()
            }
            Some(name) => format!(
                "unknown gRPC service `{name}` in `services`; defined services: {}",
                names()
            ),
            None if published.is_empty() => {
                format!(
                    "services are defined only in imported files ({}); add those files to \
                     `proto`, or list the services in `services`",
                    names()
                )
            }
            None => return Ok(published),
        };

        Err(DefinitionError {
            place: None,
            message,
        })
    }

    /// Returns the file, line and column at which a gRPC method is defined, if shoal has compiled
    /// its `.proto` file itself.
    pub(super) fn place(&self, method: &MethodDescriptor) -> Option<SourceLocation> {
        let file = method.parent_file();
        let path = self.paths.get(file.name())?;
        let locations = &file
            .file_descriptor_proto()
            .source_code_info
            .as_ref()?
            .location;

        let span = &locations
            .iter()
            .find(|location| location.path == method.path())?
            .span;
        let number = |at: usize| {
            span.get(at)
                .and_then(|number| u32::try_from(*number).ok())
                .map(|number| number + 1)
        };

        Some(SourceLocation {
            file: Arc::new(path.clone()),
            line: number(0)?,
            column: number(1)?,
        })
    }

    /// Adds `google.rpc.Status` and its error detail types to the protobuf definitions, unless they
    /// already have them.
    fn add_error_details(&mut self) {
        self.add_built_in(STATUS, "google.rpc.Status");
        self.add_built_in(ERROR_DETAILS, "google.rpc.ErrorInfo");
    }

    /// Adds the bundled `.proto` file `name` with its imports, unless the definitions already have
    /// `message`, a type from that file.
    fn add_built_in(&mut self, name: &str, message: &str) {
        if self.pool.get_message_by_name(message).is_some() {
            return;
        }

        let mut compiler = Compiler::with_file_resolver(built_in());
        let compiled = compiler
            .include_imports(true)
            .open_file(name)
            .map(|compiler| compiler.file_descriptor_set());
        let missing = compiled
            .into_iter()
            .flat_map(|set| set.file)
            .filter(|file| self.pool.get_file_by_name(file.name()).is_none());

        // If the definitions have other types of these names, theirs are used.
        let mut extended = self.pool.clone();
        if extended
            .add_file_descriptor_protos(missing.collect::<Vec<_>>())
            .is_ok()
        {
            self.pool = extended;
        }
    }
}

fn compile(
    files: &[PathBuf],
    include: &[PathBuf],
    read: ReadFile<'_>,
) -> Result<Definitions, DefinitionError> {
    let mut sources = SourceReader {
        read,
        listed: files,
        directories: include.to_vec(),
        files: HashMap::new(),
        paths: HashMap::new(),
    };
    let names = files
        .iter()
        .map(|path| sources.add_listed(path))
        .collect::<Result<Vec<_>, _>>()?;

    let SourceReader { files, paths, .. } = sources;
    let in_order: BTreeMap<_, _> = files.iter().collect();
    let encoded = in_order
        .values()
        .map(|file| file.file_descriptor_proto().encode_to_vec());
    match nesting::check(encoded.collect::<Vec<_>>().iter().map(Vec::as_slice)) {
        // The compiler reports a cycle with its place.
        Ok(()) | Err(NestingError::Cycle(_)) => {}
        Err(error) => {
            return Err(DefinitionError {
                place: None,
                message: error.to_string(),
            });
        }
    }

    let mut resolver = ChainFileResolver::new();
    resolver.add(ParsedFiles(files));
    resolver.add(GoogleFileResolver::new());

    let mut compiler = Compiler::with_file_resolver(resolver);
    for name in &names {
        compiler
            .open_file(name)
            .map_err(|error| located(&error, &paths))?;
    }

    Ok(Definitions {
        pool: compiler.descriptor_pool(),
        paths,
        named: Some(names),
    })
}

/// Reads and parses `.proto` files, and the files that they import.
struct SourceReader<'a> {
    read: ReadFile<'a>,
    /// The `.proto` files that the configuration names.
    listed: &'a [PathBuf],
    directories: Vec<PathBuf>,
    files: HashMap<String, File>,
    paths: HashMap<String, PathBuf>,
}

impl SourceReader<'_> {
    /// Adds a file that the configuration names, and returns the name by which others import it.
    fn add_listed(&mut self, path: &Path) -> Result<String, DefinitionError> {
        let below = self
            .directories
            .iter()
            .find_map(|directory| path.strip_prefix(directory).ok());
        let name = below
            .or_else(|| path.file_name().map(Path::new))
            .unwrap_or(path)
            .to_string_lossy()
            .replace('\\', "/");

        if let Some(directory) = path
            .parent()
            .filter(|directory| !self.directories.iter().any(|known| known == directory))
        {
            self.directories.push(directory.to_path_buf());
        }

        let content = (self.read)(path)
            .map_err(|error| DefinitionError::in_file(path, unreadable(&error)))?;
        self.add(&name, path, content)?;

        Ok(name)
    }

    fn add(&mut self, name: &str, path: &Path, content: Vec<u8>) -> Result<(), DefinitionError> {
        let mut waiting = vec![(name.to_string(), path.to_path_buf(), content)];
        while let Some((name, path, content)) = waiting.pop() {
            if self.files.contains_key(&name) {
                continue;
            }

            let text = String::from_utf8(content).map_err(|error| {
                DefinitionError::in_file(&path, format!("the file is not valid UTF-8: {error}"))
            })?;
            self.paths.insert(name.clone(), path);

            let file = File::from_source(&name, &text).map_err(|error| self.unparsed(&error))?;
            for import in &file.file_descriptor_proto().dependency {
                waiting.extend(
                    self.find(import)?
                        .map(|(path, content)| (import.clone(), path, content)),
                );
            }

            self.files.insert(name, file);
        }

        Ok(())
    }

    /// Converts the parse error of a `.proto` file. The compiler takes the keyword `edition` for a
    /// syntax error, so that error is replaced by advice to compile the file with `protoc`.
    fn unparsed(&self, error: &Error) -> DefinitionError {
        let mut error = located(error, &self.paths);
        if error.message.ends_with("found 'edition'") {
            let mut directories = self.directories.clone();
            for directory in self.listed.iter().filter_map(|file| file.parent()) {
                if !directories.iter().any(|known| known == directory) {
                    directories.push(directory.to_path_buf());
                }
            }

            let shown = |path: &PathBuf| {
                if path.as_os_str().is_empty() {
                    ".".to_string()
                } else {
                    path.display().to_string()
                }
            };

            let directories: String = directories
                .iter()
                .map(|directory| format!(" -I {}", shown(directory)))
                .collect();

            let files = self.listed.iter().map(shown).collect::<Vec<_>>().join(" ");
            error.message = format!(
                "files that use `edition` must be precompiled; run `protoc \
                 --include_imports{directories} -o api.binpb {files}`, then replace `proto` and \
                 `include` with `descriptor_set = \"api.binpb\"`"
            );
        }

        error
    }

    /// Finds and reads an imported `.proto` file. Returns `None` for a well-known file that the
    /// compiler has itself, and for a missing file, which the compiler then reports with the
    /// location of the import.
    fn find(&self, name: &str) -> Result<Option<(PathBuf, Vec<u8>)>, DefinitionError> {
        if name.starts_with(WELL_KNOWN) && GoogleFileResolver::new().open_file(name).is_ok() {
            return Ok(None);
        }

        for path in self
            .directories
            .iter()
            .map(|directory| directory.join(name))
        {
            match (self.read)(&path) {
                Ok(content) => return Ok(Some((path, content))),
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                    ) => {}
                Err(error) => return Err(DefinitionError::in_file(&path, unreadable(&error))),
            }
        }

        let built_in = BUILT_IN.iter().find(|(known, _)| *known == name);
        Ok(built_in.map(|(name, text)| (PathBuf::from(name), text.as_bytes().to_vec())))
    }
}

struct ParsedFiles(HashMap<String, File>);

impl FileResolver for ParsedFiles {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        self.0
            .get(name)
            .cloned()
            .ok_or_else(|| Error::file_not_found(name))
    }
}

/// Returns the encoded descriptor of a `.proto` file that is bundled with shoal.
pub(super) fn built_in_file(name: &str) -> Option<Vec<u8>> {
    let mut compiler = Compiler::with_file_resolver(built_in());
    compiler.open_file(name).ok()?;
    compiler
        .descriptor_pool()
        .get_file_by_name(name)
        .map(|file| file.encode_to_vec())
}

fn built_in() -> ChainFileResolver {
    let parsed = BUILT_IN
        .iter()
        .filter_map(|(name, text)| Some((name.to_string(), File::from_source(name, text).ok()?)));
    let mut resolver = ChainFileResolver::new();
    resolver.add(ParsedFiles(parsed.collect()));
    resolver.add(GoogleFileResolver::new());
    resolver
}

fn unreadable(error: &io::Error) -> String {
    format!("cannot read the file: {error}")
}

/// Converts an error of the protobuf compiler, taking the location from its debug output, which
/// begins with `file:line:column: `.
fn located(error: &Error, paths: &HashMap<String, PathBuf>) -> DefinitionError {
    let text = format!("{error:?}");
    let name = error.file().unwrap_or_default();
    let rest = text
        .strip_prefix(name)
        .and_then(|rest| rest.strip_prefix(':'))
        .unwrap_or(&text)
        .trim_start();

    let mut parts = rest.splitn(3, ':');
    let position = parts
        .next()
        .and_then(|line| line.parse().ok())
        .zip(parts.next().and_then(|column| column.parse().ok()));
    let ((line, column), message) = position.zip(parts.next()).unwrap_or(((1, 1), rest));
    let mut message = message.trim_start().to_string();
    if error.is_file_not_found() {
        message += "; add its directory to `include`";
    }

    let place = paths.get(name).map(|path| SourceLocation {
        file: Arc::new(path.clone()),
        line,
        column,
    });

    DefinitionError { place, message }
}
