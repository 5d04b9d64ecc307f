//! Inserts rows with psql, and checks each time that all rows that were ever committed are there.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use tests::run;

use super::super::programs::tool;
use super::{RESPONSE_TIMEOUT, Request, Response};

pub fn writer(address: Ipv4Addr) -> Request {
    let (mut next, mut committed) = (0, BTreeSet::new());
    let seconds = RESPONSE_TIMEOUT.as_secs();
    let server = format!(
        "host={address} user=postgres sslmode=disable gssencmode=disable connect_timeout={seconds} keepalives_idle=5 tcp_user_timeout={seconds}000"
    );
    Box::new(move || {
        next += 1;
        let mut psql = tool("psql")?;
        psql.args(["-XqtA", &server, "--command"]).arg(format!(
            "CREATE TABLE IF NOT EXISTS rows (n int); INSERT INTO rows VALUES ({next}); SELECT n FROM rows"
        ));
        let rows = run(&mut psql, "")?.ok()?;
        committed.insert(next);
        let rows = rows.lines().map(str::parse::<u64>).collect::<Result<_, _>>()?;
        Ok(compare(&mut committed, rows))
    })
}

/// Reports data loss if the database `rows` that were just read lack any of the `committed` rows. It then sets `committed` to `rows`, so a
/// row that was read once counts as committed, and each loss is reported once.
fn compare(committed: &mut BTreeSet<u64>, rows: BTreeSet<u64>) -> Response {
    let lost = committed.difference(&rows).count();
    *committed = rows;
    match lost {
        0 => Response::Served,
        _ => Response::Lost(format!("{lost} committed rows are lost")),
    }
}

#[test]
fn database_checker_accepts_an_unacknowledged_row_but_reports_a_row_that_vanishes() {
    let mut committed = BTreeSet::from([1, 3]);
    let mut is_lost = |rows: &[u64]| {
        let response = compare(&mut committed, rows.iter().copied().collect());
        matches!(response, Response::Lost(_))
    };
    assert!(!is_lost(&[1, 2, 3]));
    assert!(is_lost(&[1, 3]));
}
