//! Request tags: each command carries a [`Route`], which names the state machine that receives its reply.

use crate::id::{ConnId, OpId, SubId, TopicId};

/// Whose answer a reply is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Nobody's any more.
    Discard,
    /// The connection's own: a step of the handshake, a sign of life.
    Own(Own),
    /// The announcer's sign of life.
    Announcer,
    /// The announcer's query for the server's ports.
    Listeners,
    /// Whether a broker has memory again.
    Memory,
    /// An operation's.
    Op(OpId),
    /// The registration of a topic by the producer.
    Register(TopicId),
    /// A partition that the producer trims, by its topic and its number.
    Trim(TopicId, u32),
    /// A step of the producer's trimming pass on a full broker.
    Reclaim,
    /// Whether a broker is still being emptied.
    Draining,
    /// A comparison of brokers with equal store ids.
    Duplicate(DuplicateTag),
    /// A consumer's.
    Consumer(SubId, TopicTag),
    /// A consumer's of a list queue.
    List(SubId, ListTag),
    /// Of a broker to requests of this process; by the number of the command.
    Ask(u32),
    /// Answers to such requests.
    Replies,
    /// A server's of requests.
    Serve(SubId, ServeTag),
    /// The listeners'.
    Broadcast(BroadcastTag),
}

/// Commands a connection sends for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Own {
    Hello,
    Auth,
    SetName,
    Select,
    ClientId,
    Unblock,
    Info,
    Ping,
    Time,
    NameStore,
    Store,
    Identity,
    Poll,
    ProbeWritten,
    ReaderStore,
    /// Sent on the command connection to verify this read connection.
    Verify(ConnId),
}

/// Identifies a command sent by a topic consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TopicTag {
    Ensure,
    Rejoin,
    /// How many partitions the topic has by now.
    Meta,
    Read,
    Tail,
    Watch,
    Ack,
    /// To so many batches of acknowledgements.
    Acks(u16),
    Renew,
    Survey(u16),
    Type(u16),
    Trim(u16),
    Claim,
    Retry,
    Due,
    Move(u16),
    Dead,
    Release,
    Tick,
    Note,
    Reap,
    Kill,
    Leave,
    /// Of putting the data set's name back.
    Name,
    /// Of which copies of messages nobody has handled another; by the number of the question.
    Once(u32),
}

/// Identifies a command sent by a list queue consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListTag {
    Read,
    /// Of what became of messages; by the number of the command.
    Said(u32),
    /// Of later names for what is in hand; by the number of the command.
    Prolonged(u32),
    /// Of moving what is due.
    Due,
    /// Whether the server tells which keys expire.
    Tells,
    /// Whether it is this subscription's turn to look for what the dead held.
    Turn,
    /// Of looking for what others hold.
    Scan,
    /// Of putting back what the dead held.
    Recovered,
    /// Whether a client of before version 3 was here.
    Older,
}

/// Identifies a command sent by a request server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServeTag {
    /// For requests that lie there, or for the next one.
    Requests,
    /// That requests are answered or given back; by the number of the command.
    Said(u32),
    /// That what another server held is given back.
    Recovered,
    /// That what nobody has in hand is given back.
    Mended,
}

/// Identifies a command sent by the broadcast listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BroadcastTag {
    /// Where the streams of new listeners end; on the command lane. By its number: a script that the server had forgotten is
    /// answered late.
    Begin(u32),
    /// Whether what was read last is still there; on the readers' connection, unless it was forgotten there.
    Look(u32),
    Read,
    /// Whether a read that waits was woken; on the command lane.
    Wake,
}

/// Identifies the command that a reply belongs to. The number is the serial of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DuplicateTag {
    ProbeWritten(u32),
    Compared(u32),
    StoreId,
}
