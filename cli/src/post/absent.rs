//! Replaces the `post` module in a build without the feature `http`.

use std::time::Duration;

use flota_tokio::{Job, Payload, Request};

use crate::args::{ConsumeArgs, ServeArgs};
use crate::error::Failure;
use crate::verdict::Verdict;

pub(crate) enum Post {}

impl Post {
    pub(crate) fn for_messages(_: &str, _: &ConsumeArgs) -> Result<Self, Failure> {
        Err(unavailable())
    }

    pub(crate) fn for_calls(_: &str, _: &ServeArgs) -> Result<Self, Failure> {
        Err(unavailable())
    }

    pub(crate) async fn run(&self, _: &Job, _: &str) -> (Verdict, Option<u16>) {
        match *self {}
    }

    pub(crate) async fn answer(&self, _: &Request) -> Option<Result<Payload, String>> {
        match *self {}
    }

    pub(crate) async fn until_down(&self) {
        match *self {}
    }

    pub(crate) async fn until_up(&self, _: Option<Duration>) -> Result<(), Failure> {
        match *self {}
    }

    pub(crate) async fn check_reached(&self) -> Result<(), Failure> {
        match *self {}
    }
}

fn unavailable() -> Failure {
    Failure::usage("--post is not available: this flota was built without the feature `http`")
        .hint("build it with the default features, or add `--features http` to the cargo command")
}
