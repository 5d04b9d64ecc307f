//! Feeds every decoder of the store with arbitrary bytes until the time is over: `fuzz_decoders [SEED] [SECONDS] [TARGET]`.
//! Reports the time and memory of each, and fails if they are excessive.

fn main() {
    raft_store::fuzz::command(&raft_store::fuzz::targets());
}
