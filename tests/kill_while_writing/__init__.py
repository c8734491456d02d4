"""Kills an agent while it writes files. `run` starts it."""
