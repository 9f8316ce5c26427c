"""Tools that the Makefile runs: they set up the environment, and generate code and documentation."""
