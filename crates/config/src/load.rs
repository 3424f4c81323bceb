//! Collects the options from the file, the environment and the flags.
//!
//! [`environment`] is the only function that reads the environment of the process.
//!
//! # Invariants
//! - An unknown name is an error, which suggests the nearest known name.
//! - The result depends only on the arguments and the configuration file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use toml::de::{DeTable, DeValue};

use super::options::{Kind, OPTIONS, OptionRow};
use super::validate::{self, ConfigError, RawSettings};
use super::{Config, legacy_env};

const PREFIX: &str = "BITACORA_";
const CONFIG: &str = "config";
const CONFIG_VARIABLE: &str = "BITACORA_CONFIG";
/// Variables with this prefix that are not options of a node: the path of the file, and what the
/// command line uses. Containers often set them for the server and its health check.
const OTHER_VARIABLES: &[&str] =
    &[CONFIG_VARIABLE, "BITACORA_URL", "BITACORA_TOKEN", "BITACORA_TOKEN_FILE", "BITACORA_CA_FILE"];

type Variables = BTreeMap<String, String>;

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
            .value_parser(clap::value_parser!(PathBuf))
            .help(format!("TOML file with any of these options [env: {CONFIG_VARIABLE}]"));
        OPTIONS.iter().fold(command.arg(config), |command, row| command.arg(flag(row)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn flag(row: &'static OptionRow) -> Arg {
    let default = row.default.trim_matches('"');
    let shown = if default.is_empty() { String::new() } else { format!(" [default: {default}]") };
    let help = format!("{}{shown} [env: {}]", row.doc, row.variable());
    let arg = Arg::new(row.name).long(row.flag()).value_name(row.shape).help(help);
    if let Kind::Switch(_) = row.kind {
        return arg.num_args(0..=1).require_equals(true).default_missing_value("true");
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
    std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value))).collect()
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
    let environment: Variables = environment.into_iter().collect();
    let mut found = RawSettings::default();
    let named = environment.get(CONFIG_VARIABLE).map(PathBuf::from);
    if let Some(path) = args.config.clone().or(named) {
        let text = std::fs::read_to_string(&path)
            .map_err(|error| format!("expected a readable TOML file, found: {error}"));
        if let Some(text) = found.accept(format!("file {}", path.display()), text) {
            gather_file(&path, &text, &mut found);
        }
    }
    build(found, &environment, args)
}

/// Builds the configuration of a node from the text of a configuration file and the environment.
///
/// # Errors
/// Like [`load`].
pub fn from_text(
    text: &str,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, ConfigError> {
    let mut found = RawSettings::default();
    gather_file(Path::new("bitacora.toml"), text, &mut found);
    build(found, &environment.into_iter().collect(), &ServeArgs::default())
}

/// Applies the environment and the flags on top of the file.
fn build(
    mut found: RawSettings,
    environment: &Variables,
    args: &ServeArgs,
) -> Result<Config, ConfigError> {
    legacy_env::gather(environment, &mut found);
    gather_environment(environment, &mut found);
    for row in OPTIONS {
        if let Some(value) = args.values.get(row.name) {
            found.set(row.name, &format!("flag --{}", row.flag()), value);
        }
    }
    validate::build(found)
}

fn gather_file(path: &Path, text: &str, found: &mut RawSettings) {
    let file = path.display();
    let line_of =
        |offset: usize| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    let table = match DeTable::parse(text) {
        Ok(table) => table.into_inner(),
        Err(error) => {
            let line = line_of(error.span().map_or(0, |span| span.start));
            found.refuse(format!("file {file} line {line}"), error.message());
            return;
        }
    };
    for (key, value) in table {
        let name: &str = key.as_ref();
        let place = format!("file {file} line {}, {name}", line_of(key.span().start));
        match OPTIONS.iter().find(|row| row.name == name) {
            None if name == CONFIG => {
                let instead = format!("use --config or {CONFIG_VARIABLE}");
                found.refuse(place, format!("not allowed in a configuration file; {instead}"));
            }
            None => found.refuse(place, unknown(name, |row| row.name.to_owned())),
            Some(row) => match file_value(row, value.as_ref()) {
                Ok(text) => found.set(row.name, &place, text),
                Err(problem) => found.refuse(place, problem),
            },
        }
    }
}

/// Converts the value to text. Numbers and switches must be unquoted, strings quoted.
fn file_value(row: &OptionRow, value: &DeValue<'_>) -> Result<String, String> {
    let expected = match (&row.kind, value) {
        (Kind::Text(_), DeValue::String(text)) => return Ok(text.to_string()),
        (Kind::Switch(_), DeValue::Boolean(on)) => return Ok(on.to_string()),
        (Kind::Number(..), DeValue::Integer(number)) => {
            let parsed = i128::from_str_radix(number.as_str(), number.radix());
            return Ok(parsed.map_or_else(|_| number.as_str().to_owned(), |it| it.to_string()));
        }
        (Kind::Text(_), _) => format!("a quoted string ({})", row.shape),
        (Kind::Switch(_), _) => format!("{} without quotes", row.shape),
        (Kind::Number(..), _) => format!("a whole number of {}", row.shape),
    };
    Err(format!("expected {expected}, found {}", value.type_str()))
}

fn gather_environment(environment: &Variables, found: &mut RawSettings) {
    for (variable, value) in environment {
        let other = OTHER_VARIABLES.contains(&variable.as_str()) || of_a_service(variable, value);
        if !variable.starts_with(PREFIX) || other {
            continue;
        }
        let place = format!("environment {variable}");
        match OPTIONS.iter().find(|row| row.variable() == *variable) {
            Some(row) => found.set(row.name, &place, value),
            None => found.refuse(place, unknown(variable, OptionRow::variable)),
        }
    }
}

/// Whether the variable belongs to a service. Kubernetes and Docker set variables like
/// `BITACORA_PORT_5000_TCP_ADDR` and `BITACORA_SERVICE_HOST` in containers if a service is named
/// `bitacora…`.
fn of_a_service(variable: &str, value: &str) -> bool {
    let ends = |suffixes: &[&str]| suffixes.iter().any(|suffix| variable.ends_with(suffix));
    let address = value.starts_with("tcp://") || value.starts_with("udp://");
    let protocol = variable.contains("_TCP_") || variable.contains("_UDP_");
    (address && ends(&["_PORT", "_TCP", "_UDP"]))
        || (protocol && ends(&["_ADDR", "_PORT", "_PROTO"]))
        || variable.contains("_SERVICE_PORT")
        || ends(&["_SERVICE_HOST"])
}

/// The error for an unknown option, with the closest known name.
fn unknown(name: &str, name_of: impl Fn(&OptionRow) -> String) -> String {
    let known = OPTIONS.iter().map(name_of);
    let nearest = known.map(|known| (strsim::levenshtein(name, &known), known)).min();
    let nearest = nearest.filter(|(distance, _)| *distance <= 2 + name.len() / 4);
    let suggestion = nearest.map(|(_, known)| format!("; did you mean {known}?"));
    format!("unknown option{}", suggestion.unwrap_or_default())
}
