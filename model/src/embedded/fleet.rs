//! A fleet of embedded brokers and its tokio clients, for tests.

use std::fmt;
use std::io;
use std::ops::Deref;

use flota_tokio::{BrokerInfo, Client, Config, ConnectError, Stopped};

use super::control::{Action, Shutdown};
use super::{Embedded, Options};

/// A fleet of in-memory brokers for a test. Dropping it stops the brokers, so keep it for as long as its clients are in
/// use.
///
/// Use [`stop_broker`](Self::stop_broker), [`kill_broker`](Self::kill_broker) and
/// [`restart_broker`](Self::restart_broker) to test an outage.
#[derive(Debug)]
pub struct Fleet {
    brokers: Vec<Embedded>,
}

/// A [`Client`] that owns its embedded broker, returned by [`client`].
///
/// It dereferences to [`Client`]. Dropping it stops the broker, so it must outlive the topics, groups and client clones
/// created from it.
#[derive(Debug)]
pub struct OwnedClient {
    client: Client,
    fleet: Fleet,
}

/// Starts one in-memory broker and returns a client that is connected to it and ready.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let flota = flota_model::embedded::client().await?;
/// let orders = flota.topic("orders");
/// orders.send("4 apples").await?;
///
/// let mut billing = orders.group("billing").subscribe().await?;
/// let job = billing.next().await.expect("the group reads from the start");
/// assert_eq!(job.body(), b"4 apples");
/// job.done().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// If a loopback port cannot be bound, or the system's random number generator is unavailable.
///
/// # Panics
///
/// If called outside a tokio runtime, or in a runtime without the I/O and time drivers.
pub async fn client() -> Result<OwnedClient, StartError> {
    let fleet = Fleet::start(1)?;
    let client = fleet.client().await?;
    Ok(OwnedClient { client, fleet })
}

impl Fleet {
    /// Starts `brokers` in-memory brokers on free loopback ports.
    ///
    /// # Errors
    ///
    /// If a loopback port cannot be bound or a thread cannot be started.
    pub fn start(brokers: usize) -> io::Result<Self> {
        let brokers = (0..brokers).map(|_| Embedded::start(Options::default())).collect::<io::Result<_>>()?;
        Ok(Self { brokers })
    }

    /// The brokers, including stopped ones. A broker's index and address never change.
    #[must_use]
    pub fn brokers(&self) -> &[Embedded] {
        &self.brokers
    }

    /// A client configuration that lists exactly these brokers. Adjust it and pass it to [`flota_tokio::connect`].
    #[must_use]
    pub fn config(&self) -> Config {
        Config { brokers: self.brokers.iter().map(|broker| broker.address().into()).collect(), ..Config::default() }
    }

    /// Connects a new client, and waits until it is ready to use every running broker.
    ///
    /// # Errors
    ///
    /// If the fleet has no brokers, or the system's random number generator is unavailable.
    ///
    /// # Panics
    ///
    /// If called outside a tokio runtime, or in a runtime without the I/O and time drivers.
    pub async fn client(&self) -> Result<Client, StartError> {
        let client = flota_tokio::connect(self.config()).await?;
        // The client lists no brokers until its driver has run, so wait for the expected count.
        let is_tried = |broker: &&BrokerInfo| broker.ready || broker.unready.is_some();
        client.until(|fleet| fleet.iter().filter(is_tried).count() >= self.brokers.len()).await?;
        Ok(client)
    }

    /// Shuts down the broker at `index` of [`brokers`](Self::brokers) cleanly: sends its pending replies, waiting at most
    /// 200 ms for clients to read them, and then closes its connections.
    ///
    /// The broker keeps its data and its port for [`restart_broker`](Self::restart_broker), so no other test can take the
    /// address. Until the restart, it closes each new connection immediately instead of refusing it.
    ///
    /// Clients notice the stop asynchronously. Wait for that with [`Client::until`]:
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let flota = flota_model::embedded::client().await?;
    /// let orders = flota.topic("orders");
    /// orders.send("4 apples").await?;
    ///
    /// flota.fleet().stop_broker(0)?;
    /// flota.until(|brokers| brokers.iter().all(|broker| !broker.ready)).await?;
    /// flota.fleet().restart_broker(0)?;
    ///
    /// let mut billing = orders.group("billing").subscribe().await?;
    /// let job = billing.next().await.expect("the message survived the restart");
    /// assert_eq!(job.body(), b"4 apples");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) if `index` is out of range or the broker is already stopped.
    pub fn stop_broker(&self, index: usize) -> io::Result<()> {
        self.request(index, "stop", Action::Stop(Shutdown::Clean))
    }

    /// Stops the broker at `index` as `kill -9` would: closes its connections and discards the replies that it has not sent
    /// yet. A command may therefore have taken effect without its client receiving a reply.
    ///
    /// As with [`stop_broker`](Self::stop_broker), the broker keeps its data and its port for a restart.
    ///
    /// # Errors
    ///
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) if `index` is out of range or the broker is already stopped.
    pub fn kill_broker(&self, index: usize) -> io::Result<()> {
        self.request(index, "kill", Action::Stop(Shutdown::Kill))
    }

    /// Restarts the stopped or killed broker at `index`, on the same address and with all its data, like a Redis server
    /// with `appendfsync always`. The data was kept in memory; no files are written.
    ///
    /// The broker has a new `run_id` and an empty script cache. It accepts connections when this method returns; clients
    /// reconnect after their backoff.
    ///
    /// # Errors
    ///
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) if `index` is out of range or the broker is still running.
    pub fn restart_broker(&self, index: usize) -> io::Result<()> {
        self.request(index, "restart", Action::Restart { keep_data: true })
    }

    /// Restarts the stopped or killed broker at `index`, on the same address but without its data, like a Redis server
    /// without persistence.
    ///
    /// # Errors
    ///
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) if `index` is out of range or the broker is still running. No data is
    /// deleted in that case.
    pub fn restart_broker_empty(&self, index: usize) -> io::Result<()> {
        self.request(index, "restart", Action::Restart { keep_data: false })
    }

    fn request(&self, index: usize, verb: &str, action: Action) -> io::Result<()> {
        let result = match self.brokers.get(index) {
            Some(broker) => broker.request(action),
            None => {
                let reason = format!("the index is out of range for a fleet of {}", self.brokers.len());
                Err(io::Error::new(io::ErrorKind::InvalidInput, reason))
            }
        };
        result.map_err(|why| io::Error::new(why.kind(), format!("cannot {verb} broker {index}: {why}")))
    }
}

impl OwnedClient {
    /// The fleet that holds this client's only broker, at index 0. Use it to stop and restart the broker.
    ///
    /// This method hides [`Client::fleet`]; call that one as `Client::fleet(&owned)`.
    #[must_use]
    pub fn fleet(&self) -> &Fleet {
        &self.fleet
    }
}

impl Deref for OwnedClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

/// An error from starting an embedded broker or its client.
#[derive(Debug)]
pub enum StartError {
    /// A broker failed to start.
    Broker(io::Error),
    /// The client could not be created.
    Connect(ConnectError),
    /// The client stopped before it was ready.
    Stopped(Stopped),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broker(why) => why.fmt(f),
            Self::Connect(why) => why.fmt(f),
            Self::Stopped(why) => why.fmt(f),
        }
    }
}

impl std::error::Error for StartError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Broker(why) => Some(why),
            Self::Connect(why) => Some(why),
            Self::Stopped(why) => Some(why),
        }
    }
}

impl From<io::Error> for StartError {
    fn from(why: io::Error) -> Self {
        Self::Broker(why)
    }
}

impl From<ConnectError> for StartError {
    fn from(why: ConnectError) -> Self {
        Self::Connect(why)
    }
}

impl From<Stopped> for StartError {
    fn from(why: Stopped) -> Self {
        Self::Stopped(why)
    }
}
