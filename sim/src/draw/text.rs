//! The text around the timeline: the result, the end of the trace, the faults and the coverage counters.

use std::fmt::Write;

use crate::invariants;
use crate::oracle::Marks;
use crate::plan::{Fault, FloodKind, Plan, Trouble, Way};
use crate::report::Report;

/// Escapes text for HTML and SVG.
pub(super) fn escape(text: &str) -> String {
    text.chars().fold(String::new(), |mut all, c| {
        match c {
            '&' => all.push_str("&amp;"),
            '<' => all.push_str("&lt;"),
            '>' => all.push_str("&gt;"),
            '"' => all.push_str("&quot;"),
            c => all.push(c),
        }
        all
    })
}

/// Microseconds as seconds.
pub(super) fn seconds(us: u64) -> String {
    format!("{}.{:03} s", us / 1_000_000, us / 1_000 % 1_000)
}

/// Counts the hosts, messages and faults of a plan.
pub(super) fn sizes(plan: &Plan) -> String {
    let counts = [
        (plan.brokers.len(), "broker"),
        (plan.services.len(), "service"),
        (plan.work.len(), "message"),
        (plan.faults.len(), "fault"),
    ];
    counts.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" })).join(", ")
}

pub(super) fn header(report: &Report) -> String {
    let plan = &report.plan;
    let badge = if report.is_ok() {
        "<span class=\"badge ok\">passed</span>"
    } else {
        "<span class=\"badge bad\">failed</span>"
    };
    let mut html = format!(
        "<h1>{} <span class=\"mono\">seed {}</span>{badge}</h1>\n<p class=\"facts\"><b>{}</b> simulated · <b>{}</b> \
         events · trace hash <b class=\"mono\">{:016x}</b> · {}",
        escape(&report.scenario),
        report.seed,
        seconds(report.simulated_us),
        report.events,
        report.hash,
        sizes(plan),
    );
    if let Some(mutant) = &plan.knobs.mutant {
        let _ = write!(html, " · mutant <b>{}</b>", escape(mutant));
    }
    html.push_str("</p>\n");
    for violation in &report.violations {
        let _ = writeln!(
            html,
            "<div class=\"verdict\"><p><strong>{}</strong> at {}, {}</p><p>{}</p></div>",
            escape(&invariants::title(violation.invariant)),
            seconds(violation.at),
            violation.host,
            escape(&violation.text),
        );
    }
    html
}

pub(super) fn details(report: &Report) -> String {
    let mut html = String::from("<h2>End of the trace</h2>\n<pre>");
    for line in &report.tail {
        html.push_str(&escape(line));
        html.push('\n');
    }
    html.push_str("</pre>\n");
    html.push_str(&faults(report));
    let _ = write!(html, "<h2>Coverage</h2>\n<details><summary>Situations reached in this run</summary><table>");
    for (name, hits) in report.marks.iter() {
        let _ = write!(html, "<tr><td>{}</td><td class=\"n\">{hits}</td></tr>", escape(Marks::describe(name)));
    }
    html.push_str("</table></details>\n");
    html
}

fn faults(report: &Report) -> String {
    let plan = &report.plan;
    if plan.faults.is_empty() {
        return "<h2>Faults</h2>\n<p class=\"facts\">none</p>\n".to_string();
    }
    let mut html = String::from(
        "<h2>Faults</h2>\n<table><tr><th class=\"n\">#</th><th class=\"n\">start</th><th class=\"n\">duration</th>\
         <th>host</th><th>fault</th><th></th></tr>",
    );
    for (n, fault) in plan.faults.iter().enumerate() {
        let reached = fault.at_ms * 1000 <= report.simulated_us;
        let _ = write!(
            html,
            "<tr><td class=\"n\">{n}</td><td class=\"n\">{}</td><td class=\"n\">{}</td><td>{}</td><td>{}</td><td>{}</td></tr>",
            seconds(fault.at_ms * 1000),
            if fault.for_ms == Fault::PERMANENT_MS { "permanent".to_string() } else { seconds(fault.for_ms * 1000) },
            place(fault),
            escape(&trouble(&fault.what)),
            if reached { "" } else { "not reached" },
        );
    }
    html.push_str("</table>\n");
    html
}

/// Names the hosts that a fault affects.
pub(super) fn place(fault: &Fault) -> String {
    let mut what = fault.what.clone();
    let service = what.service_mut().map(|service| format!("service {service}"));
    let broker = what.broker_mut().map(|broker| format!("broker {broker}"));
    match (service, broker) {
        (Some(service), Some(broker)) => format!("{service}, {broker}"),
        (Some(one), None) | (None, Some(one)) => one,
        (None, None) => "network".to_string(),
    }
}

/// Returns a short label for a fault, without the host whose lane shows it.
pub(super) fn trouble(what: &Trouble) -> String {
    match what {
        Trouble::ServiceCrash { machine, .. } | Trouble::BrokerCrash { machine, .. } => {
            if *machine { "machine crash" } else { "crash" }.to_string()
        }
        Trouble::ServiceStop { grace_ms, .. } => format!("shutdown, grace {grace_ms} ms"),
        Trouble::BrokerStop { .. } => "shutdown".to_string(),
        Trouble::ServicePause { .. } | Trouble::BrokerPause { .. } => "pause".to_string(),
        Trouble::ServiceStep { by_ms, .. } | Trouble::BrokerStep { by_ms, .. } => format!("clock {by_ms:+} ms"),
        Trouble::BrokerSlow { times, .. } => format!("slow ×{times}"),
        Trouble::BrokerLoading { .. } => "loading".to_string(),
        Trouble::BrokerFull { .. } => "memory full".to_string(),
        Trouble::BrokerReplica { .. } => "replica".to_string(),
        Trouble::BrokerMisconf { .. } => "refuses writes".to_string(),
        Trouble::BrokerCrowded { .. } => "connection limit".to_string(),
        Trouble::BrokerDrain { .. } => "draining".to_string(),
        Trouble::ScriptFlush { .. } => "SCRIPT FLUSH".to_string(),
        Trouble::FlushAll { .. } => "FLUSHALL".to_string(),
        Trouble::Trim { keep, .. } => format!("trimmed to {keep}"),
        Trouble::KillClients { .. } => "CLIENT KILL".to_string(),
        Trouble::Partition { services, brokers, way } => {
            let arrow = match way {
                Way::Both => "⇎",
                Way::ToBrokers => "⇏",
                Way::ToServices => "⇍",
            };
            format!("services {} {arrow} brokers {}", list(services), list(brokers))
        }
        Trouble::Reset { service, .. } => format!("connections of service {service} reset"),
        Trouble::ResetOne { service, .. } => format!("one connection of service {service} reset"),
        Trouble::AnnouncerSilent { .. } => "announcer silent".to_string(),
        Trouble::AnnouncerDown { .. } => "announces down".to_string(),
        Trouble::AnnouncerTwo { .. } => "two GUIDs".to_string(),
        Trouble::AnnouncerInterval { interval_ms, .. } => format!("announce interval {interval_ms} ms"),
        Trouble::ForgedDown { .. } => "forged down".to_string(),
        Trouble::Readdressed { .. } => "second address".to_string(),
        Trouble::Flood { per_second, kind } => format!("flood: {}, {per_second}/s", kind_name(*kind)),
        Trouble::UdpLoss { parts } => format!("datagram loss {} %", parts / 10_000),
    }
}

fn kind_name(kind: FloodKind) -> &'static str {
    match kind {
        FloodKind::Noise => "noise",
        FloodKind::NearlyRight => "near-valid announcements",
        FloodKind::Newcomers => "new brokers",
        FloodKind::Outside => "disallowed addresses",
        FloodKind::Aliases => "GUID aliases",
    }
}

fn list(hosts: &[u32]) -> String {
    let names: Vec<String> = hosts.iter().map(u32::to_string).collect();
    names.join(",")
}

/// Returns whether a fault is instantaneous, so that its duration has no meaning.
pub(super) fn is_instant(what: &Trouble) -> bool {
    matches!(
        what,
        Trouble::ServiceStep { .. }
            | Trouble::BrokerStep { .. }
            | Trouble::ScriptFlush { .. }
            | Trouble::FlushAll { .. }
            | Trouble::Trim { .. }
            | Trouble::KillClients { .. }
            | Trouble::Reset { .. }
            | Trouble::ResetOne { .. }
            | Trouble::ForgedDown { .. }
    )
}
