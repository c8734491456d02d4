"""One module for each suite. Its docstring is the help, and `SUITE` holds its workloads."""
