//! `flota pop`: removes messages from a list queue and prints them.

use flota_core::driver::{Mail, Mails};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::args::PopArgs;
use crate::commands::push::list;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{Addresses, Fleet};
use crate::output;
use crate::print_loop::{PREFETCH, Printed, Source, max_within, print_messages};
use crate::printer::Printer;
use crate::receipts::{Receipts, SETTLE, settled};
use crate::signal::Signals;

pub(crate) async fn run(args: &PopArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let fleet = Fleet::connect(&args.of.fleet).await?;
    let list = list(&fleet, &args.of);
    let subscribed = max_within(args.max, PREFETCH).map_or(list.clone(), |max| list.in_flight(max)).subscribe().await;
    let mails =
        subscribed.map_err(|why| Failure::new("subscribe", format!("cannot read queue {}: {why}", args.of.list)))?;
    let mut queue =
        Queue { mails, addresses: Addresses::of(&fleet.client), receipts: Receipts::new(), json: args.json };
    let mut printer = Printer::default();
    let outcome = print_messages(&fleet, args.max, args.idle, &mut signals, &mut printer, &mut queue).await;
    let closed = settled(queue.mails.close(SETTLE), &mut signals).await;
    queue.receipts.close(&fleet).await;
    printer.report_unread(&outcome).await;
    outcome.map(|end| if end == End::Done { closed } else { end })
}

struct Queue {
    mails: Mails,
    addresses: Addresses,
    receipts: Receipts,
    json: bool,
}

impl Source for Queue {
    type Message = Mail;

    async fn next(&mut self) -> Option<Mail> {
        self.mails.next().await
    }

    fn line(&mut self, mail: &Mail) -> Option<Vec<u8>> {
        let broker = self.addresses.of_broker(mail.broker());
        let line = render(mail, &broker, self.json);
        line.inspect_err(|why| tracing::warn!("rejected an undecodable message on {broker}: {why}"))
            .ok()
            .map(String::into_bytes)
    }

    fn settle(&mut self, mail: Mail, printed: Printed) {
        match printed {
            Printed::Yes => {
                self.receipts.track(self.addresses.of_broker(mail.broker()), mail.id().to_string(), mail.done())
            }
            Printed::No => drop(mail.release()),
            Printed::Undecodable => drop(mail.reject()),
        }
    }
}

fn render(mail: &Mail, broker: &str, json: bool) -> Result<String, String> {
    let text = mail.text().map_err(|why| why.to_string())?;
    // JSON has line breaks only between tokens, so removing them keeps the value and gives one line per message.
    let text = &text.split(['\r', '\n']).map(str::trim_ascii).collect::<String>();
    if json {
        let body = serde_json::from_str(text).map_err(|why| why.to_string())?;
        Ok(output::to_json(&Line { id: mail.id(), body, from: mail.from(), broker }))
    } else {
        Ok(serde_json::from_str::<String>(text).unwrap_or_else(|_| text.to_string()) + "\n")
    }
}

/// A message, as `--json` writes it.
#[derive(Serialize)]
struct Line<'a> {
    id: &'a str,
    body: &'a RawValue,
    from: &'a str,
    broker: &'a str,
}
