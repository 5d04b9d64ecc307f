"""The cases, messages and recording of the comparison with CoreDNS."""
