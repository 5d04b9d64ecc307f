"""The tables, peers and recording of the comparison with Go's TLS."""
