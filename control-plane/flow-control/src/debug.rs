//! The tables below `/debug/api_priority_and_fairness/`, with upstream's columns.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/apf_controller_debug.go`.

use std::time::Duration;

use jiff::Timestamp;

use crate::FlowControl;
use crate::queue_set::{ESTIMATED_SECONDS, Queue, QueueSet};
use crate::stats::Rejection;

const LEVELS: &str = "ActiveQueues IsIdle IsQuiescing WaitingRequests ExecutingRequests DispatchedRequests RejectedRequests \
    TimedoutRequests CancelledRequests";
const QUEUES: &str =
    "Index PendingRequests ExecutingRequests SeatsInUse NextDispatchR InitialSeatsSum MaxSeatsSum TotalWorkSum";
/// The column names of the flow control debug table `dump_requests`. The misspelling `FlowDistingsher` is upstream's.
const REQUESTS: &str = "FlowSchemaName QueueIndex RequestIndexInQueue FlowDistingsher ArriveTime InitialSeats FinalSeats \
    AdditionalLatency StartTime";
const DETAILS: &str = "UserName Verb APIPath Namespace Name APIVersion Resource SubResource";
/// The queue index beyond which the flow control debug output lists only non-empty queues, because a priority level may have millions of
/// queues.
const IDLE_QUEUES_LIMIT: usize = 1024;
/// The maximum width of a column in the flow control debug tables. A longer cell does not widen its column.
const WIDTH_LIMIT: usize = 200;

type Row = Vec<String>;
type RowsOf = fn(&QueueSet, bool) -> Vec<Row>;

macro_rules! row {
    ($($cell:expr),* $(,)?) => { vec![$($cell.to_string()),*] };
}

impl FlowControl {
    /// Renders the debug table with this name, such as `dump_queues`.
    pub fn dump(&self, table: &str, with_details: bool) -> Option<String> {
        let (columns, rows_of): (&[&str], RowsOf) = match table {
            "dump_priority_levels" => (&[LEVELS], level),
            "dump_queues" => (&[QUEUES], queues),
            "dump_requests" if with_details => (&[REQUESTS, DETAILS], requests),
            "dump_requests" => (&[REQUESTS], requests),
            _ => return None,
        };
        let mut header = row!["PriorityLevelName"];
        header.extend(columns.join(" ").split(' ').map(str::to_owned));
        let mut rows = vec![header];
        for (name, configured) in &self.levels.lock().by_name {
            let own = rows_of(&configured.level.lock(), configured.is_quiescing);
            rows.extend(own.into_iter().map(|row| [row![name], row].concat()));
        }
        Some(aligned(&rows))
    }
}

fn level(set: &QueueSet, is_quiescing: bool) -> Vec<Row> {
    let stats = || set.schemas.values();
    let rejected = |why: Rejection| stats().map(|s| s.rejected[why as usize]).sum::<u64>();
    vec![row![
        set.queues.values().filter(|q| !q.waiting.is_empty()).count(),
        set.entries.is_empty(),
        is_quiescing,
        set.waiting.requests(),
        set.entries.len() - set.waiting.requests(),
        stats().map(|s| s.wait.count()).sum::<u64>(),
        stats().flat_map(|s| s.rejected).sum::<u64>(),
        rejected(Rejection::TimeOut),
        rejected(Rejection::Cancelled),
    ]]
}

fn queues(set: &QueueSet, _is_quiescing: bool) -> Vec<Row> {
    let (idle, listed) = (Queue::default(), set.limits.queuing.queues.min(IDLE_QUEUES_LIMIT));
    let indexes = (0..listed).chain(set.queues.range(listed..).map(|(index, _)| *index));
    let rows = indexes.map(|index| {
        let queue = set.queues.get(&index).unwrap_or(&idle);
        row![
            index,
            queue.waiting.len(),
            queue.executing,
            queue.executing_seats,
            format_args!("{:.8}ss", queue.charged),
            queue.waiting_seats,
            queue.waiting_seats,
            format_args!("{:.8}ss", queue.waiting_seats as f64 * ESTIMATED_SECONDS),
        ]
    });
    rows.collect()
}

fn requests(set: &QueueSet, _is_quiescing: bool) -> Vec<Row> {
    let now = Timestamp::now();
    let time = |at: Duration| (now - (set.now - at)).to_string();
    let index = |index: Option<usize>| index.map_or(-1, usize::cast_signed);
    let rows = set.entries.iter().map(|(id, entry)| {
        let queue = entry.queue.and_then(|index| set.queues.get(&index));
        let (distinguisher, details) = entry.request.details.columns();
        let mut row = row![
            entry.request.schema,
            index(entry.queue),
            index(queue.and_then(|q| q.waiting.iter().position(|other| *other == id))),
            distinguisher,
            time(entry.arrived),
            entry.request.seats,
            0,
            "0s",
            entry.started.map_or("0001-01-01T00:00:00Z".into(), time),
        ];
        row.extend(details);
        row
    });
    rows.collect()
}

/// Formats rows as aligned, comma-separated columns. The first row determines the number of columns.
fn aligned(rows: &[Row]) -> String {
    let last = rows[0].len() - 1;
    let width = |column: usize| rows.iter().map(|row| row[column].len()).fold(6, usize::max);
    let widths: Vec<_> = (0..last).map(|c| width(c).min(WIDTH_LIMIT)).collect();
    let mut text = String::new();
    for row in rows {
        for (cell, width) in row.iter().zip(&widths) {
            text.extend([cell, ", ", &" ".repeat(width.saturating_sub(cell.len()))]);
        }
        text.extend([&row[last], "\n"]);
    }
    text
}
