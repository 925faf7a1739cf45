//! Handles the driver's reports about dials, and explains early connection failures.

use alloc::format;
use alloc::string::String;

use super::Links;
use super::conn::{Conn, DialStage, Phase};
use crate::id::BrokerId;
use crate::output::{Closed, ClosedReason};
#[cfg(feature = "std")]
use crate::{effect::Cx, id::ConnId};

impl Links {
    #[cfg(feature = "std")]
    pub(crate) fn on_dial_stage(&mut self, id: ConnId, stage: DialStage, cx: &mut Cx<'_>) {
        if let Some(conn) = self.conns.get_mut(id).filter(|conn| conn.phase == Phase::ExpectConnect) {
            conn.set_stage(stage, cx.now.mono);
            cx.timers.arm(conn.timer, conn.deadline(&cx.config.timing));
        }
    }

    /// The database that the broker's connections use.
    pub(crate) fn database(&self, broker: BrokerId) -> u32 {
        self.links.get(broker).map_or(0, |link| link.access.database())
    }
}

/// Why a dial has timed out.
pub(super) fn timeout_detail(stage: DialStage) -> &'static str {
    match stage {
        DialStage::Resolving => "the host name lookup timed out; check the DNS servers",
        DialStage::Connecting => "the connection attempt timed out",
        // A plaintext server treats the TLS handshake as an inline command and waits for its end.
        DialStage::Tls => {
            "connected, but the TLS handshake got no reply; if this port is plaintext, use the TLS port or turn TLS off"
        }
    }
}

/// Why a connection has closed. A TLS port resets a plaintext client without an explanation, so this adds one.
pub(super) fn closed_detail(conn: &Conn, why: &Closed) -> String {
    let is_abrupt = matches!(why.reason, ClosedReason::Eof | ClosedReason::Io | ClosedReason::Protocol);
    if is_abrupt && conn.phase == Phase::ExpectHello && conn.stage() != DialStage::Tls {
        format!("{}; if this port requires TLS, use a rediss:// URL or turn TLS on (--tls)", why.detail)
    } else {
        why.detail.clone()
    }
}
