//! `bitacora edit`: changes the value of a key in a text editor.
//!
//! The draft is a file whose path is printed first. It is deleted only after a success, so no
//! error and no signal loses it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_api_types::{Item, Page};
use bitacora_client::{Client, Method, Request};
use bitacora_os::signal::{StopSignal, wait_for_stop_signal};
use bitacora_tasks::Tasks;
use bitacora_types::{
    Key, ShellCommand, Syntax, VALUE_FILE_MAX_BYTES, Value, decode_text, read_bytes,
};
use serde_json::json;
use tokio::process::Command;

use super::diff::diff_key;
use super::error::CliError;
use super::exit::Exit;
use super::options::{ClientArgs, MessageArgs};
use super::output::{self, OutputFormat, Stream};
use super::spool;
use super::syntax;

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// `bitacora edit`.
#[derive(Debug, clap::Args)]
pub struct EditArgs {
    /// The key. A new one gets the type of its extension
    key: Key,
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// A key as the editor gets it.
struct Original {
    key: String,
    /// `None` if the key does not exist.
    item: Option<Item>,
    text: String,
    content_type: Option<String>,
}

/// Edits a key.
///
/// # Errors
/// Fails if the value is not text, if the editor fails, if the new value does not parse, or if the
/// write fails. Returns [`CliError::Conflict`] if the key has changed meanwhile.
pub async fn edit(args: EditArgs) -> Result<Exit, CliError> {
    args.client.refuse_curl("an edit")?;
    let client = args.message.add_to_client(args.client.client()?);
    let original = args.read(&client).await?;
    let draft = original.create_draft().map_err(spool::failed)?;
    let which = if original.item.is_some() {
        ""
    } else {
        "the new key "
    };
    output::print_stderr_verbatim(&format!(
        "editing {which}{:?} in {}",
        original.key,
        draft.display()
    ));

    let result = args.edit_and_write(&client, &original, &draft).await;
    if result.is_ok() {
        // A draft that stays behind does no harm.
        let _ = fs::remove_file(&draft);
    } else {
        args.print_draft_hint(&original, &draft);
    }
    result.map(|()| Exit::Ok)
}

impl EditArgs {
    async fn read(&self, client: &Client) -> Result<Original, CliError> {
        let key = self.key.to_string_lossy().into_owned();
        let request = Request::new(Method::GET, "/v1/kv")
            .query("key", Some(&key))
            .timeout(self.client.timeout);
        let mut page: Page = client.send(&request).await?.json()?;
        let Some(item) = page.items.pop() else {
            let syntax = Syntax::from_name(&key);
            return Ok(Original {
                key,
                item: None,
                text: String::new(),
                content_type: syntax.map(|syntax| syntax.content_type().to_owned()),
            });
        };
        let Some(text) = item.value.clone().filter(|text| !text.contains('\0')) else {
            return Err(CliError::Other(format!(
                "the value of {key:?} is not text; use `bitacora get` and `bitacora put --file`"
            )));
        };
        Ok(Original {
            key,
            text,
            content_type: item.content_type.clone(),
            item: Some(item),
        })
    }

    async fn edit_and_write(
        &self,
        client: &Client,
        original: &Original,
        draft: &Path,
    ) -> Result<(), CliError> {
        let Some(text) = original.edit_until_valid(draft).await? else {
            match self.client.output {
                OutputFormat::Json => output::print_line(&json!({"changed": false}).to_string()),
                OutputFormat::Table => output::print_line("no change"),
            };
            return Ok(());
        };
        let new = Item {
            key: original.key.clone(),
            value: Some(text.clone()),
            content_type: original.content_type.clone(),
            ..Item::default()
        };
        let stream = Stream::for_details(self.client.output);
        output::print_diff(stream, &diff_key(original.item.as_ref(), Some(&new)));

        let receipt = client.txn(&original.transaction(&text)).await?;
        if receipt.effect.succeeded != Some(true) {
            return Err(CliError::Conflict(format!(
                "another client has changed {:?} meanwhile, so nothing was written. See its \
                 change: {}",
                original.key,
                self.client
                    .command("log --outcome applied -n 1 --diff")
                    .operands(&[&original.key])
            )));
        }
        output::print_line(&match self.client.output {
            OutputFormat::Json => json!({"changed": true, "index": receipt.index}).to_string(),
            OutputFormat::Table => format!("written at index {}", receipt.index),
        });
        self.client.print_undo_hint(receipt.index);
        Ok(())
    }

    fn print_draft_hint(&self, original: &Original, draft: &Path) {
        let editor = ShellCommand::new("cp").path(draft.as_os_str().as_encoded_bytes());
        let edit = self.message.add_to_command(self.client.command("edit"));
        let edit = edit.operands(&[&original.key]);
        output::print_stderr(&format!(
            "your draft is kept in {}. Once it is right, this replaces the current value with it: {}",
            draft.display(),
            edit.with_variable("VISUAL", &editor)
        ));
    }
}

impl Original {
    /// The format of its type, or else that of its extension, unless the value is a template.
    fn syntax(&self) -> Option<Syntax> {
        match &self.content_type {
            Some(content_type) => Syntax::from_content_type(content_type),
            None => Syntax::from_name(&self.key)
                .filter(|syntax| syntax::check(*syntax, self.text.as_bytes()).is_ok()),
        }
    }

    /// A file that only this user can read. Editors choose their highlighting by its extension.
    fn create_draft(&self) -> io::Result<std::path::PathBuf> {
        let extension = self.syntax().map_or("txt", Syntax::extension);
        let mut file = tempfile::Builder::new()
            .prefix("bitacora-edit-")
            .suffix(&format!(".{extension}"))
            .tempfile()?;
        file.write_all(self.text.as_bytes())?;
        Ok(file.into_temp_path().keep()?)
    }

    /// The new value; `None` if it is unchanged.
    async fn edit_until_valid(&self, draft: &Path) -> Result<Option<String>, CliError> {
        loop {
            run_editor(draft).await?;
            let saved = fs::File::open(draft)
                .and_then(|file| read_bytes(file, VALUE_FILE_MAX_BYTES))
                .map_err(|error| CliError::io(format!("cannot read {}", draft.display()), error))?;
            let reason = match self.check_draft(&saved) {
                Ok(text) => return Ok(text),
                Err(reason) => reason,
            };
            let reason = format!("the draft of {:?} is {reason}", self.key);
            if !io::stdin().is_terminal() || !ask(format!("{reason}. Edit it again?")).await {
                return Err(CliError::Other(format!("{reason}. Nothing was written")));
            }
        }
    }

    /// The new value; `None` if it is unchanged.
    fn check_draft(&self, saved: &[u8]) -> Result<Option<String>, String> {
        let text = decode_text(saved).map_err(|error| format!("not text: {error}"))?;
        let mut text = keep_line_ends(self.text.trim_start_matches(BYTE_ORDER_MARK), &text);
        let is_marked = |bytes: &[u8]| bytes.starts_with(BYTE_ORDER_MARK.as_bytes());
        if is_marked(self.text.as_bytes()) && is_marked(saved) {
            text.insert_str(0, BYTE_ORDER_MARK);
        }
        if text == self.text {
            return Ok(None);
        }
        Value::new(&text).map_err(|error| format!("too large: {error}"))?;
        if let Some(syntax) = self.syntax() {
            syntax::check(syntax, text.as_bytes())?;
        }
        Ok(Some(text))
    }

    /// Writes the value if nobody else has meanwhile. The key keeps its lease or its TTL.
    fn transaction(&self, text: &str) -> serde_json::Value {
        let modify_index = self.item.as_ref().and_then(|item| item.modify_index);
        json!({
            "if": [{"key": self.key, "modify_index": modify_index.unwrap_or(0)}],
            "then": [{
                "op": if self.item.is_some() { "update" } else { "put" },
                "key": self.key,
                "value_base64": BASE64.encode(text),
                "content_type": self.content_type,
            }],
        })
    }
}

/// Removes from a draft the line ends that its editor has added to the `old` text.
fn keep_line_ends(old: &str, draft: &str) -> String {
    if draft == old {
        return old.to_owned();
    }
    let converted = (!old.contains('\r')).then(|| draft.replace("\r\n", "\n").replace('\r', "\n"));
    let mut draft = converted.as_deref().unwrap_or(draft);
    // Most editors end the last line, which would change a value such as `blue`.
    let is_unended = !old.is_empty() && !old.ends_with('\n');
    if is_unended && let Some(unended) = draft.strip_suffix('\n') {
        draft = unended;
        if !old.ends_with('\r') {
            draft = draft.strip_suffix('\r').unwrap_or(draft);
        }
    }

    // Where the old lines end in both ways, only those that had a carriage return keep it.
    let old_lines: BTreeSet<_> = old.split_inclusive('\n').collect();
    let is_crlf = old.contains("\r\n") && old.matches("\r\n").count() == old.matches('\n').count();
    let parts = draft
        .split_inclusive('\n')
        .flat_map(|line| match line.strip_suffix("\r\n") {
            Some(bare) if !is_crlf && !old_lines.contains(line) => [bare, "\n"],
            _ => [line, ""],
        });
    parts.collect()
}

/// Runs `$VISUAL`, `$EDITOR` or `vi` in a shell, as git does: the variable may have arguments.
async fn run_editor(draft: &Path) -> Result<(), CliError> {
    let editor = ["VISUAL", "EDITOR"]
        .into_iter()
        .filter_map(std::env::var_os)
        .find(|editor| !editor.is_empty())
        .unwrap_or_else(|| OsString::from("vi"));
    // What Ctrl-C means is up to the editor, so the shell and this process ignore it.
    let mut script = OsString::from("trap : INT; ");
    script.push(&editor);
    script.push(r#" "$@""#);
    let failed = |error| CliError::io("cannot run sh for the editor", error);
    let mut shell = Command::new("sh")
        .arg("-c")
        .arg(script)
        .arg("sh")
        .arg(draft)
        .spawn()
        .map_err(failed)?;
    let status = loop {
        // Both branches are cancel-safe.
        tokio::select! {
            status = shell.wait() => break status.map_err(failed)?,
            Ok(signal) = wait_for_stop_signal() => if signal == StopSignal::Terminate {
                return Err(CliError::Other("terminated, so nothing was written".to_owned()));
            },
        }
    };
    if status.success() {
        return Ok(());
    }
    Err(CliError::Other(format!(
        "the editor {} has failed ({status}), so nothing was written. VISUAL or EDITOR chooses another one",
        editor.display()
    )))
}

/// Like [`output::ask`], but a signal declines. After the editor, signals no longer end the process.
async fn ask(question: String) -> bool {
    let answer = Tasks::new().spawn_blocking("question", move || output::ask(&question));
    // Cancel-safe: the process ends after a refusal.
    tokio::select! {
        answer = answer => matches!(answer, Ok(Ok(true))),
        Ok(_) = wait_for_stop_signal() => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_gains_no_carriage_return_and_no_mark() {
        for (old, saved, expected) in [
            ("blue", "\u{feff}green\r\n", Some("green")),
            ("", "a\r\nb\r\n", Some("a\nb\n")),
            ("a\r\nb", "a\r\nb\r\n", None),
            ("a\r\nb\n", "a\r\nb\r\n", None),
            ("a\r", "a\r\n", None),
            ("\u{feff}a", "\u{feff}a\n", None),
            ("\u{feff}a", "b", Some("b")),
            ("a\r\n", "a\r\nb\r\n", Some("a\r\nb\r\n")),
            ("a\r\n", "a\n", Some("a\n")),
        ] {
            let original = Original {
                key: "k".to_owned(),
                item: None,
                text: old.to_owned(),
                content_type: None,
            };
            let text = original.check_draft(saved.as_bytes()).unwrap();
            assert_eq!(text.as_deref(), expected, "{old:?} {saved:?}");
        }
    }
}
