//! Reads the definitions of messages and methods: `.proto` files with their imports, or a compiled descriptor set.

use crate::tls::ReadFile;
use config::{ProtoSource, SourceLocation};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use protox::{
    Compiler, Error,
    file::{ChainFileResolver, File, FileResolver, GoogleFileResolver},
};
use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Files that most definitions import, and those by which services describe errors. Ones of the same name in `include` come first.
const BUILT_IN: [(&str, &str); 6] = [
    ("google/api/http.proto", include_str!("builtin/google/api/http.proto")),
    ("google/api/annotations.proto", include_str!("builtin/google/api/annotations.proto")),
    ("google/api/httpbody.proto", include_str!("builtin/google/api/httpbody.proto")),
    ("google/api/field_behavior.proto", include_str!("builtin/google/api/field_behavior.proto")),
    (STATUS, include_str!("builtin/google/rpc/status.proto")),
    (ERROR_DETAILS, include_str!("builtin/google/rpc/error_details.proto")),
];
const STATUS: &str = "google/rpc/status.proto";
const ERROR_DETAILS: &str = "google/rpc/error_details.proto";

/// The compiler has its own copies of the well-known types in this folder. Other files in it are looked for like any import.
const WELL_KNOWN: &str = "google/protobuf/";

/// Definitions cannot be used. `place` is in a `.proto` file, if it is known.
#[derive(Debug)]
pub(crate) struct DefinitionError {
    pub(crate) place: Option<SourceLocation>,
    pub(crate) message: String,
}

impl DefinitionError {
    fn in_file(path: &Path, message: String) -> Self {
        Self { place: Some(SourceLocation { file: Arc::new(path.to_path_buf()), line: 1, column: 1 }), message }
    }
}

pub(super) struct Definitions {
    pub(super) pool: DescriptorPool,
    /// Where each file was found, by the name that imports use.
    paths: HashMap<String, PathBuf>,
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
                let content = read(path).map_err(|error| DefinitionError::in_file(path, unreadable(&error)))?;
                Self::decode(&content).map_err(|error| DefinitionError::in_file(path, error.message))
            }
            ProtoSource::Reflection | ProtoSource::Unknown => {
                Err(DefinitionError { place: None, message: "the service describes its methods itself".to_string() })
            }
        }
    }

    /// Reads an encoded `google.protobuf.FileDescriptorSet`.
    pub(super) fn decode(set: &[u8]) -> Result<Self, DefinitionError> {
        let pool = DescriptorPool::decode(set).map_err(|error| {
            let help = "write it with `protoc --include_imports -o FILE`";
            DefinitionError { place: None, message: format!("this is no complete descriptor set ({error}); {help}") }
        })?;
        let mut definitions = Self { pool, paths: HashMap::new() };
        definitions.add_error_details();
        Ok(definitions)
    }

    /// Where a method is defined, if its file was compiled here.
    pub(super) fn place(&self, method: &MethodDescriptor) -> Option<SourceLocation> {
        let file = method.parent_file();
        let path = self.paths.get(file.name())?;
        let locations = &file.file_descriptor_proto().source_code_info.as_ref()?.location;
        let span = &locations.iter().find(|location| location.path == method.path())?.span;
        let number = |at: usize| span.get(at).and_then(|number| u32::try_from(*number).ok()).map(|number| number + 1);
        Some(SourceLocation { file: Arc::new(path.clone()), line: number(0)?, column: number(1)? })
    }

    /// Adds the types by which services describe errors, where the definitions do not have their own.
    fn add_error_details(&mut self) {
        for (name, message) in [(STATUS, "google.rpc.Status"), (ERROR_DETAILS, "google.rpc.ErrorInfo")] {
            if self.pool.get_message_by_name(message).is_some() {
                continue;
            }
            let mut compiler = Compiler::with_file_resolver(built_in());
            let compiled = compiler.include_imports(true).open_file(name).map(|compiler| compiler.file_descriptor_set());
            let missing = compiled.into_iter().flat_map(|set| set.file).filter(|file| self.pool.get_file_by_name(file.name()).is_none());
            // If the definitions have other types of these names, theirs are used.
            let mut extended = self.pool.clone();
            if extended.add_file_descriptor_protos(missing.collect::<Vec<_>>()).is_ok() {
                self.pool = extended;
            }
        }
    }
}

fn compile(files: &[PathBuf], include: &[PathBuf], read: ReadFile<'_>) -> Result<Definitions, DefinitionError> {
    let mut sources = SourceReader { read, folders: include.to_vec(), files: HashMap::new(), paths: HashMap::new() };
    let names = files.iter().map(|path| sources.add_listed(path)).collect::<Result<Vec<_>, _>>()?;
    let SourceReader { files, paths, .. } = sources;
    let mut resolver = ChainFileResolver::new();
    resolver.add(ParsedFiles(files));
    resolver.add(GoogleFileResolver::new());
    let mut compiler = Compiler::with_file_resolver(resolver);
    for name in names {
        compiler.open_file(&name).map_err(|error| located(&error, &paths))?;
    }
    Ok(Definitions { pool: compiler.descriptor_pool(), paths })
}

/// Reads and parses files until all imports have been looked for.
struct SourceReader<'a> {
    read: ReadFile<'a>,
    folders: Vec<PathBuf>,
    files: HashMap<String, File>,
    paths: HashMap<String, PathBuf>,
}

impl SourceReader<'_> {
    /// Adds a file that the configuration names, and returns the name by which others import it.
    fn add_listed(&mut self, path: &Path) -> Result<String, DefinitionError> {
        let below = self.folders.iter().find_map(|folder| path.strip_prefix(folder).ok());
        let name = below.or_else(|| path.file_name().map(Path::new)).unwrap_or(path).to_string_lossy().replace('\\', "/");
        if let Some(folder) = path.parent().filter(|folder| !self.folders.iter().any(|known| known == folder)) {
            self.folders.push(folder.to_path_buf());
        }
        let content = (self.read)(path).map_err(|error| DefinitionError::in_file(path, unreadable(&error)))?;
        self.add(&name, path, content)?;
        Ok(name)
    }

    fn add(&mut self, name: &str, path: &Path, content: Vec<u8>) -> Result<(), DefinitionError> {
        let mut waiting = vec![(name.to_string(), path.to_path_buf(), content)];
        while let Some((name, path, content)) = waiting.pop() {
            if self.files.contains_key(&name) {
                continue;
            }
            let text = String::from_utf8(content).map_err(|_| DefinitionError::in_file(&path, "this file is not UTF-8 text".into()))?;
            self.paths.insert(name.clone(), path);
            let file = File::from_source(&name, &text).map_err(|error| located(&error, &self.paths))?;
            for import in &file.file_descriptor_proto().dependency {
                waiting.extend(self.find(import)?.map(|(path, content)| (import.clone(), path, content)));
            }
            self.files.insert(name, file);
        }
        Ok(())
    }

    /// Looks for an import. If there is none, the compiler says so, with the place of the import.
    fn find(&self, name: &str) -> Result<Option<(PathBuf, Vec<u8>)>, DefinitionError> {
        if name.starts_with(WELL_KNOWN) && GoogleFileResolver::new().open_file(name).is_ok() {
            return Ok(None);
        }
        for path in self.folders.iter().map(|folder| folder.join(name)) {
            match (self.read)(&path) {
                Ok(content) => return Ok(Some((path, content))),
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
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
        self.0.get(name).cloned().ok_or_else(|| Error::file_not_found(name))
    }
}

/// A built-in file, encoded.
pub(super) fn built_in_file(name: &str) -> Option<Vec<u8>> {
    let mut compiler = Compiler::with_file_resolver(built_in());
    compiler.open_file(name).ok()?;
    compiler.descriptor_pool().get_file_by_name(name).map(|file| file.encode_to_vec())
}

fn built_in() -> ChainFileResolver {
    let parsed = BUILT_IN.iter().filter_map(|(name, text)| Some((name.to_string(), File::from_source(name, text).ok()?)));
    let mut resolver = ChainFileResolver::new();
    resolver.add(ParsedFiles(parsed.collect()));
    resolver.add(GoogleFileResolver::new());
    resolver
}

fn unreadable(error: &io::Error) -> String {
    format!("this file cannot be read: {error}")
}

/// The compiler's error, whose debug text begins with `file:line:column: `.
fn located(error: &Error, paths: &HashMap<String, PathBuf>) -> DefinitionError {
    let text = format!("{error:?}");
    let name = error.file().unwrap_or_default();
    let rest = text.strip_prefix(name).and_then(|rest| rest.strip_prefix(':')).unwrap_or(&text).trim_start();
    let mut parts = rest.splitn(3, ':');
    let position = parts.next().and_then(|line| line.parse().ok()).zip(parts.next().and_then(|column| column.parse().ok()));
    let ((line, column), message) = position.zip(parts.next()).unwrap_or(((1, 1), rest));
    let mut message = message.trim_start().to_string();
    if error.is_file_not_found() {
        message += "; name its folder in `include`";
    }
    let place = paths.get(name).map(|path| SourceLocation { file: Arc::new(path.clone()), line, column });
    DefinitionError { place, message }
}
