//! A cluster member, as recorded in the metadata log.

use std::fmt;

use trefoil_model::NodeId;

/// A failure domain: at most one replica of a vnode lies in it. Ordered by region, then name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zone {
    /// The zone's region.
    pub region: String,
    /// The zone's name within the region.
    pub name: String,
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.region, self.name)
    }
}

/// The state of a node in its life cycle. The numbers are stored in files and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum NodeState {
    /// Owns nothing: a spare, or the witness.
    Joining = 1,
    /// Owns vnodes, or receives some in the running plan.
    Serving = 2,
    /// Owns vnodes but is about to stop, so it should not be chosen as a leader or coordinator.
    Draining = 3,
    /// Owns nothing once the running plan ends.
    Leaving = 4,
    /// Declared lost; it never comes back, and other nodes rebuild its vnodes.
    Down = 5,
    /// Owns nothing and never comes back; its id is not reused.
    Gone = 6,
}

impl NodeState {
    /// Every state, by ascending number.
    pub const ALL: [NodeState; 6] = [
        NodeState::Joining,
        NodeState::Serving,
        NodeState::Draining,
        NodeState::Leaving,
        NodeState::Down,
        NodeState::Gone,
    ];

    /// The number that stands for the state in files.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// The state with this number, if there is one.
    pub fn from_code(code: u8) -> Option<NodeState> {
        NodeState::ALL.get(usize::from(code).checked_sub(1)?).copied()
    }

    /// Whether a node in this state may own vnodes.
    pub fn owns_vnodes(self) -> bool {
        !matches!(self, NodeState::Joining | NodeState::Gone)
    }

    /// The state's name for display.
    pub fn name(self) -> &'static str {
        match self {
            NodeState::Joining => "joining",
            NodeState::Serving => "serving",
            NodeState::Draining => "draining",
            NodeState::Leaving => "leaving",
            NodeState::Down => "down",
            NodeState::Gone => "gone",
        }
    }
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The node's id, which is never reused.
    pub id: NodeId,
    /// The node's zone, which never changes.
    pub zone: Zone,
    /// The node's state.
    pub state: NodeState,
    /// `host:port` where other nodes reach it.
    pub peer_address: String,
    /// `host:port` where clients reach it.
    pub client_address: String,
}
