//! Replaces the `kubernetes` module in a build without that feature.

use super::destinations::Source;
use crate::args::AnnounceArgs;
use crate::error::Failure;

pub(super) enum Settings {}

impl Settings {
    pub(super) fn new(_: &AnnounceArgs, _: u16) -> Result<Self, Failure> {
        Err(Failure::usage("--kubernetes is not available: this flota was built without the feature `kubernetes`")
            .hint("build it with the default features, or add `--features kubernetes` to the cargo command"))
    }

    pub(super) fn describe(&self) -> String {
        match *self {}
    }
}

pub(super) enum Volume {}

impl Volume {
    pub(super) fn start(settings: &Settings, _: &str) -> Result<Self, Failure> {
        match *settings {}
    }

    pub(super) fn check_restart(&self) -> std::future::Ready<Result<(), String>> {
        match *self {}
    }

    pub(super) fn record(&self, _: bool, _: &str, _: bool) -> std::future::Ready<()> {
        match *self {}
    }
}

pub(super) fn follow(settings: &Settings, _: Source, _: bool) -> std::future::Pending<Failure> {
    match *settings {}
}
