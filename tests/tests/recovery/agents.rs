//! Agents start without a master, and a node is one machine.
