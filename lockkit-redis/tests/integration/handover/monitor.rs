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

    /// Returns the commands that the server has executed since the monitor started.
    fn finish(mut self) -> Vec<String> {
        run_command(self.server, &["ECHO", END_MARKER]);
        let lines = std::iter::repeat_with(|| self.connection.read().unwrap().text());
        lines.take_while(|line| !line.contains(END_MARKER)).collect()
    }

    /// Counts the attempts that were a plain `SET`, and not a script.
    pub(crate) fn count_plain_attempts(self, key: &str) -> usize {
        let set = format!(r#""SET" "lockkit:{key}""#);
        self.finish().iter().filter(|line| line.contains(&set) && !is_from_script(line)).count()
    }

    /// Counts the releases that need no notification: a plain `SET` created the claim, no waiter was
    /// refused while it was held, and its value is unchanged. `key` must have had a holder and waiters
    /// when the monitor started.
    pub(crate) fn count_uncontended_releases(self, key: &str) -> usize {
        let set = format!(r#""SET" "lockkit:{key}""#);
        let delete = format!(r#""DEL" "lockkit:{key}""#);
        let mut state = KeyState::MustNotify;
        let mut count = 0;
        for line in self.finish() {
            let is_rewrite = is_from_script(&line) && line.contains(&set);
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
        count
    }
}

fn is_from_script(line: &str) -> bool {
    line.contains(" lua] ")
}
