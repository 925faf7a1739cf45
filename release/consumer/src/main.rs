//! A user's program: it handles the message that release/test has sent, and broadcasts another.

use flota_broadcast::{Message, Outcome};
use flota_tokio::{HandlerResult, Options, connect_with};

#[tokio::main(flavor = "current_thread")]
async fn main() -> HandlerResult {
    let fleet = connect_with(Options::from_env()?).await?;
    let mut jobs = fleet.topic("in").group("rust").subscribe().await?;
    let job = jobs.next().await.ok_or("the subscription ended")?;
    let number: u32 = job.text()?.parse()?;
    fleet.topic("out").send((number * 2).to_string()).await?;
    job.done();

    let broker = flota_broadcast::connect("flota://").await?;
    let news = broker.channel("news").await?;
    let subscription = news.subscribe(|_: Message| async { Ok(Outcome::Done) }).await?;
    news.publish("released").await?;
    subscription.until(|stats| stats.handled == 1).await;
    Ok(())
}
