//! Restore and reset, with nodes that keep running.
