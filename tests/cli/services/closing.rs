//! Each subcommand ends its SQL connections with the protocol's closing message.

use conformance_tests::servers::MariaDb;

use super::Cli;
use crate::sandbox::wait_until;

#[test]
fn no_subcommand_aborts_a_connection() {
    let server = MariaDb::start().unwrap();
    let url = server.url();
    let cli = Cli::new(&url);
    for (code, args) in [
        (0, "run key -- true"),
        (0, "run --once-per 1d job -- true"),
        (0, "run --once-per 1d job -- true"),
        (127, "run --once-per 1d other -- ./missing"),
        (1, "inspect key"),
        (0, "list"),
        (0, "jobs"),
        (0, "forget job"),
        (1, "forget job"),
    ] {
        cli.expect(code, &args.split(' ').collect::<Vec<_>>());
        let sessions = "SELECT 1 FROM information_schema.processlist \
                        WHERE db = 'test' AND id <> CONNECTION_ID()";
        wait_until("the sessions have ended", || server.sql(sessions).unwrap().is_empty());
        let aborted = "SELECT variable_value FROM information_schema.global_status \
                       WHERE variable_name = 'ABORTED_CLIENTS'";
        assert_eq!(server.sql(aborted).unwrap(), ["0"], "`{args}` aborted a connection");
    }
}
