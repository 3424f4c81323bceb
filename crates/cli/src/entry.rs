//! The frame of a program: parses its arguments, runs its command, and reports its error.

use std::process::ExitCode;

use bitacora_client::Error;
use bitacora_os::signal;
use clap::error::ErrorKind;
use clap::{ArgMatches, FromArgMatches};
use futures_util::future::LocalBoxFuture;

use super::error::CliError;
use super::exit::Exit;
use super::output::{self, OutputFormat};

/// A running command. It is boxed, because `block_on` would be compiled twice, each time with all
/// commands.
pub type Running = LocalBoxFuture<'static, Result<Exit, CliError>>;

/// Parses the arguments of this process as `command` describes them, and runs what `start` returns
/// on a runtime with one thread.
pub fn run<A: FromArgMatches>(
    command: clap::Command,
    start: impl FnOnce(A) -> Running,
) -> ExitCode {
    let program = command.get_name().to_owned();
    let exit = match parse_arguments(command) {
        Ok((format, arguments)) => block_on(start(arguments)).unwrap_or_else(|failure| {
            print_error(&program, &failure, format);
            failure.exit_code()
        }),
        Err(error) => print_usage(&error),
    };

    let Some(error) = output::stdout_error() else {
        return exit.into();
    };
    let caveat = "this does not undo what the command has changed";
    output::print_stderr(&format!(
        "{program}: cannot write to stdout: {error}; {caveat}"
    ));
    // An error keeps its own exit code.
    if exit == Exit::Ok {
        Exit::Disk.into()
    } else {
        exit.into()
    }
}

/// Prints the help, the version, or why the arguments are wrong.
fn print_usage(error: &clap::Error) -> Exit {
    if !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        output::record_stdout_result(error.print());
    } else {
        // It quotes arguments, which may have control characters.
        output::print_stderr_verbatim(error.to_string().trim_end());
    }
    if error.use_stderr() {
        Exit::Usage
    } else {
        Exit::Ok
    }
}

/// Accepts the choices of all options in any letter case.
fn ignore_case(command: clap::Command) -> clap::Command {
    command
        .mut_args(|argument| {
            let takes_values = argument.get_action().takes_values();
            argument.ignore_case(takes_values)
        })
        .mut_subcommands(ignore_case)
}

fn parse_arguments<A: FromArgMatches>(
    command: clap::Command,
) -> Result<(OutputFormat, A), clap::Error> {
    let matches = ignore_case(command).try_get_matches()?;
    Ok((output_format(&matches), A::from_arg_matches(&matches)?))
}

/// The output format of the command. Its errors use the same format.
fn output_format(matches: &ArgMatches) -> OutputFormat {
    if let Some((_, matches)) = matches.subcommand() {
        return output_format(matches);
    }
    // Some commands do not have this option.
    let format = matches.try_get_one::<OutputFormat>("output").ok().flatten();
    format.copied().unwrap_or(OutputFormat::Table)
}

fn block_on(running: Running) -> Result<Exit, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::io("cannot start the runtime", error))?;
    let result = runtime.block_on(async {
        // If this fails, the command still works, but a file above `ulimit -f` kills the process.
        let _ = signal::ignore_sigxfsz();
        running.await
    });
    // Does not wait for lookups at a name server that does not respond: they block a thread for ten
    // seconds. Other blocking threads have ended, or end with the process.
    runtime.shutdown_background();
    result
}

fn print_error(program: &str, failure: &CliError, format: OutputFormat) {
    // Programs read stdout only.
    if format == OutputFormat::Json {
        output::print_line(&failure.to_json());
    }
    // With JSON, an error of the server is complete on stdout. All other errors also go to stderr.
    let is_refusal = matches!(failure, CliError::Request(Error::Refused { .. }));
    if format == OutputFormat::Table || !is_refusal {
        output::print_stderr(&format!("{program}: {failure}"));
    }
}
