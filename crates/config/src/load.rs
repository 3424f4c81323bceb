//! Collects the options from the file, the environment and the flags.
//!
//! [`environment`] is the only function that reads the environment of the process.
//!
//! # Invariants
//! - An unknown name is an error, which suggests the nearest known name.
//! - The result depends only on the arguments and the configuration file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bitacora_types::{parse_path, read_text};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use toml::de::{DeTable, DeValue};

use super::options::OptionKind::{self, Number, Size, Switch, Text, Time};
use super::options::{OPTIONS, OptionSpec};
use super::validate::{self, ConfigError, RawSettings};
use super::{Config, legacy_env};

const ENV_PREFIX: &str = "BITACORA_";
/// Each unknown name in a file takes a search for its line, and for a similar name.
const NAMES_MAX: usize = 200;
const CONFIG: &str = "config";
const CONFIG_VARIABLE: &str = "BITACORA_CONFIG";
/// Variables with this prefix that are not options of a node: the path of the file, and what the
/// command line uses. Containers often set them for the server and its health check.
const NON_OPTION_VARIABLES: &[&str] = &[
    CONFIG_VARIABLE,
    "BITACORA_URL",
    "BITACORA_TOKEN",
    "BITACORA_TOKEN_FILE",
    "BITACORA_CA_FILE",
];

type EnvVars = BTreeMap<String, String>;

/// The flags of `bitacora serve`, from the table of options. Use it with `#[command(flatten)]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServeArgs {
    config: Option<PathBuf>,
    values: BTreeMap<&'static str, String>,
}

impl Args for ServeArgs {
    fn augment_args(command: Command) -> Command {
        let config = Arg::new(CONFIG)
            .long(CONFIG)
            .value_name("FILE")
            .value_parser(parse_path)
            .help(format!(
                "TOML file with any of these options [env: {CONFIG_VARIABLE}]"
            ));
        OPTIONS
            .iter()
            .fold(command.arg(config), |command, row| command.arg(flag(row)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn flag(row: &'static OptionSpec) -> Arg {
    let default = row.default.trim_matches('"');
    let default_hint = if default.is_empty() {
        String::new()
    } else {
        format!(" [default: {default}]")
    };
    let help = format!("{}{default_hint} [env: {}]", row.help, row.env_var());
    let value_name = if matches!(row.kind, Number(..)) {
        "NUMBER"
    } else {
        row.value_name
    };
    let arg = Arg::new(row.name)
        .long(row.flag())
        .value_name(value_name)
        .help(help);
    if let Switch(_) = row.kind {
        return arg
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true");
    }
    arg
}

impl FromArgMatches for ServeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::default();
        args.update_from_arg_matches(matches)?;
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        if let Some(path) = matches.get_one::<PathBuf>(CONFIG) {
            self.config = Some(path.clone());
        }
        for row in OPTIONS {
            if let Some(value) = matches.get_one::<String>(row.name) {
                self.values.insert(row.name, value.clone());
            }
        }
        Ok(())
    }
}

/// The environment of this process.
pub fn environment() -> Vec<(String, String)> {
    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os()
        .map(|(name, value)| (lossy(name), lossy(value)))
        .collect()
}

/// Builds the configuration of a node from its flags, the given environment and the configuration
/// file that they name.
///
/// # Errors
/// All errors in the configuration.
pub fn load(
    args: &ServeArgs,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, ConfigError> {
    let environment: EnvVars = environment.into_iter().collect();
    let mut raw = RawSettings::default();
    let path = args.config.clone().or_else(|| {
        let named = parse_path(environment.get(CONFIG_VARIABLE)?);
        raw.ok_or_add_error(format!("environment {CONFIG_VARIABLE}"), named)
    });
    if let Some(path) = path {
        let text = std::fs::File::open(&path)
            .and_then(read_text)
            .map_err(|error| format!("expected a readable TOML file, found: {error}"));
        if let Some(text) = raw.ok_or_add_error(format!("file {}", path.display()), text) {
            collect_file(&path, &text, &mut raw);
        }
    }
    build(raw, &environment, args)
}

/// Builds the configuration of a node from the text of a configuration file and the environment.
///
/// # Errors
/// Like [`load`].
pub fn from_text(
    text: &str,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, ConfigError> {
    let mut raw = RawSettings::default();
    collect_file(Path::new("bitacora.toml"), text, &mut raw);
    build(
        raw,
        &environment.into_iter().collect(),
        &ServeArgs::default(),
    )
}

/// Applies the environment and the flags on top of the file.
fn build(
    mut raw: RawSettings,
    environment: &EnvVars,
    args: &ServeArgs,
) -> Result<Config, ConfigError> {
    legacy_env::collect_settings(environment, &mut raw);
    collect_environment(environment, &mut raw);
    for row in OPTIONS {
        if let Some(value) = args.values.get(row.name) {
            raw.set(row.name, &format!("flag --{}", row.flag()), value);
        }
    }
    validate::build_config(raw)
}

/// The number of the line that has the byte at `offset`, counted from 1.
pub(crate) fn line_number(text: &str, offset: usize) -> usize {
    text.bytes()
        .take(offset)
        .filter(|byte| *byte == b'\n')
        .count()
        + 1
}

fn collect_file(path: &Path, text: &str, raw: &mut RawSettings) {
    let file = path.display();
    let table = match DeTable::parse(text) {
        Ok(table) => table.into_inner(),
        Err(error) => {
            let line = line_number(text, error.span().map_or(0, |span| span.start));
            raw.add_error(format!("file {file} line {line}"), error.message());
            return;
        }
    };
    if table.len() > NAMES_MAX {
        let problem = format!(
            "expected at most {NAMES_MAX} options, found {}",
            table.len()
        );
        return raw.add_error(format!("file {file}"), problem);
    }
    for (key, value) in table {
        let name: &str = key.as_ref();
        let origin = format!(
            "file {file} line {}, {name}",
            line_number(text, key.span().start)
        );
        match OPTIONS.iter().find(|row| row.name == name) {
            None if name == CONFIG => {
                let instead = format!("use --config or {CONFIG_VARIABLE}");
                raw.add_error(
                    origin,
                    format!("not allowed in a configuration file; {instead}"),
                );
            }
            None => raw.add_error(
                origin,
                unknown_option_message(name, |row| row.name.to_owned()),
            ),
            Some(row) => match file_value(row, value.as_ref()) {
                Ok(text) => raw.set(row.name, &origin, text),
                Err(problem) => raw.add_error(origin, problem),
            },
        }
    }
}

/// Converts the value to text. A size may be a string or a number.
fn file_value(row: &OptionSpec, value: &DeValue<'_>) -> Result<String, String> {
    let expected = match (&row.kind, value) {
        (Text(_) | OptionKind::Path(_) | Size(..) | Time(..), DeValue::String(text)) => {
            return Ok(text.to_string());
        }
        (Switch(_), DeValue::Boolean(on)) => return Ok(on.to_string()),
        (Number(..) | Size(..), DeValue::Integer(number)) => {
            let parsed = i128::from_str_radix(number.as_str(), number.radix());
            return Ok(
                parsed.map_or_else(|_| number.as_str().to_owned(), |parsed| parsed.to_string())
            );
        }
        (Size(..) | Time(..), _) => format!("{}, in quotes", row.describe_values()),
        (Text(_) | OptionKind::Path(_), _) => format!("a quoted string ({})", row.value_name),
        (Switch(_), _) => format!("{} without quotes", row.value_name),
        (Number(..), _) => format!("a whole number of {}", row.value_name),
    };
    Err(format!("expected {expected}, found {}", value.type_str()))
}

fn collect_environment(environment: &EnvVars, raw: &mut RawSettings) {
    for (variable, value) in environment {
        let is_option = variable.starts_with(ENV_PREFIX)
            && !NON_OPTION_VARIABLES.contains(&variable.as_str())
            && !is_service_link_variable(variable, value);
        if !is_option {
            continue;
        }
        let origin = format!("environment {variable}");
        match OPTIONS.iter().find(|row| row.env_var() == *variable) {
            Some(row) => raw.set(row.name, &origin, value),
            None => raw.add_error(
                origin,
                unknown_option_message(variable, OptionSpec::env_var),
            ),
        }
    }
}

/// Whether the variable belongs to a service. Kubernetes and Docker set variables like
/// `BITACORA_PORT_5000_TCP_ADDR` and `BITACORA_SERVICE_HOST` in containers if a service is named
/// `bitacora…`.
fn is_service_link_variable(variable: &str, value: &str) -> bool {
    let ends_with_any =
        |suffixes: &[&str]| suffixes.iter().any(|suffix| variable.ends_with(suffix));
    let has_address = value.starts_with("tcp://") || value.starts_with("udp://");
    let names_protocol = variable.contains("_TCP_") || variable.contains("_UDP_");

    let is_address = has_address && ends_with_any(&["_PORT", "_TCP", "_UDP"]);
    let is_address_part = names_protocol && ends_with_any(&["_ADDR", "_PORT", "_PROTO"]);
    let is_service = variable.contains("_SERVICE_PORT") || variable.ends_with("_SERVICE_HOST");
    is_address || is_address_part || is_service
}

/// The error for an unknown option, with the closest known name.
fn unknown_option_message(name: &str, option_name: impl Fn(&OptionSpec) -> String) -> String {
    let known = OPTIONS.iter().map(option_name);
    let nearest = known
        .map(|known| (strsim::levenshtein(name, &known), known))
        .min();
    let distance_max = 2 + name.len() / 4;
    match nearest {
        Some((distance, known)) if distance <= distance_max => {
            format!("unknown option; did you mean {known}?")
        }
        _ => "unknown option".to_owned(),
    }
}
