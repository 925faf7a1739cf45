//! Wrong usage, help, and the ends that are not errors.

use std::process::Stdio;

use crate::support::{Running, flota, free_udp_port, run};

#[test]
fn a_usage_error_exits_with_2_and_names_the_problem() {
    for (args, what) in [
        (&["send"][..], "<TOPIC>"),
        (&["send", "a:b", "x"], "a name must be"),
        (&["send", "t", "x", "--broker", "127.0.0.1:99999"], "HOST:PORT"),
        (&["send", "t", "x", "--allow", "ten"], "10.0.0.0/8"),
        (&["send", "t", "x", "--wait", "soon"], "number of seconds"),
        (&["send", "t", "x", "--delay", "soon"], "number of seconds"),
        (&["send", "t", "x", "--at", "2h"], "use --delay"),
        (&["send", "t", "x", "--at", "9:00"], "a date and time"),
        (&["send", "t", "x", "--at", "2030-02-30T09:00:00Z"], "a date and time"),
        (&["send", "t", "x", "--at", "2030-03-01", "--delay", "1h"], "cannot be used with"),
        (&["consume", "t"], "--group"),
        (&["consume", "t", "-g", "g", "--retry-delay", "2m", "--retry-max-delay", "1m"], "must not be shorter"),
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
fn the_error_for_a_misplaced_subcommand_names_the_command_that_was_meant() {
    for (words, meant) in [
        ("topic list", "topics"),
        ("-v topic orders", "topics"),
        ("topics delete orders", "topic delete"),
        ("job list orders", "jobs"),
        ("job orders", "jobs"),
        ("job orders ID", "job show"),
        ("jobs show orders ID", "job show"),
        ("jobs cancel orders ID", "job cancel"),
        ("job run orders ID", "jobs run"),
        ("groups show orders", "groups"),
        ("dlq orders --broker redis://:secret@localhost", "dlq list"),
        ("dlq ls orders", "dlq list"),
        ("dlq orders list", "dlq list"),
        ("dlq orders replay --all", "dlq replay"),
        ("groups orders pause billing", "groups pause"),
        ("pause orders", "groups pause"),
        ("scheduled orders", "scheduled list"),
    ] {
        let words = words.replace("ID", "01a2c050-f300-76f5-89fa-b92776d4fe15");
        for format in [None, Some("--json")] {
            let said = run(&words.split(' ').chain(format).collect::<Vec<_>>(), b"");
            assert_eq!(said.code(), 2, "{words}: {said:?}");
            assert!(said.err.contains(&format!("did you mean `flota {meant}`?")), "{words}: {said:?}");
            assert!(!said.err.contains("secret"), "{said:?}");
        }
    }
    assert!(!run(&["send", "t", "x", "y"], b"").err.contains("did you mean"));
}

#[test]
fn the_help_lists_the_commands_in_sections() {
    for (args, code) in [(&["--help"][..], 0), (&["-h"], 0), (&["help"], 0), (&[], 2)] {
        let said = run(args, b"");
        assert_eq!(said.code(), code);
        let help = said.text() + &said.err;
        let list = help.split_once("\nCommands:\n").unwrap().1.split_once("\n\n").unwrap().0;
        assert_eq!(list.lines().filter(|line| !line.starts_with("  ")).count(), 7, "{help}");
        assert!(list.starts_with(" Try Flota\n  demo ") && list.contains("\n Operate brokers\n  doctor "), "{help}");
        assert!(help.contains("--verbose") && help.contains("\nExamples:\n") && !help.contains('\x1b'), "{help}");
    }
}

#[test]
fn a_command_says_that_it_waits_for_a_broker() {
    let listen = format!("127.0.0.1:{}", free_udp_port());
    let topics = Running::start(&["topics", "--discover", &listen, "--wait", "10m"]);
    let said = topics.until_said("waiting for up to 600 s");
    assert!(said.contains(&listen) && said.contains("--broker"), "{said}");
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
