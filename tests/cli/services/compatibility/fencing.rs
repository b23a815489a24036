//! The fencing checks of each version respect the tokens that the other has recorded.

use std::process::Command;

use conformance_tests::servers::Redis;
use sqlx::{AssertSqlSafe, Connection, SqliteConnection};

use super::fencing_client::{self, Statements};
use super::fixture::Version::{self, Current, Released};
use super::fixture::{DIRECTIONS, released_format, released_program};
use crate::sandbox::Sandbox;

/// A key that needs encoding.
const KEY: &str = "Fencing/größe:{100%}";

/// A check by one version.
#[derive(Debug)]
struct Step {
    version: Version,
    token: u64,
    /// The expected reply, which is the highest token so far.
    latest: u64,
}

impl Step {
    fn statements(&self, counter: &str) -> Statements {
        match self.version {
            Current => fencing_client::statements(KEY, self.token, counter),
            Released => {
                let mut command = Command::new(released_program("fencing_client"));
                command.args([KEY, &self.token.to_string(), counter]);
                let output = Sandbox::new().start(&mut command).wait();
                assert_eq!(output.code, Some(0), "{self:?}: {output:?}");
                serde_json::from_str(&output.stdout).unwrap()
            }
        }
    }
}

/// The stale tokens would pass a comparison as text (9) or as floating-point numbers (`max - 1`).
fn steps(first: Version, second: Version) -> [Step; 6] {
    let max = i64::MAX.unsigned_abs();
    [
        Step { version: first, token: 10, latest: 10 },
        Step { version: second, token: 9, latest: 10 },
        Step { version: second, token: 10, latest: 10 },
        Step { version: second, token: max, latest: max },
        Step { version: first, token: max - 1, latest: max },
        Step { version: first, token: max, latest: max },
    ]
}

#[test]
#[ignore = "full tier: compatibility"]
fn redis() {
    if released_format() < 5 {
        return;
    }
    for (first, second) in DIRECTIONS {
        let server = Redis::start().unwrap();
        // The record's hash tag is the whole key, the key's own tag, or a number in the same slot.
        for counter in ["stock:7", "{stock:8}:quantity", "stock}9"] {
            let mut writes = 0;
            for step in steps(first, second) {
                let reply = server.command(&step.statements(counter).redis_command).unwrap();
                assert_eq!(reply.texts()[0], step.latest.to_string(), "{step:?} on {counter}");

                writes += u32::from(step.token == step.latest);
                let stored = server.command(&["GET", counter]).unwrap();
                assert_eq!(stored.text(), writes.to_string(), "{step:?} on {counter}");
            }
        }
    }
}

#[tokio::test]
#[ignore = "full tier: compatibility"]
async fn sqlite() {
    if released_format() < 5 {
        return;
    }
    for (first, second) in DIRECTIONS {
        let mut database = SqliteConnection::connect("sqlite::memory:").await.unwrap();
        for step in steps(first, second) {
            let Statements { sqlite_table, sqlite_check, name, token, .. } =
                step.statements("unused");
            sqlx::raw_sql(AssertSqlSafe(sqlite_table)).execute(&mut database).await.unwrap();

            let check = sqlx::query_scalar(AssertSqlSafe(sqlite_check)).bind(name).bind(token);
            let latest: u64 = check.fetch_one(&mut database).await.unwrap();
            assert_eq!(latest, step.latest, "{step:?}");
        }
    }
}
