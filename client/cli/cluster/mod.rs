//! The commands that show, resize and maintain a running cluster.

pub(crate) mod asked;
pub(crate) mod clients;
pub(crate) mod clock;
pub(crate) mod compaction;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod flush;
pub(crate) mod health;
pub(crate) mod hints;
pub(crate) mod history;
pub(crate) mod limits;
pub(crate) mod members;
pub(crate) mod node;
pub(crate) mod rebuild;
pub(crate) mod region;
pub(crate) mod repair;
pub(crate) mod replicas;
pub(crate) mod ring;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod tables;
pub(crate) mod top;
pub(crate) mod traces;
pub(crate) mod upgrade;
pub(crate) mod verify;
