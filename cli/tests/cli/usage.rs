//! Wrong usage, help, and the ends that are not errors.

use std::process::Stdio;

use crate::support::{flota, run};

#[test]
fn a_usage_error_exits_with_2_and_names_the_problem() {
    for (args, what) in [
        (&["send"][..], "<TOPIC>"),
        (&["send", "a:b", "x"], "a name must be"),
        (&["send", "t", "x", "--broker", "127.0.0.1:99999"], "HOST:PORT"),
        (&["send", "t", "x", "--allow", "ten"], "10.0.0.0/8"),
        (&["send", "t", "x", "--wait", "soon"], "number of seconds"),
        (&["send", "t", "x", "--delay", "soon"], "number of seconds"),
        (&["consume", "t"], "--group"),
        (&["dlq", "drop", "t"], "with --all"),
        (&["dlq", "replay", "t"], "--group"),
        (&["announce", "--to", "127.255.255.255"], "with a port"),
        (&["announce", "--to", "127.255.255.255:1", "--selector", "a=b"], "--kubernetes"),
        (&["send", "t", "x", "--user", "me"], "--password-file"),
    ] {
        let said = run(args, b"");
        assert_eq!((said.code(), said.out.len()), (2, 0), "{args:?} {said:?}");
        assert!(said.err.contains(what), "{args:?} {said:?}");
        let json = run(&[args, &["--json"]].concat(), b"");
        assert_eq!(json.code(), 2, "{args:?} {json:?}");
        let object: serde_json::Value = serde_json::from_str(json.err.lines().last().unwrap()).unwrap();
        assert_eq!(object["error"]["code"], "usage", "{args:?} {json:?}");
    }
}

#[test]
fn an_invalid_environment_variable_is_a_usage_error() {
    let output =
        flota(&["send", "t", "x"]).env("FLOTA_BROKERS", "127.0.0.1:99999").stdin(Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

#[test]
fn help_and_completion_are_no_errors() {
    let watch = run(&["watch", "--help"], b"").succeeded().text();
    assert!(watch.contains("unicast") && watch.contains("takes datagrams away"), "{watch}");
    assert!(run(&["--version"], b"").succeeded().text().starts_with("flota "));
    for shell in ["bash", "zsh", "fish"] {
        assert!(run(&["completion", shell], b"").succeeded().text().contains("consume"), "{shell}");
    }
}

#[test]
fn a_closed_stdout_ends_the_command_without_an_error() {
    let mut child =
        flota(&["decode"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    std::io::Write::write_all(&mut child.stdin.take().unwrap(), b"hello\n").unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr.len()), (Some(0), 0), "{output:?}");
}
