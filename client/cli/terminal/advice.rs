//! Completes the commands that messages suggest, so that they reach the same cluster and bucket when they are pasted.
//!
//! A message puts a command between backticks. Neither its author nor a node knows the options of this process.

use std::borrow::Cow;
use std::sync::OnceLock;

const START: &str = "`trefoil ";

/// Gives the options to append to the words of a command, each after a space.
pub type Completion = Box<dyn Fn(&str) -> String + Send + Sync>;

/// How this process completes commands.
pub struct Advice {
    pub completion: Completion,
    /// False if the standard output has rows, which must stay as they are.
    pub covers_results: bool,
}

static ADVICE: OnceLock<Advice> = OnceLock::new();

/// Applies to all later output. Only the first call counts.
pub fn set(advice: Advice) {
    ADVICE.get_or_init(|| advice);
}

/// Completes the commands in a warning or an error.
pub(super) fn in_note(text: &str) -> Cow<'_, str> {
    ADVICE.get().map_or(text.into(), |advice| complete(text, &advice.completion))
}

/// Completes the commands in a result.
pub(super) fn in_result(text: &str) -> Cow<'_, str> {
    if ADVICE.get().is_some_and(|advice| advice.covers_results) { in_note(text) } else { text.into() }
}

/// Appends to each command in `text` what `completion` gives for it.
pub fn complete<'a>(text: &'a str, completion: &Completion) -> Cow<'a, str> {
    let mut completed = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(START)
        && let Some((words, after)) = after.split_once('`')
    {
        completed += &format!("{before}{START}{words}{}`", completion(words));
        rest = after;
    }
    if completed.is_empty() { text.into() } else { (completed + rest).into() }
}
