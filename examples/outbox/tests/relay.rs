//! The relay between real servers. Needs `initdb`, `postgres` and `redis-server` in `PATH`.

use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::time::Duration;

use flota_test_support::wait::{eventually, eventually_async, within};
use flota_test_support::{Folder, Redis, free_tcp_port, stream};
use tokio_postgres::{Client, NoTls};

#[tokio::test]
async fn only_committed_rows_are_sent_even_if_they_commit_out_of_order() {
    let servers = Servers::start().await;
    let _relays = [servers.relay(), servers.relay()];
    servers.sql("BEGIN; INSERT INTO outbox (body) VALUES ('rolled back'); ROLLBACK").await;
    let slow = servers.sql("BEGIN; INSERT INTO outbox (body) VALUES ('slow')").await;
    servers.sql("INSERT INTO outbox (body) VALUES ('quick')").await;
    servers.until_relayed().await;
    assert_eq!(servers.stored(), 1);

    slow.batch_execute("COMMIT").await.unwrap();
    servers.until_relayed().await;
    assert_eq!(servers.stored(), 2);
    assert_eq!(servers.handled().await, ["quick", "slow"]);
}

#[tokio::test]
async fn a_row_is_handled_once_if_the_relay_is_killed_between_send_and_commit() {
    let servers = Servers::start().await;
    servers.sql("INSERT INTO outbox (body) VALUES ('first'), ('second')").await;
    // This lock admits the relay's SELECT, and blocks its DELETE.
    let lock = servers.sql("BEGIN; LOCK TABLE outbox IN SHARE MODE").await;
    let relay = servers.relay();
    eventually(|| servers.stored(), |stored| *stored == 2).await;
    drop(relay);
    lock.batch_execute("ROLLBACK").await.unwrap();

    let _relay = servers.relay();
    servers.until_relayed().await;
    assert_eq!(servers.stored(), 4);
    assert_eq!(servers.handled().await, ["first", "second"]);
}

struct Servers {
    redis: Redis,
    url: String,
    _postgres: Process,
    _folder: Folder,
}

impl Servers {
    async fn start() -> Self {
        const NOBODY: u32 = 65_534;
        let (folder, port) = (Folder::new(), free_tcp_port().to_string());
        let [mut initdb, mut postgres] = ["initdb", "postgres"].map(Command::new);
        let is_root = folder.path().metadata().unwrap().uid() == 0;
        for command in [&mut initdb, &mut postgres] {
            command.current_dir(folder.path()).args(["-D", "data"]);
            // PostgreSQL must run as an unprivileged user.
            if is_root {
                chown(folder.path(), Some(NOBODY), Some(NOBODY)).unwrap();
                command.uid(NOBODY).gid(NOBODY);
            }
        }
        let output = initdb.args(["--no-sync", "--no-locale", "--auth=trust", "--username=postgres"]).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "initdb has failed: {output:?}");
        postgres.args(["-h", "127.0.0.1", "-p", &port, "-k", "", "-F"]);
        let _postgres = Process { child: postgres.spawn().unwrap(), signal: "INT" };
        let url = format!("postgres://postgres@127.0.0.1:{port}");
        eventually_async(|| async { tokio_postgres::connect(&url, NoTls).await.is_ok() }, |is_up| *is_up).await;
        let servers = Self { redis: Redis::start(), url, _postgres, _folder: folder };
        servers.sql(include_str!("../schema.sql")).await;
        servers
    }

    fn relay(&self) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_flota-outbox"));
        Process { child: command.args([&self.url, &self.redis.address(), "orders"]).spawn().unwrap(), signal: "KILL" }
    }

    /// Runs statements in a new session, and returns the session.
    async fn sql(&self, statements: &str) -> Client {
        let (session, connection) = tokio_postgres::connect(&self.url, NoTls).await.unwrap();
        tokio::spawn(connection);
        session.batch_execute(statements).await.unwrap();
        session
    }

    async fn until_relayed(&self) {
        let session = self.sql("").await;
        let rows = || async { session.query("SELECT id FROM outbox", &[]).await.unwrap().len() };
        eventually_async(rows, |rows| *rows == 0).await;
    }

    /// The number of messages in the topic, including duplicates.
    fn stored(&self) -> u64 {
        self.redis.count(&["XLEN", &stream("orders", 0)])
    }

    /// The sorted bodies that a group with `dedupe` handles.
    async fn handled(&self) -> Vec<String> {
        let fleet = flota_tokio::connect_url(&self.redis.address()).await.unwrap();
        let bodies = std::sync::Mutex::new(Vec::new());
        let handle = async |job: flota_tokio::Job| bodies.lock().unwrap().push(job.text().unwrap().to_string());
        within(fleet.topic("orders").send("end")).await.unwrap();
        let has_ended =
            || bodies.lock().unwrap().iter().any(|body| body == "end") && self.redis.pending("orders", "billing") == 0;
        tokio::select! {
            ended = fleet.topic("orders").group("billing").dedupe(Duration::from_secs(600)).run(&handle) => panic!("{ended:?}"),
            _ = eventually(has_ended, |has_ended| *has_ended) => {}
        }
        let mut bodies = bodies.into_inner().unwrap();
        bodies.retain(|body| body != "end");
        bodies.sort();
        bodies
    }
}

/// A process that gets `signal` when it is dropped.
struct Process {
    child: Child,
    signal: &'static str,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = Command::new("sh").args(["-c", &format!("kill -{} {}", self.signal, self.child.id())]).status();
        let _ = self.child.wait();
    }
}
