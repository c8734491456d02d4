"""The implementation of scripts/check."""
