//! What the crates of featureops share about the messages. Not a stable interface.

pub mod audit;
pub mod backoff;
pub mod byte_order_mark;
pub mod cut;
pub mod decision;
pub mod flag;
pub mod ids;
pub mod names;
pub mod number;
pub mod operation;
pub mod person;
pub mod roles;
pub mod rules_versions;
pub mod series;
pub mod stages;
pub mod targeting;
pub mod token;
pub mod units;
pub mod value;
pub mod words;

use crate::v1;

/// The environment that always exists.
pub const PRODUCTION: &str = "production";

/// A request message, with its method and response.
pub trait Rpc: prost::Message + Clone + 'static {
    /// As `FlagService/GetFlag`.
    const METHOD: &'static str;
    type Response: prost::Name + Default + 'static;

    /// Makes a write safe to repeat.
    fn set_request_id(&mut self, _id: String) {}
}

/// A write that has a request id and can be a dry run.
pub trait WriteRpc: Rpc {
    fn set_validate_only(&mut self, only: bool);
}

/// A request for one page of a list.
pub trait ListRpc: Rpc + Default {
    fn set_page(&mut self, size: i32, token: String);

    /// Names the environment, unless the list is of the whole cluster.
    fn set_parent(&mut self, _parent: String) {}
}

/// A public message's name with its package, which `prost::Name` has only at run time.
pub trait FullName {
    const FULL_NAME: &'static str;
}

include!(concat!(env!("OUT_DIR"), "/methods.rs"));

/// The event under which the history keeps the traits of an `identify` call.
pub const TRAITS_EVENT: &str = "(identify)";

/// Precedes an experiment's key in the list of received events.
pub const EXPOSURE_PREFIX: &str = "(exposure) ";
