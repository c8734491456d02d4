"""The modules of tests/clients/run: one for each program."""
