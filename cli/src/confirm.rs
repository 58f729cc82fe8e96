//! Confirmation of irreversible actions. The user types the resource's name, or passes --yes.

use std::io::{BufRead, IsTerminal, Write};

use nube_client::error::{Context, Error, Result};
use nube_present::text::escape;

use crate::args::Confirm;

/// Prompts unless --yes was given. `loss` describes what is deleted, such as `project web and its
/// network`.
pub fn ask(confirm: Confirm, loss: &str, name: &str) -> Result<()> {
    if confirm.yes {
        return Ok(());
    }
    let mut stdin = std::io::stdin().lock();
    answer(
        &mut stdin,
        &mut std::io::stderr(),
        has_terminal(),
        loss,
        name,
    )
}

fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Like [`ask`], for a command that scripts of earlier releases run without --yes. `effect` is a
/// whole sentence.
pub fn ask_at_terminal(confirm: Confirm, effect: &str, name: &str) -> Result<()> {
    if confirm.yes || !has_terminal() {
        return Ok(());
    }
    let effect = escape(effect);
    let name = escape(name);
    expect_name(
        &mut std::io::stdin().lock(),
        &mut std::io::stderr(),
        &effect,
        &name,
    )
}

fn answer(
    input: &mut impl BufRead,
    prompt: &mut impl Write,
    terminal: bool,
    loss: &str,
    name: &str,
) -> Result<()> {
    let loss = escape(loss);
    let name = escape(name);
    if !terminal {
        return Err(Error::usage(format!(
            "this permanently deletes {loss}, and there is no terminal to confirm on"
        ))
        .hint("--yes does it without asking"));
    }
    expect_name(
        input,
        prompt,
        &format!("This deletes {loss} for good."),
        &name,
    )
}

fn expect_name(
    input: &mut impl BufRead,
    prompt: &mut impl Write,
    effect: &str,
    name: &str,
) -> Result<()> {
    write!(prompt, "{effect}\nType `{name}` to go on: ")
        .and_then(|()| prompt.flush())
        .context("standard error")?;
    let mut line = String::new();
    let mut limited = std::io::Read::take(input, 1024);
    limited.read_line(&mut line).context("standard input")?;
    match line.trim() == name {
        true => Ok(()),
        false => Err(Error::failed("not confirmed; nothing was changed")),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn typed(text: &str, terminal: bool) -> std::result::Result<String, String> {
        let mut prompt = Vec::new();
        let outcome = answer(
            &mut text.as_bytes(),
            &mut prompt,
            terminal,
            "project web",
            "web",
        );
        let prompt = String::from_utf8(prompt).expect("text");
        outcome.map(|()| prompt).map_err(|error| error.render())
    }

    #[test]
    fn only_the_name_confirms() {
        let prompt = typed("web\n", true).expect("confirmed");
        assert_eq!(
            prompt,
            "This deletes project web for good.\nType `web` to go on: "
        );
        for other in ["", "\n", "y\n", "yes\n", "WEB\n", "web-1\n"] {
            let text = typed(other, true).expect_err(other);
            assert!(text.contains("nothing was changed"), "{text}");
        }
    }

    #[test]
    fn it_is_refused_without_a_terminal() {
        let text = typed("web\n", false).expect_err("no terminal");
        assert!(text.contains("hint: --yes"), "{text}");
    }
}
