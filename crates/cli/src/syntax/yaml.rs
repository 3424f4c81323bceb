//! Checks YAML: its grammar, and that no mapping has a name twice. Most readers would lose a value.

use std::borrow::Cow;
use std::collections::BTreeMap;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle};

/// The parser copies the prefix of this directive into each tag that uses it.
const TAG_DIRECTIVE_MAX_BYTES: usize = 256;

/// The key of a mapping. `a` and `"a"` are the same one, but `1` and `"1"` are not.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Name<'a> {
    text: Cow<'a, str>,
    is_string: bool,
    tag: Option<String>,
}

/// A collection that has begun.
enum Open<'a> {
    Sequence,
    Mapping {
        /// The line of each name so far.
        lines: BTreeMap<Name<'a>, usize>,
        is_at_value: bool,
    },
}

pub(super) fn check(text: &str) -> Result<(), String> {
    let is_too_long = |line: &str| line.starts_with("%TAG") && line.len() > TAG_DIRECTIVE_MAX_BYTES;
    if text.split(['\n', '\r']).any(is_too_long) {
        return Err(format!(
            "a %TAG directive may have at most {TAG_DIRECTIVE_MAX_BYTES} bytes"
        ));
    }

    let mut open = Vec::new();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| locate(error.info(), *error.marker()))?;
        if matches!(event, Event::SequenceEnd | Event::MappingEnd) {
            open.pop();
            continue;
        }
        if let Some(Open::Mapping { lines, is_at_value }) = open.last_mut() {
            if !*is_at_value
                && let Some(name) = Name::of(&event)
                && let Some(first) = lines.insert(name, span.start.line())
            {
                let reason =
                    format!("the name of line {first} appears twice in its mapping, again");
                let advice = match &event {
                    Event::Scalar(text, ..) if text == "<<" => "; merge several with <<: [*a, *b]",
                    _ => "",
                };
                return Err(locate(&reason, span.start) + advice);
            }
            *is_at_value = !*is_at_value;
        }
        match event {
            Event::SequenceStart(..) => open.push(Open::Sequence),
            Event::MappingStart(..) => open.push(Open::Mapping {
                lines: BTreeMap::new(),
                is_at_value: false,
            }),
            _ => {}
        }
    }
    Ok(())
}

fn locate(reason: &str, at: Marker) -> String {
    format!("{reason} at line {} column {}", at.line(), at.col() + 1)
}

impl<'a> Name<'a> {
    /// `None` for an alias or a collection, which are not compared.
    fn of(event: &Event<'a>) -> Option<Self> {
        let Event::Scalar(text, style, _, tag) = event else {
            return None;
        };
        let is_number = text.parse::<f64>().is_ok();
        let is_word = ["", "~", "null", "true", "false", "<<"]
            .iter()
            .any(|word| word.eq_ignore_ascii_case(text));
        Some(Self {
            text: text.clone(),
            is_string: *style != ScalarStyle::Plain || !(is_number || is_word),
            tag: tag.as_ref().map(ToString::to_string),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_repeat_only_in_another_mapping() {
        for good in [
            "a: a\nb: {a: [a, a]}",
            "- a: 1\n- a: 2",
            "a: 1\n---\na: 2",
            "1: a\n'1': b",
        ] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in ["a: [1]\na: 2", "a: {}\n'a': 2", "x: {a: 1,\n a: 2}"] {
            let error = check(bad).unwrap_err();
            assert!(
                error.contains("line 1 appears twice") && error.contains("line 2"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_long_prefix_of_tags_is_refused() {
        let text = format!("%TAG ! {}\n--- !a b", "x".repeat(300));
        assert!(check(&text).unwrap_err().contains("%TAG"));
    }
}
