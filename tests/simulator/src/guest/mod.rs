//! The guests of a simulated cluster, correct or Byzantine.
//!
//! A [`Guest`] is one running guest process. The engine passes it doorbell, network and timer
//! inputs, and performs the actions that it returns. Every guest is the production core under the
//! same driver. If it has strategies, they rewrite the inputs and actions of that core.
//!
//! | module | purpose |
//! |---|---|
//! | `driver` | runs the core |
//! | `outputs` | executes the core's actions |
//! | `report` | events for the history |
//! | [`strategies`] | attacks as data, and how a seed selects them |
//! | `byzantine` | applies the strategies to inputs and actions |
//! | `view` | a Byzantine guest's knowledge of the cluster |
//! | `rewrite`, `schemes`, `openings` | altered and added frames |
//! | `decoys` | records that readers ignore, to hide a delay |
//! | `lies` | false answers to clients |
//! | `section6` | false checkpoint claims and snapshots |
//! | `abuse` | attacks on the write file |
//! | [`script`] | state shared by colluding guests |
//! | [`store`] | a correct guest's snapshots on disk |
//! | `network` | connections to clients and other guests |

mod abuse;
mod byzantine;
mod decoys;
mod driver;
mod echoes;
mod lies;
mod network;
mod openings;
mod outputs;
mod report;
mod rewrite;
mod schemes;
pub mod script;
mod section6;
pub mod store;
pub mod strategies;
#[cfg(test)]
mod tests;
mod view;

use protocol::messages::{OrderMessage, ToClient, ToGuest, ToServer};
use protocol::news::News;
use protocol::queries::{NamedAnswer, QueryFrame};
use shared_registers::crypto::{ClusterId, MacKey};
use shared_registers::ids::{ClientId, Micros, ServerId};
use shared_registers::layout::Geometry;

use crate::history::Event;
pub use driver::Guest;
use script::Script;
use store::Disk;
use strategies::Strategy;

/// The configuration of a guest process.
#[derive(Clone)]
pub struct GuestConfig {
    /// The server.
    pub me: ServerId,
    /// The number of servers.
    pub n: usize,
    /// The number of clients, including those that are added later.
    pub clients: usize,
    /// The cluster.
    pub cluster: ClusterId,
    /// The shape of its two files.
    pub geometry: Geometry,
    /// The configuration of the production core.
    pub core: protocol::guest::Config,
    /// Whether the application is the coordination service.
    pub coordination: bool,
    /// How often its guard wants a tick (L3).
    pub tick_every: Option<Micros>,
    /// The time between the turns of a correct guest that catches up. With `None` it takes no time,
    /// and the guest accepts no connections before.
    pub start_pause: Option<Micros>,
    /// The guest's attacks. Empty for a correct guest.
    pub strategies: Vec<Strategy>,
    /// The seed of its random choices.
    pub seed: u64,
    /// The request keys that lying clients leaked, by host. A guest knows no other request keys.
    pub lying: Vec<(ClientId, Vec<MacKey>)>,
    /// The state shared by all Byzantine guests.
    pub script: Script,
    /// A correct guest's snapshot disk and the duration of a write. The guest claims a snapshot
    /// only after storing it. With `None`, snapshots stay in memory.
    pub store: Option<(Disk, Micros)>,
}

/// An input to a guest.
#[derive(Debug)]
pub enum GuestInput {
    /// Its host rang: there may be news in the registers.
    Registers,
    /// A message on a client's authenticated connection.
    FromClient(ClientId, ToServer),
    /// A query on that connection.
    Query(ClientId, QueryFrame),
    /// A client has a new connection, on which it gets news.
    ClientConnected(ClientId),
    /// The connection of a client is gone; so is its subscription.
    ClientLost(ClientId),
    /// A request that another guest forwards.
    FromGuest(ServerId, OrderMessage),
    /// Another guest's fetch of a snapshot piece, or its answer (section 6).
    Transfer(ServerId, ToGuest),
    /// The connection to a snapshot source closed. Messages in flight are lost.
    SourceLost(ServerId),
    /// [`Guest::next_deadline`] has come, or is near.
    Timer,
}

/// An action that a guest asks the engine to perform.
#[derive(Debug)]
pub enum GuestOutput {
    /// Send this to a client.
    ToClient(ClientId, ToClient),
    /// Send this news to a client.
    News(ClientId, News),
    /// Send this answer to a query.
    Answer(ClientId, NamedAnswer),
    /// Forward this to another guest.
    ToGuest(ServerId, OrderMessage),
    /// Ask another guest for a piece of a snapshot, or answer it (section 6).
    Transfer(ServerId, ToGuest),
    /// Ring the host's doorbell: frames were written.
    RingHost,
    /// Add this event to the history. Only the events of correct guests count.
    Note(Event),
}
