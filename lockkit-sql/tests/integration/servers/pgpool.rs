//! Pgpool-II, which sends reads to a standby.

use std::net::TcpStream;
use std::time::Duration;

use conformance_tests::servers::{Launch, Postgres, Process, Program, free_port, on_free_port};
use futures_util::future::join_all;
use lockkit_core::{JobOutcome, LockExt};

use crate::common::server::*;

const PGPOOL: Program = Program { name: "pgpool", package: "pgpool2" };
const TTL: Duration = Duration::from_secs(4);
const DAY: Duration = Duration::from_hours(24);

struct Pgpool {
    process: Process,
    url: String,
}

impl Pgpool {
    /// The weights send every read that can be balanced to the standby, rather than half of them.
    fn start(primary: &Postgres, standby: &Postgres) -> Self {
        on_free_port(|port| {
            let launch = Launch::new(PGPOOL)?;
            let directory = launch.data().display().to_string();
            let settings = format!(
                "backend_clustering_mode = 'streaming_replication'\nload_balance_mode = on\n\
                 listen_addresses = '127.0.0.1'\nport = {port}\nsocket_dir = '{directory}'\n\
                 pcp_listen_addresses = '127.0.0.1'\npcp_port = {}\n\
                 pcp_socket_dir = '{directory}'\npid_file_name = '{directory}/pid'\n\
                 logdir = '{directory}'\nsr_check_user = 'postgres'\npool_passwd = ''\n\
                 backend_hostname0 = '127.0.0.1'\nbackend_port0 = {}\nbackend_weight0 = 0\n\
                 backend_hostname1 = '127.0.0.1'\nbackend_port1 = {}\nbackend_weight1 = 1\n\
                 num_init_children = 48\nmax_pool = 1\n",
                free_port()?,
                primary.port(),
                standby.port()
            );
            let settings_file = format!("{directory}/settings");
            let users_file = format!("{directory}/users");
            let launch = launch.file("settings", settings).file("users", "");
            let launch = launch.args(["-n", "-f", &settings_file, "-F", &users_file]);
            let ready = move || Ok(TcpStream::connect(("127.0.0.1", port)).map(drop)?);
            let url = format!("postgres://postgres@127.0.0.1:{port}/postgres");
            Ok(Self { process: Process::start(launch, ready)?, url })
        })
        .unwrap()
    }
}

impl Drop for Pgpool {
    /// A killed Pgpool-II would leak its System V shared memory and semaphores.
    fn drop(&mut self) {
        let _ = self.process.signal(rustix::process::Signal::INT);
        let _ = self.process.wait(Duration::from_secs(30));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: deployments"]
async fn locks_and_jobs_work_with_load_balancing() {
    let primary = Postgres::start().unwrap();
    let standby = primary.standby().unwrap();
    // The standby will have none of the tables.
    standby.sql("SELECT pg_wal_replay_pause()").unwrap();
    let pgpool = Pgpool::start(&primary, &standby);
    let url = &pgpool.url;
    join_all(STRATEGIES.into_iter().enumerate().map(|(n, strategy)| async move {
        let [first, second] =
            [(); 2].map(|()| client(&format!("{url}?strategy={strategy}&table=locks{n}")));
        let held = first.acquire(generous_request(KEY).ttl(TTL)).await.expect(strategy);
        assert!(second.try_acquire(generous_request(KEY)).await.expect(strategy).is_none());
        let mut waiter = tokio::spawn(second.acquire(contended_request(KEY).ttl(TTL)));
        let early = tokio::time::timeout(TTL * 2, &mut waiter).await;
        assert!(early.is_err() && held.is_held(), "{strategy}: the holder lost its lock");
        held.release().await.expect(strategy);
        let next = waiter.await.unwrap().expect(strategy);
        assert!(next.fence() > held.fence(), "{strategy}");
        next.extend().await.expect(strategy);

        for (lock, runs) in [(&first, true), (&second, false)] {
            let outcome = lock.once_per(generous_request("job"), DAY, |_| async {
                Ok::<_, lockkit_core::Error>(())
            });
            assert_eq!(outcome.await.expect(strategy) == JobOutcome::Ran(()), runs, "{strategy}");
        }
    }))
    .await;
}
