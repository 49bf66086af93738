//! Turns a directory of documents into one configuration file with includes, which is what the
//! simulated nodes serve.

use config::{ConfigProblem, ConfigSource, GatewayConfig, OsSource, source::WithoutSecrets};
use config_reader::{Assembler, directory::DocumentDirectory};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf, absolute},
};
use toml::{Table, Value};

/// Returns the path of the main file, and the files that take the place of those on the disk. `own`
/// is the file of a node.
pub(super) fn as_files(
    path: &Path,
    own: Option<&Path>,
    source: &OsSource,
) -> Result<(PathBuf, BTreeMap<PathBuf, Vec<u8>>), String> {
    let in_full = |path: &Path| absolute(path).map_err(|it| format!("{}: {it}", path.display()));
    let path = in_full(path)?;
    let directory = DocumentDirectory::read(&path, source).map_err(|it| it.to_string())?;
    let gateway = checked(&directory, own, source)?;

    let (main_path, mut main) = match own {
        Some(own) => (in_full(own)?, parse(gateway.sources[0].1.as_bytes())?),
        None => (path.join(".node.toml"), listeners_for(&gateway)),
    };
    main.remove("config");

    let mut files = BTreeMap::new();
    let mut includes = take_includes(&mut main, Path::new(""));
    for document in &directory.documents {
        let (folder, content) = (&directory.folders[&document.name], &document.content);
        for (file, bytes) in &content.files {
            files.insert(folder.join(&**file), bytes.to_vec());
        }

        // An included file cannot include others.
        let mut table = parse(&content.files[&content.main])?;
        let file = folder.join(&*content.main);
        includes.push(file.to_string_lossy().into_owned().into());
        includes.extend(take_includes(&mut table, folder));
        files.insert(file, table.to_string().into_bytes());
    }

    main.insert("include".into(), includes.into());
    files.insert(main_path.clone(), main.to_string().into_bytes());
    Ok((main_path, files))
}

fn checked(
    directory: &DocumentDirectory,
    own: Option<&Path>,
    source: &dyn ConfigSource,
) -> Result<GatewayConfig, String> {
    let documents = &directory.documents;
    let loaded = match own {
        Some(own) => Assembler::default().assemble(own, &WithoutSecrets::new(source), documents),
        None => Assembler::check_alone(documents).0,
    };

    loaded.gateway.ok_or_else(|| {
        let problems: String = loaded.problems.iter().map(ConfigProblem::render).collect();
        format!("the configuration has errors:\n{problems}")
    })
}

fn parse(text: &[u8]) -> Result<Table, String> {
    toml::from_str(config::strip_bom(&String::from_utf8_lossy(text))).map_err(|it| it.to_string())
}

/// Returns a node's file with a `state_dir`, and with the listeners that routes name, or else one.
fn listeners_for(gateway: &GatewayConfig) -> Table {
    let named = gateway.routes.iter().flat_map(|it| &it.matcher.listeners);
    let mut names: BTreeSet<_> = named.map(|name| name.as_str()).collect();
    if names.is_empty() {
        names.insert("main");
    }

    let mut text = "node.state_dir = 'state'\n".to_string();
    for (name, port) in names.into_iter().zip(8080..) {
        text += &format!("listen.'{name}'.bind = '127.0.0.1:{port}'\n");
    }
    parse(text.as_bytes()).expect("names need no escapes")
}

/// Removes the include patterns of a file in `folder`, and returns them with that folder.
fn take_includes(table: &mut Table, folder: &Path) -> Vec<Value> {
    let patterns = table.remove("include");
    let patterns = patterns.iter().filter_map(Value::as_array).flatten();
    patterns
        .filter_map(|pattern| Some(folder.join(pattern.as_str()?).to_str()?.into()))
        .collect()
}
