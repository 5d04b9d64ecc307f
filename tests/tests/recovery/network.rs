//! Routes, devices, rules and the cluster DNS are put right when others undo them.
