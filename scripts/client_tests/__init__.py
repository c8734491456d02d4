"""The modules of scripts/test-clients: one for each program."""
