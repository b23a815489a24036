//! The order of commands from `MONITOR`.

use conformance_tests::servers::{Redis, Resp};

use crate::helpers::digest;
use crate::helpers::single_server::run_command;

const END_MARKER: &str = "end marker";

pub(crate) struct Monitor<'a> {
    server: &'a Redis,
    connection: Resp,
}

#[derive(PartialEq)]
enum KeyState {
    Free,
    Uncontended,
    MustNotify,
}

impl<'a> Monitor<'a> {
    pub(crate) fn start(server: &'a Redis) -> Self {
        let mut connection = server.connect().unwrap();
        connection.call(&["MONITOR"]).unwrap().checked().unwrap();
        Self { server, connection }
    }

    /// Counts the releases that need no notification: a plain `SET` created the claim, no waiter was
    /// refused while it was held, and its value is unchanged. `key` must have had a holder and waiters
    /// when the monitor started.
    pub(crate) fn count_uncontended_releases(mut self, key: &str) -> usize {
        run_command(self.server, &["ECHO", END_MARKER]);
        let set = format!(r#""SET" "lockkit:{key}""#);
        let delete = format!(r#""DEL" "lockkit:{key}""#);
        let mut state = KeyState::MustNotify;
        let mut count = 0;
        loop {
            let line = self.connection.read().unwrap().text();
            if line.contains(END_MARKER) {
                return count;
            }

            let is_rewrite = line.contains(" lua] ") && line.contains(&set);
            if is_rewrite || line.contains(digest("ACQUIRE")) {
                state = KeyState::MustNotify;
            } else if line.contains(&set) && state == KeyState::Free {
                state = KeyState::Uncontended;
            } else if line.contains(&delete) {
                if state == KeyState::Uncontended {
                    count += 1;
                }
                state = KeyState::Free;
            }
        }
    }
}
