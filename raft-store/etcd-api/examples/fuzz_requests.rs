//! Feeds every decoder of the API with arbitrary bytes until the time is over: `fuzz_requests [SEED] [SECONDS] [TARGET]`.
//! Reports the time and memory of each, and fails if they are excessive.

fn main() {
    raft_store::fuzz::command(&etcd_api::fuzz::targets());
}
