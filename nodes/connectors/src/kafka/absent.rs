//! The consumer and producer of a build without the `kafka` feature. Neither can be made.

use futures_util::future::BoxFuture;

use super::{Offsets, Outgoing, Polled, Settings};
use crate::Result;

pub enum Consumer {}
pub enum Producer {}

pub(super) fn refuse<T>() -> Result<T> {
    Err("kafka.brokers is set, but this build has no Kafka client; build it with the cargo feature 'kafka'"
        .into())
}

impl Consumer {
    pub fn connect(_: &Settings, _: Offsets) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async { refuse() })
    }

    pub fn poll(&mut self, _: usize) -> BoxFuture<'_, Result<Polled>> {
        match *self {}
    }
}

impl Producer {
    pub fn connect<'a>(_: &'a Settings, _: &'a str) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async { refuse() })
    }

    pub fn send(&self, _: Vec<Outgoing>) -> BoxFuture<'_, Result<()>> {
        match *self {}
    }

    pub fn last_key(&self) -> BoxFuture<'_, Option<String>> {
        match *self {}
    }
}
