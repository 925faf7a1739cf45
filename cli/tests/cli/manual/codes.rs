//! The tables of diagnostic codes, health reasons and doctor findings.

use super::{Names, assert_lists, captures, column, files, read, sources};

const DOCTOR: [&str; 2] = ["core/src/driver/admin/doctor.rs", "core/src/driver/admin/doctor"];
/// The codes of errors are no diagnostics, and `docs/errors.md` lists them.
const ERROR_KINDS: &str = "core/src/driver/error.rs";
/// Captures the code argument of a `Diagnostic`.
const DIAGNOSTIC: &str = r"Diagnostic::(?:info|warning|error)\(\s*([^,\s]+),";
/// Captures the code argument of a `Finding`.
const FINDING: &str = r"Finding::new\(\s*[^,]+,\s*([^,\s]+),";
/// Literals that look like codes, in files that compute a code. Most are fields of `INFO`.
const NOT_CODES: &str = "aof_enabled aof_last_bgrewrite_status aof_last_write_status bad_signature connected_clients \
    evicted_keys flota_embedded maxmemory_policy rdb_last_bgsave_status total_system_memory";

#[test]
fn the_reference_lists_every_diagnostic_code() {
    let others = [sources(&DOCTOR), sources(&[ERROR_KINDS])].concat();
    let mut texts = sources(&["core/src", "cli/src"]);
    texts.retain(|text| !others.contains(text));
    let mut codes = codes(DIAGNOSTIC, &texts);
    codes.extend(literals(&sources(&["core/src/diagnostic.rs", "core/src/diagnostic"]).concat()));
    codes.extend(captures(r#"\bcode(?: =|:) "(\w+)""#, &texts.concat()));
    codes.extend(captures(r"(?s)fn code\((.*?)\n    \}", &texts.concat()).iter().flat_map(|body| literals(body)));

    // A code that only a health check reports is listed with the health reasons.
    let listed = column(&(read("docs/diagnostics.md") + &read("docs/health.md")), "code");
    let mut known = captures(r#""(\w+)[":]"#, &texts.concat());
    for (folder, suffix) in
        [("bindings/bridge/src", ".rs"), ("bindings/node/src", ".ts"), ("bindings/python/src", ".py")]
    {
        known.extend(files(folder, suffix).iter().flat_map(|file| captures(r#"["'](\w+)["']"#, &read(file))));
    }
    assert_lists("docs/diagnostics.md or docs/health.md", &listed, &codes, &known);
}

#[test]
fn the_reference_lists_every_doctor_finding() {
    let texts = sources(&DOCTOR);
    let mut known = captures(r#""(\w+)""#, &texts.concat());
    known.extend(literals(&read("core/src/diagnostic/remedy.rs")));
    assert_lists("docs/doctor.md", &column(&read("docs/doctor.md"), "code"), &codes(FINDING, &texts), &known);
}

/// The codes that `texts` pass to a constructor. If a file computes a code, each of its literals may be one.
fn codes(constructor: &str, texts: &[String]) -> Names {
    let of_argument = |argument: String, text| match argument.strip_prefix('"') {
        Some(literal) => Names::from([literal.trim_end_matches('"').to_string()]),
        None => literals(text),
    };
    let of_text = |text| captures(constructor, text).into_iter().flat_map(move |it| of_argument(it, text));
    texts.iter().map(String::as_str).flat_map(of_text).collect()
}

/// The string literals in snake case.
fn literals(text: &str) -> Names {
    let mut literals = captures(r#""([a-z]+(?:_[a-z]+)+)""#, text);
    literals.retain(|literal| !NOT_CODES.split(' ').any(|other| other == literal));
    literals
}
