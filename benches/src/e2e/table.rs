//! Prints the results of `e2e`, as one table per workload or as JSON.

use super::Score;
use super::contender::Contender;
use super::job::Outcome;

/// Prints the contenders and the meaning of the columns.
pub(crate) fn legend(contenders: &[Contender]) {
    for who in contenders {
        println!("{:<9} {}; {}", who.name, who.setup, who.promise);
    }
    println!("own: the server and the client have a core each; one: they share a core");
    println!("client, server: CPU µs per message; CPU eff: raw's total CPU time divided by the contender's");
}

/// Prints one workload, with one line per contender.
///
/// # Errors
///
/// A result cannot be serialised as JSON.
pub(crate) fn print(scores: &[Score], json: bool) -> Outcome<()> {
    if json {
        for score in scores {
            println!("{}", serde_json::to_string(score)?);
        }
        return Ok(());
    }
    let Some(Score { what, size, load, cores, .. }) = scores.first() else { return Ok(()) };
    let load = if load.is_empty() { String::new() } else { format!(", {load}") };
    let title = format!("{what} {size} B{load}, {cores}");
    let timed = scores.iter().any(|score| score.latency[0] > 0.0);
    let latencies = if timed { "   p50 µs      p99    p99.9  p50 vs raw" } else { "" };
    println!("\n{title:<34}    msg/s vs raw  client  server CPU eff{latencies}");
    for score in scores {
        let Score { contender, per_second, ratio, client_cpu, server_cpu, cpu_ratio, .. } = score;
        print!("  {contender:<32}{per_second:>9.0}{ratio:>7.2}{client_cpu:>8.2}{server_cpu:>8.2}{cpu_ratio:>8.2}");
        if timed {
            let [p50, p99, p999] = score.latency;
            print!("{p50:>9.0}{p99:>9.0}{p999:>9.0}{:>12.2}", score.latency_ratio);
        }
        if score.bytes > 0.0 {
            print!("  {:.1} MB per 10,000 in flight", score.bytes / 1e6);
        }
        println!();
    }
    Ok(())
}
