//! `flota clear`: deletes the waiting and delayed messages of a list queue.

use flota_core::driver::Error;
use serde::Serialize;

use crate::args::ClearArgs;
use crate::commands::push::list;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::loss::Loss;
use crate::output::{self, count, total};
use crate::partial::PartialAdmin;
use crate::unknown;

pub(crate) async fn run(args: &ClearArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.of.fleet).await?;
        fleet.wait_for_all().await?;
        let done = clear(&fleet, args).await;
        fleet.client.close(CLOSE).await?;
        done.map(|()| End::Done)
    })
    .await
}

async fn clear(fleet: &Fleet, args: &ClearArgs) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Cleared<'a> {
        list: &'a str,
        length: u64,
        scheduled: u64,
        #[serde(flatten)]
        loss: Loss,
    }
    let name = &args.of.list;
    let failed = |why| Failure::new("clear", format!("cannot clear queue {name}: {why}"));
    let mut marked = PartialAdmin::new(fleet);
    let queues = marked.admin.queues(&args.of.prefix, Some(name)).await.map_err(failed)?;
    if queues.is_empty() {
        unknown::warn_of_empty_queue(fleet, &args.of.prefix, name).await;
    }
    // Messages in flight are not deleted, so they are not counted.
    let (length, scheduled) = queues.first().map_or((0, 0), |queue| (queue.lag, queue.scheduled));
    let what = format!("{} and {}", count(length, "waiting message"), count(scheduled, "delayed message"));
    let loss = Loss::exactly(total([length, scheduled]), args.dry_run);
    let summary = Cleared { list: name, length, scheduled, loss };
    if args.dry_run {
        if args.json {
            marked.json(&summary)?;
        } else {
            output::line(&format!("dry run: {what} would be deleted from queue {name} ({})", loss.text()))?;
        }
        return marked.end_read(args.json);
    }
    if !args.yes {
        return Err(Failure::usage(format!("this would delete {what} from queue {name}")).hint("add --yes to confirm"));
    }
    let cleared = match list(fleet, &args.of).clear().await {
        // The available brokers were cleared.
        cleared @ (Ok(()) | Err(Error::NoSuchBroker(_))) => cleared,
        Err(why) => return Err(failed(why)),
    };
    if args.json {
        marked.json(&summary)?;
    } else {
        output::line(&format!("{what} deleted from queue {name} ({})", loss.text()))?;
    }
    marked.require_all()?;
    cleared.map_err(failed)
}
