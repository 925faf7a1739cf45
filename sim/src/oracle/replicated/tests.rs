use super::*;
use crate::oracle::testing::{Bench, NOTHING, plan};

#[test]
fn only_a_scheduled_message_may_be_resent_on_the_connection_of_a_refused_marker() {
    for (delay_ms, marker, expected) in [(Some(5), 0, &NOTHING[..]), (Some(5), 1, &[72]), (None, 0, &[72])] {
        let mut plan = plan(1, 1, 1);
        plan.work[0].delay_ms = delay_ms;
        let mut bench = Bench::new(plan, |_| Box::new(Replicated::default())).with_replicas();
        let add = || What::Executed { line: Line(0), command: Word::Add(Some(Item(0))), refused: None };
        bench.broker(add());
        bench.broker(What::Executed {
            line: Line(marker),
            command: Word::Other("WriteProbe"),
            refused: Some("OOM".into()),
        });
        bench.broker(add());
        assert_eq!(bench.violated(), expected, "delay: {delay_ms:?}, marker on connection {marker}");
    }
}
