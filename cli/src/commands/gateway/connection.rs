//! Serves one connection, and closes it when its client stalls or the gateway stops.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tokio::time::sleep;

use super::budget::BUFFER_BYTES;
use super::routes::Routes;
use crate::server::Connection;

/// A message's 100 headers, and the others.
const MAX_HEADERS: usize = 200;
/// A connection is closed after a whole period without a request in progress. Its client is then idle, or is slow to send a
/// head or to read a response.
const PERIOD: Duration = Duration::from_secs(60);
/// That period while the gateway is stopping.
const LAST_PERIOD: Duration = Duration::from_secs(2);

pub(super) async fn serve(stream: Connection, routes: Arc<Routes>, mut stop: watch::Receiver<bool>) {
    stream.set_nodelay();
    let activity = stream.activity();
    let service = service_fn(|request| async { Ok::<_, Infallible>(routes.answer(request, &activity).await) });
    let mut builder = http1::Builder::new();
    // `nc -N` and `socat` close their sending side after the request. A request whose client has left therefore runs to
    // its end, and keeps its share of the budget for as long as the client library holds its messages.
    builder.half_close(true).max_buf_size(BUFFER_BYTES).max_headers(MAX_HEADERS);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut period = PERIOD;
    loop {
        let mark = activity.mark();
        tokio::select! {
            _ = &mut connection => return,
            _ = stop.changed(), if period == PERIOD => {
                connection.as_mut().graceful_shutdown();
                period = LAST_PERIOD;
            }
            () = sleep(period) => if activity.is_idle_since(mark) { return },
        }
    }
}
