"""Unit tests of the pure modules. scripts/test runs them."""
