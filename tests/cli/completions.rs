//! `trefoil completions`.

use std::process::Command;

use super::texts;

const TREFOIL: &str = env!("CARGO_BIN_EXE_trefoil");

#[test]
fn every_shell_gets_a_script_with_nested_options() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = Command::new(TREFOIL).args(["completions", shell]).output().unwrap();
        let (script, error) = texts(&output);
        assert!(
            output.status.success() && script.contains("accept-loss") && script.contains("no-wait"),
            "{shell}: {error}"
        );
    }
    assert_eq!(Command::new(TREFOIL).args(["completions", "csh"]).output().unwrap().status.code(), Some(2));
}

#[test]
fn bash_completes_a_subcommand() {
    let script = r#"eval "$("$0" completions bash)"
        COMP_WORDS=(trefoil snapshot re) COMP_CWORD=2
        _trefoil trefoil re snapshot
        echo "${COMPREPLY[@]}""#;
    let output = Command::new("bash").args(["-c", script, TREFOIL]).output().unwrap();
    assert_eq!(texts(&output), ("remove\n".to_owned(), String::new()));
}

#[test]
fn a_closed_pipe_is_not_a_failure() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = Command::new(TREFOIL).args(["completions", "bash"]).stdout(writer).output().unwrap();
    assert_eq!((output.status.code(), texts(&output).1.as_str()), (Some(0), ""));
}
