//! Masters whose clocks and addresses change, and what their health says.
