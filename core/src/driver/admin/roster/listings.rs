//! An operator's changes to the [listings](crate::roster), which work however the client has found its brokers.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::announce::Keys;
use crate::config::Endpoint;
use crate::diagnostic::Diagnostic;
use crate::driver::admin::scope::{join_all, unless_refused};
use crate::driver::admin::{Admin, Broker};
use crate::driver::client::Error;
use crate::key::ROSTER;
use crate::op::{OpError, Refused};
use crate::options::KeySource;
use crate::reply::ErrorReply;
use crate::roster::{Listing, MAX_MEMBERS, Membership, RosterCopy, Rules, Server, State};

impl Admin {
    /// Gives `address` the state that `decide` returns for its newest listing, which may be one that clients refuse. Returns the
    /// state that it has replaced. Without `is_shared`, it touches no key outside the client's namespace.
    pub(super) async fn edit_listing(
        &self,
        address: &Endpoint,
        is_shared: bool,
        decide: impl FnOnce(Option<&Listing>) -> Option<State>,
    ) -> Result<Option<State>, Error> {
        let (brokers, now_ms) = (self.ready_in(&self.client.fleet()), self.now_ms().await?);
        let copies = join_all(brokers.iter().map(|it| it.listings(is_shared)).collect()).await;
        let stored = || copies.iter().flatten().flat_map(|(_, copy)| copy.listings());
        let known = stored().filter(|listing| listing.address() == address).max();
        let Some((state, broker)) = decide(known).zip(brokers.iter().min_by_key(|it| it.info.address == *address))
        else {
            return Ok(None);
        };
        let mut rules = self.rules().map_err(|why| broker.refused(&why))?;
        if let Some(known) = known.filter(|known| state != State::Up || known.state() == State::Drained) {
            rules.name = Some(known.name().into());
        }
        let signed = || stored().filter(|it| it.is_signed() && it.state() == State::Up);
        if signed().next().is_some() && !signed().any(|it| rules.keys.as_ref().is_some_and(|keys| it.signers(keys) > 0))
        {
            return Err(broker.refused("the roster is signed; pass its key with --announce-key-file"));
        }
        let mut membership = Membership::new(rules);
        for (_, copy) in brokers.iter().zip(&copies).filter(|(it, _)| it.is_trusted()).flat_map(|(_, copy)| copy) {
            membership.merge(copy, now_ms);
        }
        membership.set(address, state, None, known.map_or(0, Listing::version).max(now_ms));
        if membership.members() > MAX_MEMBERS {
            return Err(broker.refused("the roster is full; remove dead brokers with `flota roster remove`"));
        }
        let replaced = known.map(Listing::state);
        let write = async |(broker, copy): (&Broker, Result<(String, RosterCopy), Error>)| {
            let (key, copy) = copy?;
            broker.repair(&membership, &key, &copy).await
        };
        join_all(brokers.iter().zip(copies).map(write).collect()).await.into_iter().collect::<Result<Vec<()>, _>>()?;
        Ok(replaced)
    }

    /// Takes a drained broker without an announcer out of the fleet, or returns it. An announcer withdraws its own broker.
    pub(in crate::driver::admin) async fn list_as_drained(&self, address: &Endpoint, is_drained: bool) {
        let decide = |known: Option<&Listing>| match (known.filter(|it| it.store().is_none())?.state(), is_drained) {
            (State::Up | State::Lost, true) => Some(State::Drained),
            (State::Drained, false) => Some(State::Up),
            _ => None,
        };
        let is_shared = self.client.options().bootstraps();
        let warning = match self.edit_listing(address, is_shared, decide).await {
            Ok(Some(_)) if is_drained && self.client.namespace().is_some() => {
                Diagnostic::warning("drain_other_namespaces", "the broker now gets no messages in any namespace")
                    .with_remedy("if other namespaces use it, drain them too before you stop it")
            }
            Ok(_) => return,
            Err(error) => Diagnostic::warning("roster_not_written", format!("cannot change the roster entry: {error}")),
        };
        self.client.report(warning.with_broker(address.clone()));
    }

    /// Discards the inherited rosters that [`add_to_roster`](Self::add_to_roster) would merge: those of the new server, and of
    /// unlisted bootstrap servers. A fixed list may know a member by an unlisted address.
    pub(super) async fn discard_inherited_rosters(&self, new: &Endpoint) -> Result<(), Error> {
        let seeds = self.client.options().bootstrap_addresses();
        let is_candidate =
            |it: &&Broker| it.info.address == *new || (!it.info.is_static && seeds.contains(&it.info.address));
        for broker in self.ready_in(&self.client.fleet()).iter().filter(is_candidate) {
            let store = broker.store().await?;
            unless_refused(broker.discard_inherited(ROSTER, &store, broker.info.address == *new).await)?;
            broker.discard_inherited(&self.own_roster(), &store, broker.info.address == *new).await?;
        }
        Ok(())
    }

    /// Copies the listings on the broker at `address` to the namespace's roster at `key`, for the users whose ACL allows no
    /// other key. Every member gets them, because a client admits a server only if it has its own listing.
    pub(super) async fn mirror_listings(&self, key: &str, address: &Endpoint) -> Result<(), Error> {
        let is_wanted = key != ROSTER && self.client.options().bootstraps();
        let brokers = self.ready_in(&self.client.fleet());
        let Some(broker) = brokers.iter().find(|it| is_wanted && it.info.address == *address) else { return Ok(()) };
        let mut membership = Membership::new(self.rules().map_err(|why| broker.refused(&why))?);
        membership.merge(&broker.listings(true).await?.1, 0);
        let mirror = async |to: &Broker| {
            let copy = to.read(RosterCopy::read_by_script(key), RosterCopy::parse).await?;
            // Only its own announcer can tell whether another server has inherited listings that do not name it.
            let is_unclaimed =
                to.info.address != *address && copy.has_listings() && copy.version_of(&to.info.address).is_none();
            if is_unclaimed { Ok(()) } else { to.repair(&membership, key, &copy).await }
        };
        let members =
            brokers.iter().filter(|it| it.info.address == *address || membership.listing(&it.info.address).is_some());
        join_all(members.map(mirror).collect()).await.into_iter().collect()
    }

    /// Fails if the key file cannot be read.
    fn rules(&self) -> Result<Rules, String> {
        let options = self.client.options();
        let keys = options.settings().announce_keys.as_ref().map(|source| match source {
            KeySource::Keys(keys) => Ok(keys.clone()),
            KeySource::File(path) => Keys::from_file(path).map_err(|error| error.to_string()),
        });
        Ok(Rules { keys: keys.transpose()?, ..options.roster_rules() })
    }
}

impl Broker {
    /// The key and the contents of the roster that all namespaces share, if `is_shared` and the ACL allows it, or else of the
    /// client's own.
    async fn listings(&self, is_shared: bool) -> Result<(String, RosterCopy), Error> {
        let read = async |key: String| {
            Ok((key.clone(), self.read(RosterCopy::read_by_script(&key), RosterCopy::parse).await?))
        };
        match if is_shared { unless_refused(read(ROSTER.into()).await)? } else { None } {
            Some(shared) => Ok(shared),
            None => read(self.admin.own_roster()).await,
        }
    }

    /// Discards the roster at `key` if it was written for another address. `store` is this broker's store id. A broker that
    /// `is_added` also loses a roster that a fleet has only presumed to be its own.
    pub(super) async fn discard_inherited(&self, key: &str, store: &str, is_added: bool) -> Result<(), Error> {
        let (address, copy) =
            (&self.info.address, self.read(RosterCopy::read_by_script(key), RosterCopy::parse).await?);
        if copy.is_inherited(core::slice::from_ref(address), Some(store), None)
            || (is_added && copy.is_presumed(address, store))
        {
            self.read(copy.discard(key, address, store, None), RosterCopy::parse).await?;
        }
        Ok(())
    }

    fn refused(&self, why: &str) -> Error {
        Error::Op(OpError::Refused(
            Refused { broker: self.info.address.clone(), error: ErrorReply::new(why.as_bytes()) }.into(),
        ))
    }

    async fn repair(&self, membership: &Membership, key: &str, copy: &RosterCopy) -> Result<(), Error> {
        let server = membership.state(&self.info.address).map_or(Server::Unlisted, |_| Server::Confirmed);
        match membership.repair(key, copy, server) {
            Some(command) => self.read(command, RosterCopy::parse).await.map(drop),
            None => Ok(()),
        }
    }
}
