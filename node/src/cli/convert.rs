//! `shoal convert`: generates a shoal configuration from an nginx, Kong or envoyproxy/ratelimit
//! configuration, from an OpenAPI document, or from Kubernetes objects.

use super::{CliContext, CliError, Exit, Terminal, keys::import::yaml};
use kubernetes::NodeObjectHost;
use lifecycle::saved_configuration::node_source;
use std::path::PathBuf;
use translate::{
    CONVERT_SIZE_MAX, Conversion, ConvertError,
    objects::{convert_objects, is_kubernetes},
};

/// The size limit for a file of Kubernetes objects. It is higher because `kubectl get` repeats each
/// object in an annotation.
const OBJECTS_SIZE_MAX: usize = 4 * CONVERT_SIZE_MAX;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The file to convert: an nginx configuration or `nginx -T` output; a Kong decK file;
    /// Kubernetes Ingresses or routes (including `kubectl get -o yaml` output);
    /// envoyproxy/ratelimit YAML (plain or in ConfigMaps); or an OpenAPI 3.0 to 3.2 document. The
    /// result references an OpenAPI document by this path, so save the result in the current
    /// directory.
    file: PathBuf,
    /// Ignore an unsupported nginx directive, Kong plugin or Kong field. By default, the affected
    /// routes respond with 503. Do not ignore anything that security depends on. May be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    ignore: Vec<String>,
}

pub(super) fn convert(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let text = context
        .world
        .disk()
        .read(&args.file)
        .ok()
        .map(|content| String::from_utf8_lossy(&content).into_owned());

    let failed = |error: ConvertError| {
        let message = format!("{}: {}", args.file.display(), error.message);
        CliError {
            exit: Exit::Failed,
            code: error.code,
            message,
            help: Some(error.help.into()),
        }
    };

    if let Some(documents) = text
        .as_deref()
        .and_then(read_objects)
        .transpose()
        .map_err(failed)?
        .filter(|all| all.iter().any(is_kubernetes))
    {
        let host = NodeObjectHost::new(
            context.world.clone(),
            node_source(context.world.disk(), Default::default()),
            false,
        );
        let report = convert_objects(&documents, &host, context.world.now()).map_err(failed)?;
        write!(terminal.out, "{}", report.text)?;

        for line in &report.lines {
            writeln!(terminal.err, "{}", line.replace(char::is_control, " "))?;
        }

        writeln!(
            terminal.err,
            "{} of {} Ingresses and routes can be served",
            report.working, report.all
        )?;

        return Ok(if report.is_same {
            Exit::Ok
        } else {
            Exit::Failed
        });
    }

    if let Some(converted) = text
        .as_deref()
        .and_then(|text| for_gateway(args, text, context))
    {
        return report(&converted.map_err(failed)?, terminal);
    }

    if let Some(converted) = text.and_then(|text| translate::convert_envoy_limits(&text)) {
        let text = converted.map_err(|error| CliError {
            exit: Exit::Failed,
            code: error.code,
            message: format!("{}: {}", args.file.display(), error.message),
            help: Some(
                "the file was parsed as an envoyproxy/ratelimit configuration; fix the error in \
                 that file"
                    .into(),
            ),
        })?;
        write!(terminal.out, "{text}")?;

        for note in text
            .lines()
            .filter_map(|line| line.strip_prefix("# differs: "))
            .collect::<std::collections::BTreeSet<_>>()
        {
            writeln!(terminal.err, "differs: {note}")?;
        }

        return Ok(Exit::Ok);
    }

    match context.files(&args.file).convert_openapi(&*context.world) {
        Ok(text) => write!(terminal.out, "{text}")?,
        Err(problem) => {
            let place = if problem.place.file.as_os_str().is_empty() {
                String::new()
            } else {
                format!("{}: ", problem.place)
            };

            return Err(CliError {
                exit: Exit::Failed,
                code: problem.code,
                message: format!("{place}{}", problem.message),
                help: problem.help,
            });
        }
    }

    Ok(Exit::Ok)
}

/// Parses the YAML or JSON documents of a file with Kubernetes objects. `None` if the file has no
/// such objects.
pub(super) fn read_objects(text: &str) -> Option<Result<Vec<serde_json::Value>, ConvertError>> {
    let text = ::config::strip_bom(text);
    let begins_key = |line: &str| {
        line.trim_start_matches([' ', '-', '{', '"'])
            .starts_with("apiVersion")
    };

    if !text.lines().any(begins_key) || text.contains("_format_version") {
        return None;
    }

    if text.len() > OBJECTS_SIZE_MAX {
        return Some(Err(ConvertError::too_large(
            format!("file is larger than {} MiB", OBJECTS_SIZE_MAX >> 20),
            "export one namespace at a time",
        )));
    }

    match yaml::read(text) {
        Err(message) if text.contains("networking.k8s.io") => Some(Err(ConvertError::syntax(
            message,
            "if this is a Helm chart, render it first with `helm template`",
        ))),
        read => read.ok().map(Ok),
    }
}

/// Converts a configuration of nginx or Kong. `None` if `text` is neither.
fn for_gateway(
    args: &Args,
    text: &str,
    context: &CliContext,
) -> Option<Result<Conversion, ConvertError>> {
    let text = ::config::strip_bom(text);
    let names_format = text.contains("_format_version");
    if names_format
        || text.contains("services") && text.contains("routes") && text.len() <= CONVERT_SIZE_MAX
    {
        if text.len() > CONVERT_SIZE_MAX {
            let message = format!("file is larger than {} MiB", CONVERT_SIZE_MAX >> 20);
            return Some(Err(ConvertError::too_large(
                message,
                "export the configuration without consumers: `deck gateway dump --skip-consumers`",
            )));
        }

        match yaml::read(&translate::with_plain_variables(text)) {
            Ok(documents) if documents.iter().any(translate::is_kong) => {
                return Some(translate::convert_kong(
                    &args.file.display().to_string(),
                    &documents,
                    &args.ignore,
                ));
            }
            Err(message) if names_format => {
                return Some(Err(ConvertError::syntax(
                    message,
                    "check the file with `deck file validate`",
                )));
            }
            _ => {}
        }
    }

    translate::is_nginx(text).then(|| {
        context
            .files(&args.file)
            .convert_nginx(&*context.world, text, &args.ignore)
    })
}

fn report(conversion: &Conversion, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let Conversion {
        text,
        notes,
        counts,
        routes,
        closed_routes,
        tunnels,
        closed_tunnels,
    } = conversion;
    write!(terminal.out, "{text}")?;
    for note in notes {
        writeln!(terminal.err, "{}", note.replace(char::is_control, " "))?;
    }

    let mut summary = counts.to_string();
    if *routes > 0 || *tunnels == 0 {
        summary += &format!("; {closed_routes} of {routes} routes are closed (respond with 503)");
    }
    if *tunnels > 0 {
        summary += &format!("; {closed_tunnels} of {tunnels} tunnels are closed");
    }
    writeln!(terminal.err, "{summary}")?;

    Ok(if *closed_routes > 0 || *closed_tunnels > 0 {
        Exit::Failed
    } else {
        Exit::Ok
    })
}
