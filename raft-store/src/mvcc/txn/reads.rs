//! The reads of transactions: executing read-only transactions, and measuring the size of a response before anything is written.

use super::Path;
use crate::mvcc::engine::Read;
use crate::mvcc::read_budget::ReadBudget;
use crate::mvcc::{Failure, RevisionBounds, range};
use crate::*;

/// Runs a transaction that only reads.
pub fn read_only(view: &dyn Read, horizon: RevisionBounds, request: &TxnRequest) -> Result<TxnResponse, Failure> {
    let mut left = ReadBudget::of_reads();
    let path = Path::take(view, request, &mut left)?;
    run_read_only(view, horizon, request, &path, &mut left)
}

/// Returns the size in bytes of the response that a transaction would have on this state. Returns 0 without measuring if the transaction
/// reads only a few keys, as most do.
///
/// # Errors
///
/// Returns `AnswerTooLarge` if the response would be too large. That rejects the transaction before it is proposed, so nothing was changed.
pub fn measure(view: &dyn Read, horizon: RevisionBounds, request: &TxnRequest) -> Result<usize, Failure> {
    if reads_little(request) {
        return Ok(0);
    }
    let mut left = if is_read_only(request) { ReadBudget::of_reads() } else { ReadBudget::of_write() };
    let path = Path::take(view, request, &mut left)?;
    measure_branch(view, horizon, path.branch(request), &path, &mut left)?;
    Ok(left.kept())
}

/// Returns whether the transaction reads no more than a few single keys.
fn reads_little(request: &TxnRequest) -> bool {
    let single = |range: &KeyRange| range.end == RangeEnd::Single;
    let mut compares = request.compare.iter();
    let mut ops = request.success.iter().chain(&request.failure);
    let mut reads = 0;
    compares.all(|compare| single(&compare.range))
        && ops.all(|op| match op {
            RequestOp::Range(request) => {
                reads += 1;
                single(&request.range) && reads <= limits::FEW_READS
            }
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => true,
            RequestOp::Txn(_) => false,
        })
}

fn measure_branch(
    view: &dyn Read,
    horizon: RevisionBounds,
    ops: &[RequestOp],
    path: &Path,
    left: &mut ReadBudget,
) -> Result<(), Failure> {
    let mut nested = path.nested.iter();
    for op in ops {
        match op {
            RequestOp::Range(request) => match range::measure(view, horizon, request, left) {
                // What else is wrong with it is said when it is applied.
                Err(Failure::Refused(error)) if error != Error::AnswerTooLarge => {}
                measured => measured?,
            },
            RequestOp::Txn(request) => {
                let path = nested.next().expect("a path for every nested transaction");
                measure_branch(view, horizon, path.branch(request), path, left)?;
            }
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => {}
        }
    }
    Ok(())
}

fn run_read_only(
    view: &dyn Read,
    horizon: RevisionBounds,
    request: &TxnRequest,
    path: &Path,
    left: &mut ReadBudget,
) -> Result<TxnResponse, Failure> {
    let mut nested = path.nested.iter();
    let mut responses = Vec::new();
    for op in path.branch(request) {
        responses.push(match op {
            RequestOp::Range(request) => ResponseOp::Range(range::range_within(view, horizon, request, left)?),
            RequestOp::Txn(request) => {
                let path = nested.next().expect("a path for every nested transaction");
                ResponseOp::Txn(run_read_only(view, horizon, request, path, left)?)
            }
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => {
                unreachable!("the transaction only reads")
            }
        });
    }
    Ok(TxnResponse { revision: horizon.revision, succeeded: path.succeeded, responses })
}

/// Whether no branch of the transaction writes.
pub fn is_read_only(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match op {
        RequestOp::Range(_) => true,
        RequestOp::Txn(nested) => is_read_only(nested),
        RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
    })
}

/// Returns whether every operation of the transaction, in both branches and in nested transactions, is a serializable read.
pub fn is_serializable(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match op {
        RequestOp::Range(request) => request.serializable,
        RequestOp::Txn(nested) => is_serializable(nested),
        RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
    })
}
