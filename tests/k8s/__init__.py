"""The modules of tests/k8s/run."""
