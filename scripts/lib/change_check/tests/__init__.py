"""Unit tests of the selection and of its table. scripts/test runs them."""
