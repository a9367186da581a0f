"""Applications in five languages under faults, for the part `outages`, `benches/clients` and `tests/kubernetes`."""
