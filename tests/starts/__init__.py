"""Starts three members in every combination of directory states, and judges the result by what clients see."""
