"""Black-box matrices of damaged files, wrong clocks and full memory. See tests/endurance/run."""
