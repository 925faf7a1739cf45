use bytes::Bytes;
use flota_core::config::Endpoint;
use flota_core::id::{BrokerId, ConnId, Id};
use flota_core::output::{Unready, UnreadyReason};
use flota_core::script::Script;

use super::*;
use crate::oracle::consumer::tests::{consuming, entry, fields};
use crate::oracle::testing::{Bench, NOTHING};
use crate::seen::{Line, Word};
use crate::world::broker_address;

#[test]
fn only_a_worker_that_has_not_noticed_a_freeze_may_dead_letter_a_good_message() {
    let (freeze, stop) = (|| Trouble::BrokerPause { broker: 0 }, Trouble::BrokerStop { broker: 0 });
    for (what, has_noticed, violated) in
        [(freeze(), false, &NOTHING[..]), (freeze(), true, &[78]), (stop, false, &[78])]
    {
        let mut plan = consuming();
        plan.faults.push(Fault { at_ms: 0, for_ms: 500, what });
        let mut bench = Bench::new(plan, |_| Box::new(Blame::new(Workers::Outage)));
        let address = Endpoint::Ip(broker_address(0, false));
        bench.begin();
        bench.service(What::Dialled { conn: ConnId::from_parts(0, 0), line: Line(0), to: address.clone() });
        if has_noticed {
            let change = BrokerChange::Unready(Unready { reason: UnreadyReason::Timeout, detail: String::new() });
            bench.service(What::Fleet { id: BrokerId::from_parts(0, 0), address, change });
        }
        bench.execute(Word::Script(Script::Claim));
        bench.change(Change::Added {
            key: Bytes::from_static(b"stream:topic:t0:dlq"),
            id: entry(1),
            fields: fields(1),
        });
        assert_eq!(bench.violated(), violated, "{has_noticed}");
    }
}
